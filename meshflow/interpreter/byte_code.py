"""Compares the behaviour of code, without its documentation, its names and its position in the file.

Constants that no instruction loads are ignored. The docstring of a function is one of them.
"""

import ast
import dis
import re
from collections.abc import Iterator
from contextlib import suppress
from functools import lru_cache
from types import CodeType
from typing import Any

from meshflow.hashes import blake2b
from meshflow.interpreter import annotations, outline

_LOADS = frozenset(dis.hasconst)
_STORE = bytes([dis.opmap["STORE_NAME"]])
_NOP = bytes([dis.opmap["NOP"], 0])
_OPTIONS = 0xFFFF
"""The flags that affect the behaviour of code. The others are only for the compiler, or tell whether there is a
docstring."""

_READERS = frozenset(
    (
        *("__doc__", "getdoc", "__annotations__", "get_annotations", "get_type_hints"),
        *("signature", "getfullargspec"),
    )
)
"""Code that mentions one of these names may use docstrings and annotations."""
_AT_NAME = re.compile(r"(?<!\w)@(\w+)")
_NAMES = frozenset(("__name__", "__qualname__"))
"""Code that mentions one of these names may use the names of functions."""


def nested(code: CodeType) -> Iterator[CodeType]:
    """This code, and all code within it."""
    yield code
    for each in code.co_consts:
        if isinstance(each, CodeType):
            yield from nested(each)


def parts(code: CodeType) -> tuple[tuple[object, ...], list[object]]:
    """The parts of a piece of code that can differ from other code, and the constants that it loads, one by one. These
    may also be code."""
    operations, constants = bytearray(code.co_code), []
    argument = 0
    is_class = "__firstlineno__" in code.co_names
    for index in range(0, len(operations), 2):
        operation = operations[index]
        argument = argument << 8 | operations[index + 1]
        if operation == dis.EXTENDED_ARG:
            continue
        if is_class and _stores_line(code, operations[index + 2 : index + 4]):
            operations[index : index + 2] = _NOP
        elif operation in _LOADS:
            constants.append(code.co_consts[argument])
            operations[index + 1] = 0
        argument = 0
    fields = (
        *(code.co_argcount, code.co_posonlyargcount, code.co_kwonlyargcount, code.co_flags & _OPTIONS),
        *(bytes(operations), code.co_names, code.co_varnames, code.co_freevars, code.co_cellvars),
        getattr(code, "co_exceptiontable", b""),
    )
    return fields, constants


def _stores_line(code: CodeType, instruction: bytearray) -> bool:
    """Whether this is the instruction with which a class stores its line number, from Python 3.13 on."""
    return instruction[:1] == _STORE and code.co_names[instruction[1]] == "__firstlineno__"


def reads_documentation(code: CodeType) -> bool:
    """Whether the code may use docstrings and annotations."""
    return mentions(code, _READERS)


def documentation_of(value: Any) -> object:
    """The docstring and the annotations of a function, class or module."""
    fields: object = None
    with suppress(Exception):  # From Python 3.14 on, they are computed when they are read.
        fields = [(name, str(each)) for name, each in _annotations(value).items()]
    return getattr(value, "__doc__", None), fields


def _annotations(value: Any) -> Any:
    try:
        return value.__annotations__
    except NameError:
        return {
            name: getattr(each, "__forward_arg__", each) for name, each in annotations.own_annotations(value).items()
        }


@lru_cache(maxsize=1024)
def query_variables(code: CodeType) -> tuple[str, ...]:
    """The variables that texts in the code name for pandas, as in `query("x > @LIMIT")`."""
    texts = (each for part in nested(code) for each in part.co_consts if isinstance(each, str) and "@" in each)
    return tuple(name for text in texts for name in _AT_NAME.findall(text))


def loads_none(instruction: dis.Instruction) -> bool:
    """Whether it loads the constant None, for which Python 3.15 has another instruction."""
    return instruction.opname in ("LOAD_CONST", "LOAD_COMMON_CONSTANT") and instruction.argrepr == "None"


@lru_cache(maxsize=1024)
def global_names(code: CodeType) -> tuple[str, ...]:
    """The global variables that the code reads or sets, without the code within it."""
    return tuple({each.argval: None for each in dis.get_instructions(code) if each.opname.endswith("_GLOBAL")})


def makes_calls(code: CodeType) -> bool:
    """Whether the code calls a function."""
    return any(dis.opname[operation].startswith("CALL") for operation in code.co_code[::2])


def reads_names(code: CodeType) -> bool:
    """Whether the code may use the names of functions."""
    return mentions(code, _NAMES)


def mentions(code: CodeType, names: frozenset[str]) -> bool:
    """Whether the code, or code within it, has one of these names."""
    return any(not names.isdisjoint(part.co_names) for part in nested(code))


@lru_cache(maxsize=256)
def digest_of_source(source: bytes) -> bytes:
    """A digest of a module without comments, and without docstrings and annotations of functions, unless the code reads
    them."""
    if (tree := outline.parse(source)) is not None:
        if not any(name.encode() in source for name in _READERS):
            _strip_documentation(tree)
        with suppress(RecursionError, ValueError):
            source = ast.dump(tree).encode("utf-8", "backslashreplace")
    return blake2b(source, digest_size=16).digest()


def _strip_documentation(tree: ast.Module) -> None:
    for node in outline.statements([tree]):
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
            node.returns = None
            for each in ast.iter_child_nodes(node.args):
                if isinstance(each, ast.arg):
                    each.annotation = None
        elif not isinstance(node, ast.Module | ast.ClassDef):
            continue
        if ast.get_docstring(node, clean=False) is not None:
            node.body = node.body[1:] or [ast.Pass()]
