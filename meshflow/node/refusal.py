"""The answer of a service that does not take a notice."""

from collections.abc import Callable

from meshflow.core.notices import Notice
from meshflow.passwords import hide_passwords

_MAX_CHARS = 500


class Refusal(OSError):
    """Its text has the words of the service."""

    def __init__(
        self,
        text: str,
        *,
        is_permanent: bool,
        wait_s: float | None = None,
        resend: Callable[[Notice], None] | None = None,
    ) -> None:
        """`is_permanent`: only a person can help. `wait_s`: the service wants no notice for so long. `resend` sends the
        notice to those who have not got it; None: nobody has."""
        line = " ".join("".join(each if each.isprintable() else " " for each in hide_passwords(text)).split())
        super().__init__(line[:_MAX_CHARS])
        self.is_permanent, self.wait_s, self.resend = is_permanent, wait_s, resend
