"""Commands with the placeholders `$name` or `${name}`, in which a value is always one argument.

No special character of a value becomes part of the command. A value is assigned to a shell variable before the command,
and the placeholder becomes this variable, with the right quotes for its position. So no value can start a command,
whatever it contains. `$$` is a dollar sign for the shell: `$$HOME`, `$$(date)`. `${*name}` is the words of a value.

`system/shell_syntax.py` tells the quotes. Placeholders in a here-document are refused, because they cannot be quoted
correctly there.
"""

import math
import re
import shlex
from collections.abc import Iterator, Mapping, Sequence
from functools import lru_cache
from typing import Any, NamedTuple

from meshflow.errors import UsageError
from meshflow.system.bash_syntax import bash_syntax
from meshflow.system.shell_syntax import HOLE, Role, ShellText, Values, Word, expand, outline
from meshflow.tasks.pipes import guard_arguments, guard_pipes, may_have_pipes
from meshflow.tasks.shell_strict import guard_strictly

_DOLLAR = re.compile(r"\$(?:(?P<escaped>\$)|(?P<named>[A-Za-z_]\w*)|\{(?P<braced>\*?[A-Za-z_]\w*)\})", re.ASCII)
_SIGN = re.compile(f"{_DOLLAR.pattern}|.", re.ASCII | re.DOTALL)
"""What becomes one character for the shell."""
_UNIT = re.compile(r"\\.|\$\(\(?|.", re.DOTALL)
"""What is one of the parts of a template, outside of single quotes. Stored fingerprints contain these parts."""

_MANY_VALUES = 100
_PLAIN = re.compile(r"[\w./+-]+", re.ASCII)
"""Such elements of a longer list are written into the text, because dash needs quadratic time for many variables."""

_WITHOUT_MEANING = re.compile(r"[\w./+,:=@%-]*", re.ASCII)
"""No shell changes such a text."""
_BUILTINS = re.compile(
    r"\.|alias|bg|cd|command|echo|enable|eval|exec|exit|false|fc|fg|getopts|hash|help|jobs|kill|let|local|printf|pwd|"
    r"read|set|source|test|times?|true|type|ulimit|umask|unalias|wait"
)
"""The shell would not start a program with such a name, although there may be one."""


class Place(NamedTuple):
    """The place of a value in the text."""

    name: str
    """With `*` before it, if it stands for the words of the value."""
    quote: str
    """The surrounding quotes: single, double (arithmetic is treated in the same way), or none."""

    def value(self, values: Mapping[str, Any]) -> Any:
        """Raises:
        UsageError: a value that is divided into words has a quote that is not closed.
        """
        value = values[self.name.lstrip("*")]
        if self.name[0] != "*":
            return value
        try:
            return [word for each in elements_of(value) if not is_missing(each) for word in shlex.split(str(each))]
        except ValueError as problem:
            raise UsageError(f"the value for ${{{self.name}}} cannot be divided into words: {problem}") from None


class ShellTemplate:
    """A command for the shell."""

    def __init__(self, text: str) -> None:
        """Raises:
        UsageError: a dollar is neither doubled nor followed by a name, or a placeholder is in a here-document.
        """
        self.text = text
        self._parts = _form(text).parts
        self.names = tuple(dict.fromkeys(place.name.lstrip("*") for place in self.places))

    @property
    def places(self) -> list[Place]:
        """Those of its values."""
        return _form(self.text).places

    @property
    def source(self) -> str:
        """The text for the shell, with a hole for each of the places."""
        return _form(self.text).source

    def shown(self, values: Mapping[str, Any]) -> str:
        """The command with these values, for people."""
        text, *rest = self.source.split(HOLE)
        for place, after in zip(self.places, rest, strict=True):
            texts = _texts(place.value(values), place.quote)
            text += (texts[0] if place.quote else shlex.join(texts)) + after
        return text

    def render(self, values: Mapping[str, Any], *, is_strict: bool = False) -> ShellText:
        """The text for the shell, whose pipes are guarded. A list becomes several arguments; within quotes, it becomes
        one text with blanks."""
        form = _form(self.text)
        texts = [_texts(place.value(values), place.quote) for place in form.places]
        words = [argument.text for word in form.words for argument in expand(word, texts, {})]
        guard = guard_strictly if is_strict else guard_pipes
        return ShellText.of(_filled(guard(form.source, texts), form.places, texts), form.source, texts, words)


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
        self.names = tuple(dict.fromkeys(place.name.lstrip("*") for place in self.places))

    @property
    def places(self) -> list[Place]:
        """Those of its values."""
        return [part for word in self._words for part in word if isinstance(part, Place)]

    def shown(self, values: Mapping[str, Any]) -> str:
        """The command with these values, for people."""
        return shlex.join(getattr(word, "source", word) for word in self.render(values))

    def render(self, values: Mapping[str, Any]) -> tuple[str, ...]:
        """The program and its arguments. A word that consists only of a placeholder for a list becomes several
        arguments. If the program is a shell, the pipes in its text are guarded."""
        words: list[str] = []
        for parts in self._words:
            filled = [part.value(values) if isinstance(part, Place) else part for part in parts]
            if len(filled) == 1 and isinstance(filled[0], list | tuple):
                words += map(str, filled[0])
            else:
                words.append("".join(map(_join, filled)))
        return guard_arguments(words)


