"""Tells from the code of a task whether its call of a workflow function is meant as a `Dag` or as a handle.

Both meanings are public: `survey(2).tasks` inspects the workflow, and `survey(2).result()` runs it. Apart from `name`,
the two classes share no attribute.
"""

import dis
from enum import Enum, auto
from functools import lru_cache
from itertools import pairwise
from types import CodeType

from meshflow.interpreter import byte_code
from meshflow.models.dag import Dag

DAG_ATTRIBUTES = frozenset(name for name in dir(Dag("example")) if not name.startswith("_")) - {"name"}

_ATTRIBUTE_OPERATIONS = ("LOAD_ATTR", "LOAD_METHOD", "STORE_ATTR")


class Use(Enum):
    """What a function does with the value of a call."""

    DAG = auto()
    HANDLE = auto()
    DOUBTFUL_DAG = auto()
    """It only reads `name`, or it returns the inspected value. Its author may expect a start."""
    UNKNOWN = auto()
    """It passes the value on, or uses it in both ways."""


@lru_cache(maxsize=256)
def use_of_call(code: CodeType, offset: int) -> Use:
    """The use of the call at this offset, directly or through a local variable that is assigned once."""
    instructions = [each for each in dis.get_instructions(code) if each.opcode != dis.EXTENDED_ARG]
    following = next(each for each in instructions if each.offset > offset)
    variable = _assigned_variable(following)
    if variable is None:
        return _use_by(following)
    is_parameter = variable in code.co_varnames[: code.co_argcount + code.co_kwonlyargcount]
    if is_parameter or sum(_assigned_variable(each) == variable for each in instructions) > 1:
        return Use.UNKNOWN

    uses = set()
    is_returned = False
    for instruction, consumer in pairwise(instructions):
        loaded = _loaded_variables(instruction)
        if variable in loaded:
            uses.add(_use_by(consumer) if loaded[-1] == variable else Use.UNKNOWN)
            is_returned |= consumer.opname == "RETURN_VALUE"
    decisive = uses & {Use.DAG, Use.HANDLE} or uses
    if is_returned and decisive == {Use.DAG}:
        return Use.DOUBTFUL_DAG
    return decisive.pop() if len(decisive) == 1 else Use.UNKNOWN


@lru_cache(maxsize=1024)
def may_inspect(code: CodeType) -> bool:
    """Whether this code treats any value like a `Dag`."""
    for part in byte_code.nested(code):
        if "start_dag" in part.co_names or any(_use_by(each) is Use.DAG for each in dis.get_instructions(part)):
            return True
        if "getattr" in part.co_names and not DAG_ATTRIBUTES.isdisjoint(map(str, part.co_consts)):
            return True
    return False


def _use_by(instruction: dis.Instruction) -> Use:
    """What an instruction does with the value on top of the stack."""
    if instruction.opname in ("POP_TOP", "GET_AWAITABLE"):
        return Use.HANDLE
    if instruction.opname != "LOAD_CONST" and instruction.argval == Dag.__name__:  # isinstance(value, Dag)
        return Use.DAG
    if instruction.opname not in _ATTRIBUTE_OPERATIONS:
        return Use.UNKNOWN
    if instruction.argval in DAG_ATTRIBUTES:
        return Use.DAG
    if instruction.argval in ("result", "cancel"):
        return Use.HANDLE
    return Use.DOUBTFUL_DAG if instruction.argval == "name" else Use.UNKNOWN


def _assigned_variable(instruction: dis.Instruction) -> str | None:
    return _variables(instruction)[0] if instruction.opname.startswith("STORE_FAST") else None


def _loaded_variables(instruction: dis.Instruction) -> tuple[str, ...]:
    count = instruction.opname.count("LOAD_FAST")
    return _variables(instruction)[-count:] if count else ()


def _variables(instruction: dis.Instruction) -> tuple[str, ...]:
    """From Python 3.13 on, one instruction may store or load two variables."""
    names = instruction.argval
    return names if isinstance(names, tuple) else (names,)
