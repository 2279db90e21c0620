"""Commands with the placeholders `$name` or `${name}`, in which a value is always one argument.

No special character of a value becomes part of the command. A value is assigned to a shell variable before the command,
and the placeholder becomes this variable, with the right quotes for its position. So no value can start a command,
whatever it contains. `$$` is a dollar sign for the shell: `$$HOME`, `$$(date)`.

Quotes are parsed as in the shell, including `$(...)`, backquotes and arithmetic. Placeholders in a here-document are
refused, because they cannot be quoted correctly there.
"""

import os
import re
import shlex
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import lru_cache
from typing import Any, NamedTuple

from meshflow.errors import UsageError
from meshflow.system.process_group import SimpleCommand

_DOLLAR = re.compile(r"\$(?:(?P<escaped>\$)|(?P<named>[A-Za-z_]\w*)|\{(?P<braced>[A-Za-z_]\w*)\})", re.ASCII)
_WORD_SEPARATORS = " \t\n;&|("

_MANY_VALUES = 100
_PLAIN = re.compile(r"[\w./+-]+", re.ASCII)
"""Such elements of a longer list are written into the text, because dash needs quadratic time for many variables."""

_SIMPLE = re.compile(r" *([\w./][\w./+-]*)(?: (?:[\w./+,:=@% -]|\$[A-Za-z_]|\$\{\w+\})*)?", re.ASCII)
"""A program with arguments in which only blanks and placeholders have a meaning."""
_BUILTINS = re.compile(
    r"\.|alias|bg|cd|command|echo|enable|eval|exec|exit|false|fc|fg|getopts|hash|help|jobs|kill|let|local|printf|pwd|"
    r"read|set|source|test|times?|true|type|ulimit|umask|unalias|wait"
)
"""The shell would not start a program with such a name, although there may be one."""


class Place(NamedTuple):
    """The place of a value in the text."""

    name: str
    quote: str
    """The surrounding quotes: single, double (arithmetic is treated in the same way), or none."""


class _Context(NamedTuple):
    """A part of the command that the shell reads up to a closing character."""

    closing: str
    quote: str


_UNQUOTED = _Context("", "")


class ShellTemplate:
    """A command for the shell."""

    def __init__(self, text: str) -> None:
        """Raises:
        UsageError: a dollar is neither doubled nor followed by a name, or a placeholder is in a here-document.
        """
        self.text = text
        self._parts = tuple(_Scanner(text).parts())
        self.names = tuple(dict.fromkeys(part.name for part in self._parts if isinstance(part, Place)))

    def render(self, values: Mapping[str, Any]) -> str:
        """The text for the shell. A list becomes several arguments; within quotes, it becomes one text with blanks."""
        if {*map(type, values.values())} <= {str, int}:
            quoted = {name: shlex.quote(str(value)) for name, value in values.items()}
            text, words = _formats(self.text)
            if words is None:
                return text.format_map(quoted)
            return SimpleCommand.of(text.format_map(quoted), tuple([word.format_map(values) for word in words]))
        text, template = self._shell_text(values), _as_arguments(self.text)
        is_simple = template is not None and not template.joins_list(values)
        return SimpleCommand.of(text, template.render(values)) if template and is_simple else text

    def _shell_text(self, values: Mapping[str, Any], quote: Callable[[str], str] = shlex.quote) -> str:
        assignments: list[str] = []

        def expansion(text: str) -> str:
            assignments.append(f"_meshflow_{len(assignments)}={quote(text)}; ")
            return f"${{_meshflow_{len(assignments) - 1}}}"

        def expand_placeholder(place: Place) -> str:
            value = values[place.name]
            match place.quote:
                case "":
                    items = value if isinstance(value, list | tuple) else [value]
                    is_long = len(items) > _MANY_VALUES
                    texts = (
                        each if is_long and _PLAIN.fullmatch(each) else expansion(each) for each in map(str, items)
                    )
                    return " ".join(f'"{text}"' for text in texts)
                case "'":
                    return f"""'"{expansion(_join(value))}"'"""
                case _:
                    return expansion(_join(value))

        command = "".join(expand_placeholder(part) if isinstance(part, Place) else part for part in self._parts)
        return "".join(assignments) + command


class ArgumentsTemplate:
    """A program and its arguments, which run without a shell, so only placeholders have a special meaning."""

    def __init__(self, words: Sequence[str]) -> None:
        """Raises:
        UsageError: there is no program, or a dollar is neither doubled nor followed by a name.
        """
        if not words or not all(isinstance(word, str) for word in words):
            raise UsageError(f"command {words!r:.200} must be a program and its arguments, all of them texts")
        self.text = shlex.join(words)
        self._words = [tuple(_plain_parts(word)) for word in words]
        places = [part for word in self._words for part in word if isinstance(part, Place)]
        self.names = tuple(dict.fromkeys(place.name for place in places))

    def render(self, values: Mapping[str, Any]) -> tuple[str, ...]:
        """The program and its arguments. A word that consists only of a placeholder for a list becomes several
        arguments."""
        words: list[str] = []
        for parts in self._words:
            filled = [values[part.name] if isinstance(part, Place) else part for part in parts]
            if len(filled) == 1 and isinstance(filled[0], list | tuple):
                words += map(str, filled[0])
            else:
                words.append("".join(map(_join, filled)))
        return tuple(words)

    def joins_list(self, values: Mapping[str, Any]) -> bool:
        """Whether a list is only a part of a word. The shell would make several arguments of it."""
        inner = [part.name for parts in self._words if len(parts) > 1 for part in parts if isinstance(part, Place)]
        return any(isinstance(values[name], list | tuple) for name in inner)


