"""All users of one keeper, and the log of refused requests."""

from collections import deque
from typing import NamedTuple

from meshflow.keyspace.access import ALL_RIGHTS, Refusal, User, digest_of
from meshflow.keyspace.replies import CommandError

_MAX_REFUSALS = 128
_SAME_MS = 60_000
"""If the same refusal happens again within this time, only its counter is increased."""


class Refused(NamedTuple):
    """One line of ACL LOG."""

    user: str
    refusal: Refusal
    context: str
    """`toplevel`, `multi` or `lua`."""
    client: str
    """The client in the form of CLIENT INFO."""
    at_ms: int
    times: int = 1


class Users:
    """The users that may connect. Clients without a user name are `default`.

    Args:
        password: the password of `default`; empty: it needs none.
    """

    def __init__(self, password: bytes) -> None:
        self.by_name: dict[str, User] = {}
        self.refused: deque[Refused] = deque(maxlen=_MAX_REFUSALS)
        """The refused requests, the newest first."""
        self.set_password(password)

    def set_password(self, password: bytes) -> None:
        """Set the password of `default`; empty: it needs none."""
        passwords = (digest_of(password.decode(errors="surrogateescape")),) if password else ()
        self.by_name["default"] = User("default", True, bool(password), passwords, ALL_RIGHTS)

    def anonymous_user(self) -> User | None:
        """The user of a client that has not logged in; None if it must log in."""
        user = self.by_name["default"]
        return user if user.is_on and not user.needs_password else None

    def sign_in(self, name: bytes, password: bytes) -> User:
        """
        Raises:
            CommandError: there is no such user, or the password is wrong.
        """
        user = self.by_name.get(name.decode(errors="surrogateescape"))
        if user is None or not user.accepts(password.decode(errors="surrogateescape")):
            raise CommandError("WRONGPASS invalid username-password pair or user is disabled.")
        return user

    def refuse(self, new: Refused) -> CommandError:
        """Note a refused request, and return the answer."""
        self.note(new)
        reason, what = new.refusal
        if reason == "command":
            return CommandError(f"NOPERM this user has no permissions to run the '{what}' command")
        return CommandError(f"NOPERM this user has no permissions to access one of the {reason}s used as arguments")

    def note(self, new: Refused) -> None:
        """Note a refused request."""
        for index, old in enumerate(self.refused):
            if (old.user, old.refusal, old.context) == (new.user, new.refusal, new.context):
                if new.at_ms - old.at_ms < _SAME_MS:
                    del self.refused[index]
                    new = new._replace(times=old.times + 1)
                break
        self.refused.appendleft(new)
