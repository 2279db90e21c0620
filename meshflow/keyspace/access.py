"""Access control: users, and the commands, keys and channels that each may use.

Users are changed with the rules of Redis (https://redis.io/docs/latest/operate/oss_and_stack/management/
security/acl/). A command is allowed if either the rights of the user or one of its selectors allow all of it.
"""

import functools
import hmac
from collections.abc import Iterable
from hashlib import sha256
from typing import NamedTuple

from meshflow.keyspace.categories import commands_of
from meshflow.keyspace.glob import matcher
from meshflow.keyspace.key_uses import uses_of
from meshflow.keyspace.replies import as_text
from meshflow.keyspace.table import Command
from meshflow.protocol.structs import Struct, replace

_CHANNELS = {"publish": 2, "spublish": 2, "subscribe": None, "ssubscribe": None, "psubscribe": None}
"""The commands that name channels, and the position in a request at which the channels end."""

_PERMISSIONS = {"%R~": ("access",), "%W~": ("insert", "delete", "update")}
"""The kinds of access that a key pattern with this prefix allows. Any other pattern allows everything."""


class RuleError(ValueError):
    """A rule that is unknown or invalid."""


class Refusal(NamedTuple):
    """The refused part of a request, in the words of ACL LOG."""

    reason: str
    """`command`, `key` or `channel`."""
    object: str


_REASONS = "command", "key", "channel"
"""The reasons, in the order of the checks."""


class Rights(Struct):
    """The permissions of a user.

    Invariants: 1. No rule is followed by another one that cancels it.
    """

    rules: tuple[str, ...] = ("-@all",)
    """The rules for commands, such as `+@string` and `-get`. Later rules take precedence."""
    keys: tuple[str, ...] = ()
    """The patterns of the allowed keys, such as `~cache:*` or `%R~shared:*`."""
    channels: tuple[str, ...] = ()
    """The patterns of the allowed channels, such as `&news:*`."""

    def with_rules(self, rule: str) -> "Rights":
        """These permissions with one more rule.

        Raises:
            RuleError: there is no such rule.
        """
        rule = _LONG_NAMES.get(rule.lower(), rule)
        if rule[:1] in ("+", "-"):
            return self._with_commands(rule[0] + rule[1:].lower())
        if rule == "resetkeys":
            return replace(self, keys=())
        if rule == "resetchannels":
            return replace(self, channels=())
        if rule[:1] == "%":
            modes, tilde, pattern = rule[1:].partition("~")
            wanted = "".join(sorted(set(modes.upper())))
            if not tilde or wanted not in ("R", "W", "RW"):
                raise RuleError("Syntax error")
            rule = f"~{pattern}" if wanted == "RW" else f"%{wanted}~{pattern}"
        if rule[:1] in ("~", "%"):
            return replace(self, keys=_with_pattern(self.keys, rule, "~*", "keys"))
        if rule[:1] == "&":
            return replace(self, channels=_with_pattern(self.channels, rule, "&*", "channels"))
        raise RuleError("Syntax error")

    def _with_commands(self, rule: str) -> "Rights":
        names = _commands_of_rule(rule[1:])
        return replace(self, rules=(*(each for each in self.rules if not _commands_of_rule(each[1:]) <= names), rule))

    def refusal(self, command: Command, request: list[bytes]) -> Refusal | None:
        """The part of a request that is not allowed, if there is one."""
        if command.name not in _allowed(self.rules):
            return Refusal("command", command.name)
        if self.keys != ("~*",):
            try:
                keys = command.keys(request)
            except ValueError:
                keys = []  # The request does not contain their number, so the command refuses it.
            for key, uses in zip(keys, uses_of(command.name, request, len(keys)), strict=True):
                if not any(_allows(pattern, key, uses) for pattern in self.keys):
                    return Refusal("key", as_text(key))
        if self.channels != ("&*",) and command.name in _CHANNELS:
            is_pattern = command.name == "psubscribe"
            for channel in request[1 : _CHANNELS[command.name]]:
                fits = (_matches(pattern[1:], channel) for pattern in self.channels)
                if not (f"&{as_text(channel)}" in self.channels if is_pattern else any(fits)):
                    return Refusal("channel", as_text(channel))
        return None

    def describe(self) -> str:
        """The rules that create the same permissions, starting from none."""
        channels = self.channels if self.channels == ("&*",) else ("resetchannels", *self.channels)
        return " ".join((*self.keys, *channels, *self.rules))


_LONG_NAMES = {"allcommands": "+@all", "nocommands": "-@all", "allkeys": "~*", "allchannels": "&*"} | {
    word: word for word in ("resetkeys", "resetchannels")
}


@functools.cache
def _commands_of_rule(name: str) -> frozenset[str]:
    """The commands that a rule concerns."""
    try:
        if name.startswith("@"):
            return commands_of(name[1:])
        found = frozenset(each for each in commands_of("all") if each == name or each.startswith(f"{name}|"))
    except KeyError:
        found = frozenset()
    if not found:
        raise RuleError("Unknown command or category name in ACL")
    return found


@functools.lru_cache(1024)
def _allowed(rules: tuple[str, ...]) -> frozenset[str]:
    found = frozenset[str]()
    for rule in rules:
        found = found | _commands_of_rule(rule[1:]) if rule[0] == "+" else found - _commands_of_rule(rule[1:])
    return found


