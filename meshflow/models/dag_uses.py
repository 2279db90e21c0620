"""Tells from the code of a task whether its call of a workflow function is meant as a `Dag` or as a handle.

Both meanings are public: `survey(2).tasks` inspects the workflow, and `survey(2).result()` runs it. Apart from `name`,
the two classes share no attribute.
"""

import dis
from collections.abc import Iterable, Sequence
from enum import Enum, auto
from functools import lru_cache
from itertools import pairwise
from types import CodeType

from meshflow.interpreter import byte_code
from meshflow.models.dag import Dag

DAG_ATTRIBUTES = frozenset(name for name in dir(Dag("example")) if not name.startswith("_")) - {"name"}

_ATTRIBUTE_OPERATIONS = ("LOAD_ATTR", "LOAD_METHOD", "STORE_ATTR")
_WAITING_NAMES = frozenset({"result", "cancel", "wait", "sleep"})
_TEXT_FUNCTIONS = ("print", "str", "format")
_CONVERSION_BITS = 0b11
"""In the argument of FORMAT_VALUE: `!r`, `!s` or `!a`."""


class Use(Enum):
    """What a function does with the value of a call."""

    DAG = auto()
    HANDLE = auto()
    DOUBTFUL_DAG = auto()
    """It only reads `name` or prints the value, or it returns the inspected value. Its author may expect a start."""
    UNKNOWN = auto()
    """It passes the value on, or uses it in both ways."""


@lru_cache(maxsize=256)
def use_of_call(code: CodeType, offset: int) -> Use:
    """The use of the call at this offset, directly or through a local variable that is assigned once."""
    instructions = [each for each in dis.get_instructions(code) if each.opcode != dis.EXTENDED_ARG]
    following = next(each for each in instructions if each.offset > offset)

    def use_by(consumer: dis.Instruction) -> Use:
        return Use.DOUBTFUL_DAG if _makes_text(consumer, instructions) else _use_by(consumer)

    variable = _assigned_variable(following)
    if variable is None:
        return use_by(following)
    is_parameter = variable in code.co_varnames[: code.co_argcount + code.co_kwonlyargcount]
    if is_parameter or sum(_assigned_variable(each) == variable for each in instructions) > 1:
        return Use.UNKNOWN

    uses = set()
    is_returned = False
    for instruction, consumer in pairwise(instructions):
        loaded = _loaded_variables(instruction)
        if variable in loaded:
            uses.add(use_by(consumer) if loaded[-1] == variable else Use.UNKNOWN)
            is_returned |= consumer.opname == "RETURN_VALUE"
    decisive = uses & {Use.DAG, Use.HANDLE} or uses
    if is_returned and decisive == {Use.DAG}:
        return Use.DOUBTFUL_DAG
    return decisive.pop() if len(decisive) == 1 else Use.UNKNOWN


def may_inspect(codes: Iterable[CodeType]) -> bool:
    """Whether these functions of a task treat any value like a `Dag`. Many objects have a `name`, so reading one only
    counts if the task never waits: a later start then cannot block it."""
    uses = frozenset[Use]().union(*map(_uses_of_any_value, codes))
    return Use.DAG in uses or (Use.DOUBTFUL_DAG in uses and Use.HANDLE not in uses)


@lru_cache(maxsize=1024)
def _uses_of_any_value(code: CodeType) -> frozenset[Use]:
    uses: set[Use] = set()
    for part in byte_code.nested(code):
        uses.update(_use_by(each) for each in dis.get_instructions(part) if each.opname != "POP_TOP")
        if "start_dag" in part.co_names:
            uses.add(Use.DAG)
        if not _WAITING_NAMES.isdisjoint(part.co_names):
            uses.add(Use.HANDLE)
        if "getattr" in part.co_names or "attrgetter" in part.co_names:
            uses.update(_use_of_attribute(each) for each in part.co_consts if isinstance(each, str))
    return frozenset(uses)


def _makes_text(instruction: dis.Instruction, instructions: Sequence[dis.Instruction]) -> bool:
    """Whether an instruction formats or prints the value on top of the stack, which a handle refuses."""
    if instruction.opname in ("FORMAT_VALUE", "FORMAT_SIMPLE"):
        return not (instruction.arg or 0) & _CONVERSION_BITS
    if instruction.opname not in ("PRECALL", "CALL"):
        return False
    # A call begins at the same place in the source as the name of its function.
    start = _start_of(instruction)
    loads = [each for each in instructions if each.offset < instruction.offset and _start_of(each) == start]
    names = [each.argval for each in loads if each.opname.startswith("LOAD_")]
    return len(names) == 1 and names[0] in _TEXT_FUNCTIONS


def _start_of(instruction: dis.Instruction) -> tuple[int | None, int | None]:
    positions = instruction.positions or dis.Positions()
    return positions.lineno, positions.col_offset


def _use_by(instruction: dis.Instruction) -> Use:
    """What an instruction does with the value on top of the stack."""
    if instruction.opname in ("POP_TOP", "GET_AWAITABLE"):
        return Use.HANDLE
    if instruction.opname != "LOAD_CONST" and instruction.argval == Dag.__name__:  # isinstance(value, Dag)
        return Use.DAG
    return _use_of_attribute(instruction.argval) if instruction.opname in _ATTRIBUTE_OPERATIONS else Use.UNKNOWN


def _use_of_attribute(name: str) -> Use:
    if name in DAG_ATTRIBUTES:
        return Use.DAG
    if name in ("result", "cancel"):
        return Use.HANDLE
    return Use.DOUBTFUL_DAG if name == "name" else Use.UNKNOWN


def _assigned_variable(instruction: dis.Instruction) -> str | None:
    return _variables(instruction)[0] if instruction.opname.startswith("STORE_FAST") else None


def _loaded_variables(instruction: dis.Instruction) -> tuple[str, ...]:
    count = instruction.opname.count("LOAD_FAST")
    return _variables(instruction)[-count:] if count else ()


def _variables(instruction: dis.Instruction) -> tuple[str, ...]:
    """From Python 3.13 on, one instruction may store or load two variables."""
    names = instruction.argval
    return names if isinstance(names, tuple) else (names,)