@lru_cache(maxsize=256)
def _as_arguments(text: str) -> ArgumentsTemplate | None:
    """The same command without a shell; None: it needs one."""
    found = _SIMPLE.fullmatch(text)
    return ArgumentsTemplate(text.split()) if found and not _BUILTINS.fullmatch(found[1]) else None


@lru_cache(maxsize=256)
def _formats(text: str) -> tuple[str, list[str] | None]:
    """The text for the shell, and its words if it needs none, for `format`. Each instance of a map needs them."""
    template, arguments = ShellTemplate(text), _as_arguments(text)
    mark = os.urandom(8).hex()

    def as_format(marked: str) -> str:
        pieces = marked.replace("{", "{{").replace("}", "}}").split(mark)
        return "".join(f"{{{piece}}}" if at % 2 else piece for at, piece in enumerate(pieces))

    marks = {name: f"{mark}{name}{mark}" for name in template.names}
    words = None if arguments is None else [*map(as_format, arguments.render(marks))]
    return as_format(template._shell_text(marks, str)), words


def _join(value: object) -> str:
    """The text of a value that is only a part of an argument."""
    return " ".join(map(str, value)) if isinstance(value, list | tuple) else str(value)


def _plain_parts(text: str) -> Iterator[str | Place]:
    at = 0
    while (dollar := text.find("$", at)) >= 0:
        found = _dollar(text, dollar)
        if dollar > at:
            yield text[at:dollar]
        yield "$" if found["escaped"] else Place(found["named"] or found["braced"], "")
        at = found.end()
    if at < len(text):
        yield text[at:]


def _dollar(text: str, at: int) -> re.Match[str]:
    found = _DOLLAR.match(text, at)
    if found is None:
        raise UsageError(
            f"command {text!r} has {text[at : at + 10]!r}, which is no placeholder; write $$ for a dollar that is "
            "meant for the shell or the program"
        )
    return found


class _Scanner:
    """Reads a command once, and knows which quotes surround each character."""

    def __init__(self, text: str) -> None:
        self._text = text
        self._position = 0
        self._contexts = [_UNQUOTED]
        self._has_here_document = False
        self._is_in_here_document = False

    def parts(self) -> Iterator[str | Place]:
        """The text for the shell, and the placeholders in it."""
        while self._position < len(self._text):
            if self._text[self._position] == "$":
                yield self._after_dollar()
            else:
                yield self._literal()

    def _consume(self, count: int) -> str:
        text = self._text[self._position : self._position + count]
        self._position += count
        return text

    def _after_dollar(self) -> str | Place:
        found = _dollar(self._text, self._position)
        self._position = found.end()
        quote = self._contexts[-1].quote
        if not found["escaped"]:
            if self._is_in_here_document:
                raise UsageError(
                    f"command {self._text!r} has the placeholder {found[0]!r} behind a here-document, where it cannot "
                    "be quoted; use printf, or a command of its own"
                )
            return Place(found["named"] or found["braced"], quote)
        if quote == "'" or not self._text.startswith("(", self._position):
            return "$"
        if self._text.startswith("((", self._position):
            self._contexts += [_Context(")", '"')] * 2
            return "$" + self._consume(2)
        self._contexts.append(_Context(")", ""))
        return "$" + self._consume(1)

    def _literal(self) -> str:
        """The next character that is not a dollar sign, with the characters that belong to it."""
        closing, quote = self._contexts[-1]
        sign = self._text[self._position]
        if sign == closing:
            self._contexts.pop()
        elif closing == "'":
            pass
        elif sign == "\\":
            return self._escaped()
        elif sign == "`":
            self._contexts.append(_Context("`", ""))
        elif closing != '"':
            if sign == "(":
                self._contexts.append(_Context(")", quote))
            elif sign in "'\"" and not quote:
                self._contexts.append(_Context(sign, sign))
            elif (
                sign == "#"
                and not quote
                and (self._position == 0 or self._text[self._position - 1] in _WORD_SEPARATORS)
            ):
                return self._comment()
            elif not quote and self._text.startswith("<<", self._position):
                self._has_here_document = True
        self._is_in_here_document = self._is_in_here_document or (sign == "\n" and self._has_here_document)
        return self._consume(1)

    def _escaped(self) -> str:
        if self._text.startswith("\\$$", self._position):
            self._position += 3
            return "\\$"
        if self._text.startswith("\\$", self._position):
            raise UsageError(
                f"command {self._text!r} has a backslash before a placeholder; write \\$$ for a plain dollar"
            )
        return self._consume(2)

    def _comment(self) -> str:
        end = self._text.find("\n", self._position)
        return self._consume((len(self._text) if end < 0 else end) - self._position)
