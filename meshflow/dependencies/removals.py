"""The paths and patterns that the calls of `rm` in a text for the shell may remove.

A pattern without a match leaves no failed lookup, so only the text tells of it. Braces are expanded, and a variable
stands for each value that the text gives it. Any other part is `UNKNOWN`.
"""

import os
import re
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from itertools import dropwhile, islice, product

from meshflow.dependencies.commands import REMOVING, _is_prefix
from meshflow.dependencies.scripts import UNKNOWN
from meshflow.system.shell_braces import expand_braces
from meshflow.system.shell_syntax import Argument, Call, Role, ShellText, Word, expand

_MAX_VARIANTS = 200
"""For one word. Beyond this, its variables are unknown."""

_OUTSIDE = "/"
_GIVEN = {"TMPDIR": [_OUTSIDE], "HOME": [_OUTSIDE], "PWD": ["."]}
_DECLARING = ("export", "local", "readonly", "declare")
_ASSIGNMENT = re.compile(r"(\w+)(\+?)=(.*)", re.DOTALL)
_TEMPORARY = re.compile(r"""\w+="?(?:\$\(|`)mktemp\b""")

_Variables = Mapping[str, Sequence[str]]


class Removals:
    """For one text, whose calls it must get in their order."""

    def __init__(self, text: ShellText) -> None:
        self._text = text
        self._variables: dict[str, list[str]] = defaultdict(list)

    def of(self, call: Call) -> list[str]:
        """What this call may remove."""
        words = _without_prefixes(call.words, self._text)
        program = os.path.basename("".join(_texts(words[0], self._text, {}))) if words else ""
        for name, values in _assigned(call, program, self._text, self._variables):
            self._variables[name] += values
        if program not in REMOVING:
            return []
        operands = [each for word in words[1:] for each in _texts(word, self._text, self._variables)]
        return [path for each in operands if not each.startswith("-") for path in expand_braces(each, f"{UNKNOWN}*")]


def _without_prefixes(words: Sequence[Word], text: ShellText) -> list[Word]:
    return [*dropwhile(lambda word: _is_prefix(Argument("".join(_texts(word, text, {})))), words)]


def _assigned(call: Call, program: str, text: ShellText, variables: _Variables) -> Iterator[tuple[str, list[str]]]:
    """The variables that a call sets, with their possible values."""
    words = [*call.others, *(call.words if program in _DECLARING else ())]
    sources = [text.source[word.span.start : word.span.end] for word in words]
    if sources[1:2] == ["in"]:
        values = [each for word in words[2:] for each in _texts(word, text, variables)]
        yield sources[0], values
        return
    for word, source in zip(words, sources, strict=True):
        for assignment in filter(None, map(_ASSIGNMENT.fullmatch, _texts(word, text, variables))):
            name, is_appended, value = assignment.groups()
            if _TEMPORARY.match(source):
                yield name, [_OUTSIDE]
            else:
                yield name, [UNKNOWN] if is_appended else value.split()
    if program == "read":
        yield from ((name, [UNKNOWN]) for word in call.words[1:] for name in _texts(word, text, {}))


def _texts(word: Word, text: ShellText, variables: _Variables) -> list[str]:
    """What a word may become."""
    names = {piece.text for piece in word.pieces if piece.role is Role.VARIABLE}
    known = {name: values for name in sorted(names) if (values := variables.get(name) or _GIVEN.get(name))}
    choices = [*islice(product(*known.values()), _MAX_VARIANTS + 1)]
    environments = [dict(zip(known, each, strict=True)) for each in choices] if len(choices) <= _MAX_VARIANTS else [{}]
    arguments = (each for environment in environments for each in expand(word, text.values, environment))
    return [*dict.fromkeys(each.text.replace("$_", UNKNOWN) for each in arguments)]
