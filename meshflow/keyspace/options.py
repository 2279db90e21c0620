"""Reads the options after the fixed arguments of a command."""

from collections.abc import Sequence

from meshflow.keyspace.numbers import integer
from meshflow.keyspace.replies import syntax_error


class Options:
    """The rest of a request, read from left to right. Its words may be in capital or small letters.

    Example: `while options: if options.flag("NX"): ... elif options.flag("EX"): ttl = options.value() else: raise ...`.
    """

    def __init__(self, parts: Sequence[bytes]) -> None:
        self._parts = parts
        self._at = 0

    def __bool__(self) -> bool:
        return self._at < len(self._parts)

    def flag(self, word: str) -> bool:
        """Whether `word` comes next. If so, it is removed."""
        found = bool(self) and self._parts[self._at].upper() == word.encode()
        self._at += found
        return found

    def one_of(self, *words: str) -> str:
        """The word among these that comes next, which is removed; empty: none does."""
        word = self.peek().upper().decode("latin-1") if self else ""
        if word not in words:
            return ""
        self._at += 1
        return word

    def end(self) -> None:
        """Raise a CommandError if there are further arguments."""
        if self:
            raise syntax_error()

    def value(self) -> bytes:
        """The next argument, without any check.

        Raises:
            CommandError: there is none.
        """
        if not self:
            raise syntax_error()
        self._at += 1
        return self._parts[self._at - 1]

    def peek(self) -> bytes:
        """The next argument, which must exist. It is not removed."""
        return self._parts[self._at]

    def rest(self) -> Sequence[bytes]:
        """Remove and return all remaining arguments."""
        rest, self._at = self._parts[self._at :], len(self._parts)
        return rest


def split_keys(count: bytes, rest: Sequence[bytes]) -> tuple[Sequence[bytes], Options]:
    """The keys after a count, and the arguments after them.

    Raises:
        CommandError: the count is not above 0.
    """
    number = integer(count, "ERR numkeys should be greater than 0", least=1)
    return rest[:number], Options(rest[number:])


def pop_count(options: Options) -> int:
    """The number after COUNT at the end of a request; 1 if there is none.

    Raises:
        CommandError: there are other arguments, or the number is not above 0.
    """
    wanted = integer(options.value(), "ERR count should be greater than 0", least=1) if options.flag("COUNT") else 1
    options.end()
    return wanted


def limit_in(options: Options) -> int:
    """The number after LIMIT at the end of SINTERCARD and ZINTERCARD; 0 means that there is no limit.

    Raises:
        CommandError: there are other arguments, or the number is negative.
    """
    limit = 0
    while options.flag("LIMIT"):
        limit = integer(options.value(), "ERR LIMIT can't be negative", least=0)
    options.end()
    return limit