def elements_of(value: object) -> Sequence[object]:
    """Those of a list; or the value alone."""
    return value if isinstance(value, list | tuple) else [value]


def is_missing(value: object) -> bool:
    """Whether it stands for an empty cell."""
    return value is None or (isinstance(value, float) and math.isnan(value)) or type(value).__name__ == "NAType"


class _Form(NamedTuple):
    """What all instances of a template have in common."""

    parts: tuple[str | Place, ...]
    source: str
    """The text for the shell, with a hole for each of the places."""
    places: list[Place]
    words: list[Word]
    """Its program and arguments; empty if it needs a shell."""


@lru_cache(maxsize=256)
def _form(text: str) -> _Form:
    if HOLE in text:
        raise UsageError(f"command {text!r} has a zero byte, which no shell can take; write \\\\0 for printf or tr")
    parts = tuple(_shell_parts(text))
    source = "".join(HOLE if isinstance(part, Place) else part for part in parts)
    return _Form(parts, source, [part for part in parts if isinstance(part, Place)], _simple_words(source))


def _shell_parts(text: str) -> Iterator[str | Place]:
    """The text for the shell, and the placeholders in it. Comments stay as they are written."""
    signs = list(_SIGN.finditer(text))
    source = "".join(HOLE if sign["named"] or sign["braced"] else sign[0][0] for sign in signs)
    found, start, quoted_until = outline(source), 0, 0
    while start < len(source):
        if start in found.comments:
            yield "".join(sign[0] for sign in signs[start : found.comments[start]])
            start = found.comments[start]
            continue
        quoted_until = found.single_quotes.get(start, quoted_until)
        part = source[start] if start < quoted_until else _UNIT.findall(source[start : start + 3])[0]
        sign = signs[start + (len(part) - 1 if part[0] == "\\" else 0)]
        if part in ("\\$", f"\\{HOLE}") and not sign["escaped"]:
            raise UsageError(f"command {text!r} has a backslash before a placeholder; write \\$$ for a plain dollar")
        if part[0] == "$":
            _dollar(text, sign.start())
        if part == HOLE and any(start in range(*span) for span in found.documents):
            raise UsageError(
                f"command {text!r} has the placeholder {sign[0]!r} in a here-document, where it cannot be quoted; use "
                "printf, or a command of its own"
            )
        yield Place(sign["named"] or sign["braced"], found.holes.get(start, "")) if part == HOLE else part
        start += len(part)


def _simple_words(source: str) -> list[Word]:
    """The words of a text that only starts one program, whose name is written out; otherwise none."""
    calls = outline(source).calls
    words = calls[0].words if len(calls) == 1 and not may_have_pipes(source) and not bash_syntax(source) else []
    if not words or source[words[0].span.start : words[-1].span.end] != source.strip(" \n"):
        return []
    if not _PLAIN.fullmatch(program := source[slice(*words[0].span)]) or _BUILTINS.fullmatch(program):
        return []
    pieces = [piece for word in words for piece in word.pieces]
    if any(piece.role in (Role.VARIABLE, Role.COMPUTED) for piece in pieces):
        return []
    return words if all(_WITHOUT_MEANING.fullmatch(each.text) for each in pieces if each.role is Role.PLAIN) else []


def _texts(value: object, quote: str) -> list[str]:
    return [_join(value)] if quote else [*map(str, elements_of(value))]


def _filled(source: str, places: Sequence[Place], values: Values) -> str:
    """The text with variables in its holes, after their assignments."""
    assignments: list[str] = []

    def variable(text: str) -> str:
        assignments.append(f"_meshflow_{len(assignments)}={shlex.quote(text)}; ")
        return f"${{_meshflow_{len(assignments) - 1}}}"

    command, *rest = source.split(HOLE)
    for place, texts, after in zip(places, values, rest, strict=True):
        if not place.quote and _is_in_range(command, texts, after):
            command += texts[0]
        elif not place.quote:
            is_long = len(texts) > _MANY_VALUES
            command += " ".join(f'"{each if is_long and _PLAIN.fullmatch(each) else variable(each)}"' for each in texts)
        elif place.quote == "'":
            command += f"""'"{variable(texts[0])}"'"""
        else:
            command += variable(texts[0])
        command += after
    return "".join(assignments) + command


def _is_in_range(before: str, texts: Sequence[str], after: str) -> bool:
    """Whether it is a number as in `{1..$n}`, where bash takes no variable."""
    is_bound = (before.endswith("{") and after.startswith("..")) or (before.endswith("..") and after.startswith("}"))
    return is_bound and len(texts) == 1 and texts[0].isdecimal()


def _join(value: object) -> str:
    """The text of a value that is only a part of an argument."""
    return " ".join(map(str, elements_of(value)))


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
