"""The keys of the data store that a function may use, as far as its code shows this.

The arguments of a workflow are in the data store. If one of them has changed, all functions that read it must run
again, and their behaviour cannot be predicted. So only the simple case is recognized: `store.get("size")`, with a
constant text. In case of doubt a function may use any key.
"""

import dis
import functools
import re
from collections.abc import Callable, Iterator
from types import CodeType, FunctionType, MethodType
from typing import Any, NamedTuple

_READING = "get"
_CHANGING = ("set", "push", "extend")

Keys = tuple[str, ...] | None
"""The first parts of dotted keys, followed by `=` if the value may be changed. None: any key may be used."""


def together(*found: Keys) -> Keys:
    """The store keys that several functions may use."""
    return None if None in found else tuple(dict.fromkeys(key for keys in found for key in keys or ()))


def store_keys(function: Callable[..., object], parameter: str | int) -> Keys:
    """The keys that `function` may use in the data store. `parameter` is the name or the position of its parameter for
    the data store."""
    match function:
        case FunctionType():
            return _keys_of(function.__code__, parameter)
        case MethodType():
            return store_keys(function.__func__, parameter + 1 if isinstance(parameter, int) else parameter)
        case functools.partial():
            count = len(function.args)
            return store_keys(function.func, parameter + count if isinstance(parameter, int) else parameter)
    return None


@functools.lru_cache(maxsize=1024)
def _keys_of(code: CodeType, parameter: str | int) -> Keys:
    # By the code, because a script that is submitted again creates new functions with the same code.
    names = code.co_varnames[: code.co_argcount + code.co_kwonlyargcount]
    if isinstance(parameter, int):
        if parameter >= code.co_argcount:
            return None
        parameter = names[parameter]
    if parameter not in names or parameter in code.co_cellvars:
        return None
    keys: dict[str, None] = {}
    instructions = list(_instructions(code))
    for place, instruction in enumerate(instructions):
        is_used = parameter in instruction.argval if isinstance(instruction.argval, tuple) else False
        if not is_used and (instruction.argval != parameter or not instruction.opname.startswith(_LOCALS)):
            continue
        taken, key = instructions[place + 1 : place + 3]
        is_plain = instruction.opname in _LOADS and taken.opname in ("LOAD_ATTR", "LOAD_METHOD")
        if (
            not is_plain
            or taken.argval not in (_READING, *_CHANGING)
            or key.opname != "LOAD_CONST"
            or not isinstance(key.argval, str)
        ):
            return None
        keys[key.argval.partition(".")[0] + ("" if taken.argval == _READING else "=")] = None
    return tuple(keys)


class _Instruction(NamedTuple):
    opname: str
    argval: Any


def _instructions(code: CodeType) -> Iterator[_Instruction]:
    """The instructions that do something. From Python 3.13 on, two that use local variables may be joined into one."""
    for each in dis.get_instructions(code):
        if isinstance(each.argval, tuple) and len(joined := _JOINED.findall(each.opname)) == 2:
            yield from map(_Instruction, joined, each.argval)
        elif each.opname not in ("EXTENDED_ARG", "CACHE", "NOP"):
            yield _Instruction(each.opname, each.argval)


_JOINED = re.compile("(?:LOAD|STORE)_FAST")
_LOCALS = ("LOAD_FAST", "STORE_FAST", "DELETE_FAST")
_LOADS = ("LOAD_FAST", "LOAD_FAST_BORROW", "LOAD_FAST_CHECK")
