"""Reads the code cells of notebooks, which may have the magics of IPython."""

import json
import re
from contextlib import suppress

from meshflow.interpreter import outline as python

_MAGIC = re.compile(r"^([ \t]*)(?:[\w, ]+= *)?(%+\w|!(?!=))(.*)", re.MULTILINE)
_RUNS_STATEMENT = re.compile(r"%+(?:time|timeit|prun)(?: +-[nrplsTD] *\S+| +-\S+)* +(.*)")
_IMPORTS_MODULE = re.compile(r"%(?:aimport|load_ext|reload_ext) +(.*)")
_SHELL_LINE = re.compile(r"^[ \t]*(?:[\w, ]+= *)?(?:!+(?!=)|%(?:sx|system) )(.*)", re.MULTILINE)
_SHELL_CELL = re.compile(r"\s*%%(?:bash|sh|script +(?:ba)?sh)\b.*\n")
_IMPORT = re.compile(r"\bfrom +[\w.]+ +import +(?:\([^)]*\)|[\w, *]+)|^[ \t]*import +[\w., ]+", re.MULTILINE)


class Cell(str):
    """The text of a cell among the arguments of Python. Its kernel imports from the snapshot."""

    __slots__ = ()


def cells_of(path: str) -> list[str]:
    """The texts of the code cells; none if the file is no notebook."""
    with suppress(OSError, ValueError, LookupError, TypeError), open(path, "rb") as file:
        return ["".join(each["source"]) for each in json.load(file)["cells"] if each["cell_type"] == "code"]
    return []


def python_in(cell: str) -> python.Outline:
    """The Python code that a cell runs, which may still not be understood."""
    source = python.of_text(cell)
    return source if source.is_understood else python.of_text(_MAGIC.sub(_as_statement, cell))


def imports_in(cell: str) -> list[python.Outline]:
    """Sources that together have the imports of a cell, even if the rest is not understood."""
    source = python_in(cell)
    return [source] if source.is_understood else [python.of_text(each.strip()) for each in _IMPORT.findall(source.text)]


def commands_in(cell: str) -> list[str]:
    """The texts that a cell gives to a shell."""
    if magic := _SHELL_CELL.match(cell):
        return [cell[magic.end() :]]
    return [] if python.of_text(cell).is_understood else _SHELL_LINE.findall(cell)


def _as_statement(magic: re.Match[str]) -> str:
    indent, start, rest = magic.groups()
    statement = ""
    if found := _RUNS_STATEMENT.fullmatch(start + rest):
        statement = found[1]
    elif found := _IMPORTS_MODULE.fullmatch(start + rest):
        statement = f"import {found[1]}"
    return indent + (statement if statement and python.of_text(statement).is_understood else "pass")
