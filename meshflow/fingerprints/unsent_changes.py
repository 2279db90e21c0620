"""Finds the changes that a caller has made in its process, and that the tasks which it calls do not get.

A called task opens its own connections and fills its own caches, with code that it shares with the caller. So a changed
variable counts if it is a plain setting, or if code that only the caller runs may have written to it.
"""

import time
from collections.abc import Callable, Collection, Iterator
from dataclasses import dataclass
from types import FunctionType

from meshflow.fingerprints.module_state import SubmittedDescriber, SubmittedVariable
from meshflow.interpreter import byte_code
from meshflow.interpreter.writes import Writes, writes_of
from meshflow.sources.state import settings

_PAUSE_PER_COMPARISON = 20
"""A variable is compared again after this many times the duration of its last comparison."""
_PROCESS_STATE = {"chdir": "the current folder", "load_dotenv": "os.environ", "putenv": "os.environ"}
"""What the functions with these names change."""


@dataclass
class _Suspect:
    """A variable to which the caller's own code may write."""

    variable: SubmittedVariable
    is_assigned: bool
    """False: the code only calls a method of it, or passes it on, which may merely open a connection."""

    def is_changed(self) -> bool:
        try:
            if self.is_assigned:
                return self.variable.is_changed() or self.variable.is_opaque()
            return self.variable.is_changed() and not self.variable.has_resource()
        except Exception:  # A user's __reduce__ may raise anything.
            return self.is_assigned


class UnsentChanges:
    """For one attempt at a caller, which may run `own_functions`. `report` gets the name of each change."""

    def __init__(self, own_functions: Callable[[], Collection[FunctionType]], report: Callable[[str], None]) -> None:
        self._own_functions = own_functions
        self._report = report
        self._writes: dict[tuple[int, ...], Writes] = {}
        """Those of the code that only the caller runs, by the ids of the called code."""
        self._reported: set[str] = set()
        self._due_at: dict[str, float] = {}
        self._postponed: dict[str, _Suspect] = {}

    def check_call(self, describer: SubmittedDescriber) -> None:
        """The caller makes a call, which `describer` has described."""
        called = describer.functions()
        key = tuple([id(function.__code__) for function in called])
        if key not in self._writes:
            self._writes[key] = self._read_own_code(called, describer.cached_functions())
        for name in settings.changed_by_task(skipped=self._reported):
            self._add(name)
        for variable in describer.variables:
            if variable.name in self._reported:
                continue
            if variable.is_changed_setting():
                self._add(variable.name)
            elif suspect := _suspect(variable, self._writes[key], called):
                self._compare_when_due(suspect)

    def finish(self) -> None:
        """The caller has ended."""
        for name, suspect in [*self._postponed.items()]:
            if suspect.is_changed():
                self._add(name)

    def _read_own_code(self, called: list[FunctionType], cached: dict[str, str]) -> Writes:
        """Reports the changes that cannot be compared with the submission."""
        shared = {function.__code__ for function in _running(called)}
        own = [function.__code__ for function in _running(self._own_functions()) if function.__code__ not in shared]
        codes = [part for code in own for part in byte_code.nested(code)]
        writes = writes_of(codes)
        changes = {_PROCESS_STATE[name] for code in codes for name in code.co_names if name in _PROCESS_STATE}
        changes |= {f"{cached[name]}()" for name in writes.targets if name in cached}
        if "environ" in writes.targets:
            changes.add("os.environ")
        for name in sorted(changes):
            self._add(name)
        return writes

    def _compare_when_due(self, suspect: _Suspect) -> None:
        name = suspect.variable.name
        started_at = time.monotonic()
        if started_at < self._due_at.get(name, 0.0):
            self._postponed[name] = suspect
            return
        self._postponed.pop(name, None)
        if suspect.is_changed():
            self._add(name)
        self._due_at[name] = started_at + (time.monotonic() - started_at) * _PAUSE_PER_COMPARISON

    def _add(self, name: str) -> None:
        self._reported.add(name)
        self._report(name)


def _running(functions: Collection[FunctionType]) -> Iterator[FunctionType]:
    """Without the methods that none of them mentions, which are only among them with their class."""
    names = {name for function in functions for code in byte_code.nested(function.__code__) for name in code.co_names}
    for function in functions:
        owner, _, name = function.__code__.co_qualname.rpartition(".")
        is_method = bool(owner) and not owner.endswith("<locals>")
        if not is_method or name in names or name.startswith("__"):
            yield function


def _suspect(variable: SubmittedVariable, writes: Writes, called: list[FunctionType]) -> _Suspect | None:
    """Code reaches a variable by its name, or through a function such as `get_config`, which may also store its
    arguments there."""
    names = variable.local_names(called)
    if not names.isdisjoint(writes.globals) or not names.isdisjoint(writes.targets):
        return _Suspect(variable, is_assigned=True)
    is_used = not names.isdisjoint(writes.receivers) or not names.isdisjoint(writes.arguments)
    setters = [each.__code__ for each in called if each.__name__ in writes.callees and each.__name__ in names]
    may_get_argument = not names.isdisjoint(writes_of(setters).globals)
    if is_used or may_get_argument or not variable.field_names().isdisjoint(writes.targets):
        return _Suspect(variable, is_assigned=False)
    return None