def _with_pattern(patterns: tuple[str, ...], new: str, everything: str, kind: str) -> tuple[str, ...]:
    if new == everything:
        return (everything,)
    if patterns == (everything,):
        raise RuleError(
            f"Adding a pattern after the * pattern (or the 'all{kind}' flag) is not valid and does not have any "
            f"effect. Try 'reset{kind}' to start with an empty list of {'patterns' if kind == 'keys' else 'channels'}"
        )
    return tuple(dict.fromkeys((*patterns, new)))


def _allows(pattern: str, key: bytes, uses: list[str]) -> bool:
    mode, tilde, glob = pattern.partition("~")
    wanted = {kind for kind, words in _PERMISSIONS.items() if set(words) & set(uses)}
    return _matches(glob, key) and (not mode or wanted <= {mode + tilde})


def _matches(pattern: str, text: bytes) -> bool:
    return bool(matcher(pattern.encode(errors="surrogateescape"))(text))


class User(Struct):
    """A user, with or without a password."""

    name: str
    is_on: bool = False
    needs_password: bool = True
    passwords: tuple[str, ...] = ()
    """The hexadecimal SHA-256 digests of the passwords."""
    rights: Rights = Rights()
    selectors: tuple[Rights, ...] = ()

    def with_rules(self, rules: Iterable[str]) -> "User":
        """The user with more rules.

        Raises:
            RuleError: a rule is invalid; the text contains the rule and the reason.
        """
        user = self
        for rule in _join_selectors(rules):
            try:
                user = user._with(rule)
            except RuleError as error:
                raise RuleError(f"Error in ACL SETUSER modifier '{rule}': {error}") from None
        return user

    def _with(self, rule: str) -> "User":
        match rule.lower():
            case "on" | "off":
                return replace(self, is_on=rule.lower() == "on")
            case "nopass":
                return replace(self, needs_password=False, passwords=())
            case "resetpass":
                return replace(self, needs_password=True, passwords=())
            case "reset":
                return User(self.name)
            case "clearselectors":
                return replace(self, selectors=())
            case "sanitize-payload" | "skip-sanitize-payload":
                return self  # RESTORE always checks its data.
        if rule[:1] in (">", "#", "<", "!"):
            return self._with_password(rule[0], rule[1:])
        if rule.startswith("(") and rule.endswith(")"):
            rights = functools.reduce(Rights.with_rules, rule[1:-1].split(), Rights())
            return replace(self, selectors=(*self.selectors, rights))
        if " " in rule or "\0" in rule:
            raise RuleError("Syntax error")
        return replace(self, rights=self.rights.with_rules(rule))

    def _with_password(self, mark: str, text: str) -> "User":
        digest = text if mark in "#!" else digest_of(text)
        if len(digest) != 64 or set(digest) - set("0123456789abcdef"):
            raise RuleError(
                "The password hash must be exactly 64 characters and contain only lowercase hexadecimal characters"
            )
        others = tuple(each for each in self.passwords if each != digest)
        if mark in ">#":
            return replace(self, needs_password=True, passwords=(*others, digest))
        if others == self.passwords:
            raise RuleError("The password you are trying to remove from the user does not exist")
        return replace(self, passwords=others)

    @property
    def is_unrestricted(self) -> bool:
        """Whether this user may do everything."""
        return self.rights == ALL_RIGHTS

    def accepts(self, password: str) -> bool:
        """Whether this user can log in with `password`."""
        digest = digest_of(password)
        return self.is_on and (
            not self.needs_password or any(hmac.compare_digest(digest, each) for each in self.passwords)
        )

    def refusal(self, command: Command, request: list[bytes]) -> Refusal | None:
        """The part of a request that this user may not perform. If several rights refuse it, the answer of the one that
        allows most."""
        refusals = [rights.refusal(command, request) for rights in (self.rights, *self.selectors)]
        found = [refusal for refusal in refusals if refusal is not None]
        return max(found, key=lambda refusal: _REASONS.index(refusal.reason)) if len(found) == len(refusals) else None

    def describe(self) -> str:
        """The name, and the rules that create the same user with `read_user`."""
        passwords = [] if self.needs_password else ["nopass"]
        passwords += [f"#{each}" for each in self.passwords]
        selectors = [f"({each.describe()})" for each in self.selectors]
        words = ["on" if self.is_on else "off", *passwords, self.rights.describe(), *selectors]
        return f"{self.name} {' '.join(words)}"


@functools.lru_cache(1024)
def read_user(description: str) -> User:
    """The user from a text that `User.describe` has written."""
    name, *rules = description.split(" ")
    return User(name).with_rules(rules)


ALL_RIGHTS = Rights(("+@all",), ("~*",), ("&*",))
TRUSTED = User("default", is_on=True, needs_password=False, rights=ALL_RIGHTS)
"""The user for clients that need no checks: tasks of this host, and other keepers, which have already checked their
clients."""


def digest_of(password: str) -> str:
    """The stored form of a password."""
    return sha256(password.encode(errors="surrogateescape")).hexdigest()


def _join_selectors(rules: Iterable[str]) -> Iterable[str]:
    """The rules, with selectors of several words joined into one."""
    open_words: list[str] = []
    for rule in rules:
        if rule.startswith("(") or open_words:
            open_words.append(rule)
            if rule.endswith(")"):
                yield " ".join(open_words)
                open_words = []
        else:
            yield rule
    if open_words:
        raise RuleError(f"Unmatched parenthesis in acl selector starting at '{open_words[0]}'.")
