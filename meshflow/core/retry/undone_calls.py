"""Keeps a retry from building on calls that their caller has undone.

Invariants:
1. A caller that has cleaned up or held an instrument, and has not completed, starts afresh: no call below it is kept.
   So does one whose failed call may have undone earlier calls (`core/run/caught_failures.py`), but it keeps the
   finished rounds of a loop, as it would without calls before the loop.
2. If it has completed, its calls are kept, but those before its last clean-up cannot run again alone, and no new task
   can run in or below them. If it has held an instrument, it repeats all its calls whenever it runs again.
"""

from collections.abc import Collection, Iterable, Iterator
from typing import NamedTuple

from meshflow.protocol.earlier_calls import EarlierCall, EarlierTask
from meshflow.protocol.structs import replace

CLEANED_UP = "its caller has cleaned up"
CLEANED_UP_BY_CALLEE = "a later call has failed and cleaned up"
RELEASED = "another run may have used its caller's instrument"


class MadeCall(NamedTuple):
    """A call in the log."""

    site: str
    may_undo: bool
    paths: list[str]
    """Those of its tasks."""


class UndoneCalls:
    """Changes the `tasks` and `calls` of a `CallArchive` that has read its log."""

    def __init__(self, tasks: dict[str, EarlierTask], calls: dict[str, dict[str, EarlierCall]]) -> None:
        self.voided: dict[str, str] = {}
        """The paths of the tasks that have lost their results, each with the reason."""
        self.kept_loops: dict[str, tuple[str, str]] = {}
        """By the path of a caller, the names of its first call, which repeats, and of the rounds that do not."""
        self._tasks = tasks
        self._calls = calls
        self._children: dict[str, list[str]] = {}
        for task in tasks.values():
            self._children.setdefault(task.caller, []).append(task.path)

    def has_undone(self, caller: str) -> bool:
        """Whether the task with this path has cleaned up."""
        return any(call.may_undo or call.lacks_setup for call in self._calls.get(caller, {}).values())

    def start_afresh(self, caller: str, reason: str = CLEANED_UP) -> None:
        """Invariant 1."""
        self.void(self._children.get(caller, ()), reason)
        self._forget_calls(caller)

    def repeat_setup(self, caller: str, made: list[MadeCall], rounds: Collection[str]) -> None:
        """Invariant 1, after the clean-up of a failed call. `rounds` are the sites of its loop, if any."""
        if not rounds:
            self.start_afresh(caller, CLEANED_UP_BY_CALLEE)
            return
        setup = [call for call in made if call.site not in rounds]
        self.void([path for call in setup for path in call.paths if path in self._tasks], CLEANED_UP_BY_CALLEE)
        self._forget_calls(caller, kept=rounds)
        calls = self._calls[caller]
        names = [calls[call.site].name for call in setup if not self._tasks.keys().isdisjoint(call.paths)]
        if names:
            self.kept_loops[caller] = names[0], calls[next(iter(rounds))].name

    def repeat(self, path: str) -> None:
        """The user wants a task to run again. If it has cleaned up, so must its calls. What runs again needs the
        set-up of the callers above it."""
        if path in self._calls and not self.has_undone(path):
            return
        below = dict.fromkeys(self._with_descendants([path]))
        enclosing = [self._tasks[each].undone_by for each in below if each in self._tasks]
        outermost = next((caller for caller in enclosing if caller and caller not in below), path)
        if self.has_undone(outermost):
            self.start_afresh(outermost)

    def void(self, paths: Iterable[str], reason: str = CLEANED_UP) -> None:
        """These tasks and all below them must run again."""
        for path in self._with_descendants(paths):
            if self._tasks[path].end is not None:
                self.voided[path] = reason
            self._tasks[path] = replace(self._tasks[path], end=None, undone_by="")
            self._forget_calls(path)

    def _forget_calls(self, caller: str, kept: Collection[str] = ()) -> None:
        self.kept_loops.pop(caller, None)
        calls = self._calls.get(caller, {})
        for site in [site for site in calls if site not in kept]:
            calls[site] = replace(
                calls[site], has_ended=False, wait=None, may_undo=False, is_overtaken=False, lacks_setup=False
            )

    def protect(self, caller: str, made: list[MadeCall]) -> None:
        """Invariant 2. A single call needs no earlier one, and no later one depends on it."""
        last = max((index for index, call in enumerate(made) if call.may_undo), default=0)
        enclosed = [call for call in made[:last] if not call.may_undo]
        if len(enclosed) == 1 and enclosed[0] is made[0]:
            return
        calls = self._calls[caller]
        for call in enclosed:
            calls[call.site] = replace(calls[call.site], lacks_setup=True)
        paths = [path for call in enclosed for path in call.paths if path in self._tasks]
        for path in self._with_descendants(paths):
            if path not in self._calls:
                self._tasks[path] = replace(self._tasks[path], undone_by=caller)

    def release(self, caller: str) -> None:
        """Invariant 2, for a holder. The ends stay, so that the run can name the calls that it repeats."""
        for path in [caller, *self._with_descendants(self._children.get(caller, ()))]:
            self._forget_calls(path)
            if path != caller:
                self._tasks[path] = replace(self._tasks[path], code="", undone_by="")

    def _with_descendants(self, paths: Iterable[str]) -> Iterator[str]:
        worklist = [*paths]
        for path in worklist:
            yield path
            worklist += self._children.get(path, ())
