"""Tells from the byte code which instructions of a task have side effects in its own process."""

import dis
from collections.abc import Callable, Iterable, Sequence
from types import CodeType

from meshflow.processes.runner import known_functions
from meshflow.processes.runner.control_flow import ControlFlow
from meshflow.processes.runner.elapsed_time import LOGGERS

_CONTAINER_METHODS = ("append", "extend", "add", "update", "setdefault", "sort", "pop")
_STREAMS = frozenset(("stdout", "stderr"))
PASSIVE = _STREAMS.union(LOGGERS, ("warn", "print_exc", "add_note", "sleep"))
_HARMLESS = PASSIVE.union(_CONTAINER_METHODS, ("result", "wait", "cancel", "seed", "writerow"))
"""Outside of handlers, statements with these names only log, wait, or collect values."""

_OPENERS = frozenset(("open", "connect", "cursor", "tqdm", "File", "Dataset"))
_RELEASES = frozenset(("close", "flush", "commit", "rollback"))
"""A function that has got an object from an opener only undoes its own start with these methods."""

ATTRIBUTES = ("LOAD_ATTR", "LOAD_METHOD")
_NAMES = ("LOAD_GLOBAL", *ATTRIBUTES)

Test = Callable[[ControlFlow, int], bool]


class SideEffects:
    """`codes` are the functions that the task may run in its own process. Calls of the `callees` do not count, because
    the owner knows of them."""

    def __init__(self, codes: Sequence[CodeType], callees: Iterable[str]) -> None:
        self._codes = codes
        self._callees = frozenset(callees)
        self._own = {each.co_name for each in codes}
        self._calling = {each.co_name for each in codes if self._loads_callee(dis.get_instructions(each))}
        """The names of the user's functions that refer to callees, or to such functions."""
        while new := {each.co_name for each in codes if self._calling & {*each.co_names}} - self._calling:
            self._calling |= new
        self._acting: set[str] = set()
        self._possibly_acting: set[str] = set()
        self._collect(self._acting, self.is_action)
        self._collect(self._possibly_acting, self.may_act)

    def _collect(self, names: set[str], test: Test) -> None:
        """Add the user's functions with such an instruction. The test may depend on the names so far."""
        while new := {each.co_name for each in self._codes if each.co_name not in names and _has(each, test)}:
            names |= new

    def may_any_act(self, functions: Iterable[str]) -> bool:
        """Whether `may_act` holds in one of the user's functions with these names."""
        return not self._possibly_acting.isdisjoint(functions)

    def leads_to_call(self, flow: ControlFlow, index: int) -> bool:
        """Whether the instruction may call one of the callees, perhaps through a function among its arguments."""
        name = flow.called_name(index)
        if name is not None and name[-1] in self._own - self._calling - self._callees:
            return False
        return self._loads_callee(flow.statement(index)) or not self._calling.isdisjoint(names_in(flow, index))

    def _loads_callee(self, steps: Iterable[dis.Instruction]) -> bool:
        """An attribute may have the name of a task, as in `os.close`."""
        return any(step.opname == "LOAD_GLOBAL" and step.argval in self._callees for step in steps)

    def is_action(self, flow: ControlFlow, index: int) -> bool:
        """Whether the instruction exists for its side effects, or calls a function of the user that has some."""
        opname = flow.steps[index].opname
        is_call = opname.startswith("CALL")
        if not is_call and opname != "STORE_ATTR":
            return False
        if self.leads_to_call(flow, index) or releases_own_file(flow, index):
            return False
        names = names_in(flow, index)
        is_statement = not is_call or flow.is_discarded(index)
        if (is_statement and _HARMLESS.isdisjoint(names)) or not self._acting.isdisjoint(names):
            return True
        name = flow.called_name(index)
        if name is None or not _STREAMS.isdisjoint(name) or not known_functions.is_command(name):
            return False
        return len(name) > 1 or name[0] not in self._own

    def may_act(self, flow: ControlFlow, index: int) -> bool:
        """Whether it is an action, or uses the result of a function that is not known to be pure."""
        value = flow.steps[index].argval
        if isinstance(value, CodeType):
            return value.co_name.startswith("<") and _has(value, self.may_act)  # A comprehension or a lambda.
        name = flow.called_name(index)
        if name is None:
            return flow.steps[index].opname == "STORE_ATTR" and self.is_action(flow, index)
        if self.is_action(flow, index):
            return True
        if not (self._callees.isdisjoint(name) and _STREAMS.isdisjoint(name)) or releases_own_file(flow, index):
            return False
        if name[-1] in self._own:
            return name[-1] in self._possibly_acting
        is_harmless = flow.is_discarded(index) and name[-1] in _HARMLESS
        return not (is_harmless or known_functions.is_pure(name))


def _has(code: CodeType, test: Test) -> bool:
    flow = ControlFlow(code)
    return any(test(flow, index) for index in range(len(flow.steps)))


def releases_own_file(flow: ControlFlow, index: int) -> bool:
    """As in `file.close()` after `file = open(...)`."""
    names = names_in(flow, index)
    if len(names) != 1 or names[0] not in _RELEASES:
        return False
    variables = [step.argval for step in flow.statement(index) if step.opname.startswith("LOAD_FAST")]
    stores = [at for at, step in enumerate(flow.steps) if step.opname == "STORE_FAST" and step.argval in variables]
    return any(not _OPENERS.isdisjoint(names_in(flow, at)) for at in stores)


def names_in(flow: ControlFlow, index: int) -> list[str]:
    """In the statement of this instruction. With `file=`, `print` may write to a device."""
    names = [step.argval for step in flow.statement(index) if step.opname in _NAMES]
    return [name for name in names if name != "print"] if flow.has_keyword(index, "file") else names
