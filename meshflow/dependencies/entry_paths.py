"""Which entries of a global a function looks up by constant keys, as in `CONFIG["model"]["path"]` or `args.weights`."""

import dis
from collections.abc import Iterator, Sequence
from functools import lru_cache
from types import CodeType
from typing import NamedTuple

from meshflow.interpreter import byte_code


class Access(NamedTuple):
    """One lookup."""

    key: str
    is_attribute: bool


@lru_cache(maxsize=1024)
def entry_paths(code: CodeType, name: str) -> tuple[tuple[Access, ...], ...]:
    """The successive lookups for each use of a global. An empty path stands for the whole value."""
    paths = []
    for each in byte_code.nested(code):
        instructions = [*dis.get_instructions(each)] if name in each.co_names else []
        for place, instruction in enumerate(instructions):
            if instruction.opcode in dis.hasname and instruction.argval == name:
                paths.append(tuple(_lookups(instructions, place + 1)) if instruction.opname == "LOAD_GLOBAL" else ())
    return tuple(paths)


def _lookups(instructions: Sequence[dis.Instruction], place: int) -> Iterator[Access]:
    while place + 1 < len(instructions):
        first = instructions[place]
        second = instructions[place + 1]
        is_subscript = second.opname == "BINARY_SUBSCR" or (second.opname, second.argrepr) == ("BINARY_OP", "[]")
        if first.opname == "LOAD_ATTR":
            yield Access(first.argval, is_attribute=True)
            place += 1
        elif first.opname == "LOAD_CONST" and type(first.argval) is str and is_subscript:
            yield Access(first.argval, is_attribute=False)
            place += 2
        else:
            return
