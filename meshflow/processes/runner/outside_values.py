"""Finds variables that a caller may have filled from outside, as in `table = pandas.read_sql(...)`."""

from functools import lru_cache
from types import CodeType

from meshflow.processes.runner.control_flow import ControlFlow
from meshflow.processes.runner.side_effects import SideEffects

_STORES = ("STORE_FAST", "STORE_DEREF")
_LOADS = ("LOAD_FAST", "LOAD_DEREF")


@lru_cache(maxsize=64)
def outside_variables(code: CodeType, offset: int, effects: SideEffects) -> set[str]:
    """Those that the code before this instruction assigns from a function that is not known to be pure, or from such
    variables."""
    flow = ControlFlow(code)
    found: set[str] = set()
    is_outside = False
    for index, step in enumerate(flow.steps[: flow.index_at(offset)]):
        names = step.argval if isinstance(step.argval, tuple) else (step.argval,)
        if step.opname.startswith(_STORES):
            is_outside &= not effects.leads_to_call(flow, index)
            found.update(names[:1] if is_outside else ())
            is_outside &= flow.steps[index + 1].opname.startswith(_STORES)  # A tuple is unpacked.
        elif step.opname.startswith("POP_"):
            is_outside = False
        elif step.opname.startswith(_LOADS):
            is_outside |= not found.isdisjoint(names)
        else:
            is_outside |= effects.may_act(flow, index)
    return found
