"""The table of commands, with the information that is needed before a command runs."""

import inspect
from collections.abc import Callable
from types import FunctionType
from typing import Any, TypeVar

from meshflow.keyspace.replies import CommandError, Reply, Wait, as_text
from meshflow.keyspace.undo import UNDO, Undo
from meshflow.protocol.structs import Struct

Function = TypeVar("Function", bound=Callable[..., Any])
KeyFinder = Callable[[list[bytes]], list[bytes]]
"""Returns the keys of a request. The request begins with the name of the command."""

MANY = 1 << 31
"""More arguments than any request can have."""


class Keys(Struct):
    """The positions of the keys in a request: from `first` to `last`, each `step`. A negative `last` counts from the
    end."""

    first: int
    last: int
    step: int = 1

    def __call__(self, request: list[bytes]) -> list[bytes]:
        if not self.step:
            return []
        end = self.last if self.last >= 0 else len(request) + self.last
        return request[self.first : end + 1 : self.step]


NO_KEYS, FIRST, FIRST_TWO, ALL, ALL_BUT_LAST = Keys(0, 0, 0), Keys(1, 1), Keys(1, 2), Keys(1, -1), Keys(1, -2)
SECOND, PAIRS = Keys(2, 2), Keys(1, -1, 2)


class Counted(Struct):
    """For requests that contain the number of their keys at `at`, followed by the keys. There may be one more key at
    `also`."""

    at: int
    also: int = 0

    def __call__(self, request: list[bytes]) -> list[bytes]:
        count = int(request[self.at])
        return request[self.also : self.also + 1 if self.also else 0] + request[self.at + 1 : self.at + 1 + count]


class Optional(Struct):
    """For requests with one key, and another one after some of their options, which begin at `start`."""

    start: int
    words: tuple[bytes, ...]

    def __call__(self, request: list[bytes]) -> list[bytes]:
        named = [at + 1 for at in range(self.start, len(request) - 1) if request[at].upper() in self.words]
        return request[1:2] + [request[at] for at in named[-1:]]


class Command(Struct):
    """One command, or one subcommand."""

    name: str
    run: Callable[..., Reply | Wait]
    """The function of the command. Its first argument is a `Database` if `on_keys`, otherwise a `Client`. The arguments
    of the request follow."""
    on_keys: bool
    words: int
    """The number of words in the name: 2 for subcommands."""
    min_words: int
    """The minimum number of words in a request, including the name."""
    max_words: int
    flags: frozenset[str]
    """The flags of Redis in the answer to COMMAND."""
    keys: KeyFinder
    undo: Undo | None
    """Returns the request that puts back the removed values, for commands that remove values."""


COMMANDS: dict[bytes, Command] = {}
"""All commands by name, in capital and in small letters. Subcommands have names such as `CONFIG GET`."""


PLAIN: dict[bytes, Command] = {}
"""The commands that access one key, and do not wait."""


def command(name: str, flags: str = "", keys: KeyFinder = FIRST, /, **fixed: object) -> Callable[[Function], Function]:
    """Registers a function as the command `name`. Its signature determines the possible number of arguments.

    A name that ends with a space belongs to a command that can also be used without a subcommand. Commands that
    differ in a detail share a function: `fixed` has the values of its keyword-only parameters.
    """

    def register(function: Function) -> Function:
        parameters = inspect.signature(function).parameters
        assert fixed.keys() <= parameters.keys(), name
        subject, *arguments = (each for each in parameters.values() if each.kind is not each.KEYWORD_ONLY)
        required = sum(each.default is each.empty and each.kind is not each.VAR_POSITIONAL for each in arguments)
        endless = any(each.kind is each.VAR_POSITIONAL for each in arguments)
        names = 1 + name.strip().count(" ")
        entry = Command(
            name=name.strip().lower().replace(" ", "|"),
            run=_with_defaults(function, fixed) if fixed else function,
            on_keys=subject.name == "db",
            words=names,
            min_words=names + required,
            max_words=MANY if endless else names + len(arguments),
            flags=frozenset(flags.split()),
            keys=keys,
            undo=UNDO.get(name.lower()),
        )
        is_plain = entry.on_keys and keys is FIRST and names == 1 and "blocking" not in entry.flags
        for spelling in (name, name.lower()):
            COMMANDS[spelling.encode()] = entry
            if is_plain:
                PLAIN[spelling.encode()] = entry
        return function

    return register


def _with_defaults(function: Any, fixed: dict[str, object]) -> FunctionType:
    """A copy of a function with these defaults. `partial` would take time in each request."""
    copy = FunctionType(function.__code__, function.__globals__, argdefs=function.__defaults__)
    copy.__kwdefaults__ = (function.__kwdefaults__ or {}) | fixed
    return copy


def family(name: str) -> Command:
    """The entry in lists of commands for a command that needs a subcommand. It is never run."""
    return Command(
        name=name,
        run=lambda: None,
        on_keys=False,
        words=1,
        min_words=2,
        max_words=MANY,
        flags=frozenset(),
        keys=NO_KEYS,
        undo=None,
    )


def find_command(request: list[bytes]) -> Command | CommandError:
    """The command of a request. Its name may be in any case, and may consist of two words. If there is no such command,
    this is the error for the client."""
    name = request[0].upper()
    found = COMMANDS.get(name)
    if found is not None:
        return found
    if any(each.startswith(name + b" ") for each in COMMANDS):
        found = COMMANDS.get(name + b" " + b"".join(request[1:2]).upper())
        if found is not None:
            return found
        if len(request) == 1:
            return CommandError(f"ERR wrong number of arguments for '{as_text(name.lower())}' command")
        return CommandError(f"ERR unknown subcommand '{as_text(request[1][:128])}'. Try {as_text(name)} HELP.")
    beginning = "".join(f"'{as_text(each[:128])}' " for each in request[1:])[:128]
    return CommandError(f"ERR unknown command '{as_text(request[0][:128])}', with args beginning with: {beginning}")
