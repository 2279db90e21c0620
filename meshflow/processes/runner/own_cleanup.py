"""Finds clean-up that a task may have done in its own code, as in `finally: shutter.close()`.

Only a call tells the owner that earlier calls may be undone. So a retry or restart keeps them here, and the run must
warn. So it must of a set-up in that code, which repeats although a retry keeps the clean-up call.
"""

import dis
from collections.abc import Iterable, Iterator, Sequence
from functools import cache, lru_cache
from inspect import CO_ASYNC_GENERATOR, CO_COROUTINE, CO_GENERATOR
from itertools import chain, dropwhile, pairwise
from types import CodeType, FunctionType

from meshflow.interpreter import byte_code
from meshflow.interpreter.loaded_modules import is_installed
from meshflow.processes.runner.call_roles import Block, Checkpoint, Position
from meshflow.processes.runner.control_flow import ControlFlow
from meshflow.processes.runner.elapsed_time import line_of, place_in
from meshflow.processes.runner.outside_values import outside_variables
from meshflow.processes.runner.side_effects import ATTRIBUTES, PASSIVE, SideEffects, names_in, releases_own_file
from meshflow.tasks.callees import functions_in, names_of_callees

_CLOSERS = frozenset(("ExitStack", "AsyncExitStack", "closing", "aclosing"))
"""Other context managers of libraries only undo their own start."""
_ENTRIES = frozenset(("__enter__", "__aenter__"))
_EXITS = frozenset(("__exit__", "__aexit__"))

_FOLDER_MAKERS = frozenset(("mkdir", "makedirs"))
"""A repeated one fails or changes nothing."""

_Found = tuple[CodeType, dis.Instruction]


class OwnCleanups:
    """`own_code` has the functions that the task may run in its own process. Statements that lead to one of the
    `callees` do not count, because the owner knows of their calls."""

    def __init__(self, own_code: Sequence[CodeType], callees: Iterable[str]) -> None:
        self._codes = [code for own in own_code for code in byte_code.nested(own)]
        self._effects = SideEffects(self._codes, callees)
        self._place_in_block = cache(self._find_in_block)
        self._place_before = cache(self._find_before)
        self._has_acting_exit = self._effects.may_any_act(_EXITS) or any(map(self._acts_after_yield, self._codes))

    def place(self, error: BaseException, checkpoint: Checkpoint, *, has_entered_by_call: bool) -> str:
        """That of a clean-up before or after this error; empty: there is none. `has_entered_by_call`: a context
        manager has made a call at the start of its block."""
        in_handlers = self._in_handlers(error, counts_any_with=has_entered_by_call or self._has_acting_exit)
        after_caught_errors = self._after_caught_errors(error, checkpoint)
        before_error = self._before_error(error, checkpoint)
        return _first_place(chain(in_handlers, before_error, after_caught_errors, self._in_coroutines(error)))

    def place_on_any_failure(self) -> str:
        """The same for a task that has failed or was cancelled in another process."""
        return _first_place(chain.from_iterable(map(self._on_any_failure, self._codes)))

    def _on_any_failure(self, code: CodeType) -> Iterator[_Found]:
        flow = ControlFlow(code)
        counts_with = self._has_acting_exit or not _CLOSERS.isdisjoint(code.co_names)
        is_unfinished = code is self._codes[0] and flow.always_raises(0, is_uncaught=False)
        prepared = _before_checks(flow)
        for index, step in enumerate(flow.steps):
            is_exit = counts_with and step.opname == "WITH_EXCEPT_START"
            is_reaction = self._effects.is_action(flow, index) and (index in prepared or _follows_failure(flow, index))
            if is_exit or self._cleans_up(flow, index) or (is_reaction and not is_unfinished):
                yield code, step

    def place_in_blocks(self, blocks: Iterable[Block]) -> str:
        """The same for the ends of these blocks."""
        return next(filter(None, map(self._place_in_block, blocks)), "")

    def is_from_outside(self, variable: str, position: Position) -> bool:
        """See `outside_variables`."""
        return variable in outside_variables(position.code, position.offset, self._effects)

    def place_of_setup(self, cleanup: Checkpoint) -> str:
        """That of a side effect on the way to this clean-up call; empty: there is none."""
        return next(filter(None, map(self._place_before, reversed(cleanup.stack))), "")

    def _find_before(self, position: Position) -> str:
        if not _is_own(position):
            return ""
        flow = ControlFlow(position.code)
        found = [*self._setups(position.code, flow, flow.index_at(position.offset))]
        for code in self._codes if position.code.co_name in _EXITS else ():
            if code.co_name in _ENTRIES:
                entry = ControlFlow(code)
                found += self._setups(code, entry, len(entry.steps))
        return _first_place(found)

    def _setups(self, code: CodeType, flow: ControlFlow, end: int) -> Iterator[_Found]:
        indices = (index for index in range(end) if _FOLDER_MAKERS.isdisjoint(names_in(flow, index)))
        return self._possible_actions(code, flow, indices)

    def _find_in_block(self, block: Block) -> str:
        flow = ControlFlow(block.code)
        clause = [*flow.reachable(block.handler, follows_exceptions=False)]
        exits = [flow.steps[index] for index in clause if flow.steps[index].opname == "WITH_EXCEPT_START"]
        if exits:
            steps = exits if self._has_acting_exit else []
        else:
            steps = [step for _, step in self._possible_actions(block.code, flow, clause)]
        return place_in(block.code, line_of(steps[0])) if steps else ""

    def _in_handlers(self, error: BaseException, *, counts_any_with: bool) -> Iterator[_Found]:
        """In the handlers that the error has passed, as far as they have run."""
        errors = _with_earlier_errors(error)
        interruptions = [each for one in errors if not isinstance(one, Exception) for each in _passed(one)]
        for code, offset in chain.from_iterable(map(_passed, errors)):
            flow = ControlFlow(code)
            ends = {flow.steps[flow.index_at(each.offset)].offset for each in interruptions if each.code is code}
            counts_with = counts_any_with or not _CLOSERS.isdisjoint(code.co_names)
            for handler in flow.with_handlers(flow.index_at(offset))[1:]:
                if Position(code, offset) in interruptions and flow.catches_only(handler, "Exception"):
                    continue
                for index in flow.reachable(handler, follows_exceptions=False):
                    if any(step.offset in ends for step in flow.statement(index)):
                        break
                    is_exit = flow.steps[index].opname == "WITH_EXCEPT_START"
                    if (is_exit and counts_with) or self._cleans_up(flow, index):
                        yield code, flow.steps[index]

    def _in_coroutines(self, error: BaseException) -> Iterator[_Found]:
        """Asyncio cancels the other tasks of a failed one, and no traceback shows their handlers."""
        passed = {each.code for one in _with_earlier_errors(error) for each in _passed(one)}
        if isinstance(error, Exception) and any(code.co_flags & CO_COROUTINE for code in passed):
            for code in self._codes:
                if code.co_flags & CO_COROUTINE and code not in passed:
                    flow = ControlFlow(code)
                    yield from ((code, step) for at, step in enumerate(flow.steps) if self._cleans_up(flow, at))

    def _cleans_up(self, flow: ControlFlow, index: int) -> bool:
        if not flow.steps[index].opname.startswith(("CALL", "STORE_ATTR", "STORE_SUBSCR")):
            return False
        statement = flow.statement(index)
        names = names_in(flow, index)
        if self._effects.leads_to_call(flow, index) or releases_own_file(flow, index):
            return False
        is_passive = not PASSIVE.isdisjoint(names) or statement[-1].opname == "RAISE_VARARGS"
        if is_passive and not any(code.co_name in names for code in self._codes):
            return False
        return bool(flow.running_handlers(index)) and flow.always_raises(index, is_uncaught=False)

    def _before_error(self, error: BaseException, checkpoint: Checkpoint) -> Iterator[_Found]:
        """A retry may take another path if the task has decided to fail, or has gone on after a failed call."""
        passed = _passed_in_task(error)
        is_decided = isinstance(error, SystemExit) or any(map(_is_raise, passed))
        if not isinstance(error, Exception | SystemExit) or not (is_decided or checkpoint.failed):
            return
        ends = dict(reversed(passed))  # An error that is raised again has the later place first.
        can_return = not checkpoint.is_raised
        for code, offset in filter(_is_own, checkpoint.stack):
            flow = ControlFlow(code)
            index = flow.index_at(offset)
            handler = flow.handler_of(index) if checkpoint.is_raised else None
            starts = [index + 1] if can_return else []
            if handler is not None:
                starts.append(handler)
                can_return = True
            goals = [flow.index_at(ends.pop(code))] if code in ends else flow.returns()
            yield from self._actions(code, flow, flow.between(starts, goals, avoiding=index))
        for code, end in ends.items() if is_decided else ():
            flow = ControlFlow(code)
            yield from self._actions(code, flow, flow.between([0], [flow.index_at(end)]))

    def _after_caught_errors(self, error: BaseException, checkpoint: Checkpoint) -> Iterator[_Found]:
        """In `except` clauses from which the task may have come to the error without another call."""
        last_calls = dict(checkpoint.stack)
        for code, offset in _passed_in_task(error) if isinstance(error, Exception) else ():
            flow = ControlFlow(code)
            last_call = flow.index_at(last_calls[code]) if code in last_calls else None
            for index, step in enumerate(flow.steps):
                if not (self._effects.is_action(flow, index) and flow.running_handlers(index)):
                    continue
                if flow.between([index], [flow.index_at(offset)], avoiding=last_call):
                    yield code, step

    def _acts_after_yield(self, code: CodeType) -> bool:
        """As a function with `@contextmanager` does."""
        if not code.co_flags & (CO_GENERATOR | CO_ASYNC_GENERATOR):
            return False
        flow = ControlFlow(code)
        yields = [index for index, step in enumerate(flow.steps) if step.opname == "YIELD_VALUE"]
        handlers = {handler for index in yields for handler in flow.blocks(index)}
        clauses = (flow.reachable(each, follows_exceptions=False) for each in handlers)
        return any(self._possible_actions(code, flow, chain.from_iterable(clauses)))

    def _actions(self, code: CodeType, flow: ControlFlow, indices: Iterable[int]) -> Iterator[_Found]:
        """Between the decision to fail and the `raise`, any unknown function may clean up."""
        for index in indices:
            if self._effects.is_action(flow, index) or self._prepares_raise(flow, index):
                yield code, flow.steps[index]

    def _prepares_raise(self, flow: ControlFlow, index: int) -> bool:
        if flow.statement(index)[-1].opname == "RAISE_VARARGS" or not self._effects.may_act(flow, index):
            return False
        return flow.always_raises(index, is_uncaught=False) and not flow.always_raises(0, is_uncaught=False)

    def _possible_actions(self, code: CodeType, flow: ControlFlow, indices: Iterable[int]) -> Iterator[_Found]:
        return ((code, flow.steps[index]) for index in indices if self._effects.may_act(flow, index))


@lru_cache(maxsize=16)
def _shared_analysis(own_code: tuple[CodeType, ...], callees: frozenset[str]) -> OwnCleanups:
    """The rows of a map share the analysis."""
    return OwnCleanups(own_code, callees)


def setups_before(cleanups: Iterable[Checkpoint], functions: Sequence[FunctionType]) -> list[str]:
    """See `OwnCleanups.place_of_setup`. The task may run these functions in its own process."""
    places = map(analysis_of(functions).place_of_setup, cleanups)
    return [*dict.fromkeys(filter(None, places))]


def cleanup_in_callee(function: object) -> str:
    """Where the task with this function may clean up without a call if it does not complete; empty: nowhere."""
    return analysis_of([*functions_in([function])]).place_on_any_failure()


def analysis_of(functions: Sequence[FunctionType]) -> OwnCleanups:
    """For a task that may run these functions in its own process."""
    functions = [each for each in functions if each.__name__ != "__repr__"]  # That of a dataclass has a `finally`.
    callees = frozenset(name for each in functions for name in names_of_callees(each))
    return _shared_analysis(tuple(each.__code__ for each in functions), callees)


def _first_place(found: Iterable[_Found]) -> str:
    return next((place_in(code, line_of(step)) for code, step in found), "")


def _follows_failure(flow: ControlFlow, index: int) -> bool:
    """Whether the instruction handles an exception, or comes after the decision to raise one."""
    return bool(flow.running_handlers(index)) or flow.always_raises(index, is_uncaught=False)


def _before_checks(flow: ControlFlow) -> set[int]:
    """The instructions that depend on a value which a later check tests, as in `if is_bad: stop()` before
    `assert not is_bad`."""
    tested = {at: _values_in(flow, at) for at, step in enumerate(flow.steps) if step.opname.startswith("POP_JUMP_")}
    checks = [at for at in tested if any(flow.always_raises(arm, is_uncaught=False) for arm in flow.arms(at))]
    found: set[int] = set()
    for branch in tested.keys() - checks:
        if related := [check for check in checks if check > branch and tested[check] & tested[branch]]:
            first, second = ({*flow.between([arm], related, avoiding=branch)} for arm in flow.arms(branch))
            found |= first ^ second if first and second else set()
    return found


def _values_in(flow: ControlFlow, index: int) -> set[str]:
    """The variables that a statement reads, each with the attribute that it takes from them."""
    found: set[str] = set()
    for step, following in pairwise(flow.statement(index)):
        if step.opname.startswith(("LOAD_FAST", "LOAD_DEREF")):
            *others, last = step.argval if isinstance(step.argval, tuple) else (step.argval,)
            found.update(others, [f"{last}.{following.argval}" if following.opname in ATTRIBUTES else last])
    return found


def _with_earlier_errors(error: BaseException) -> list[BaseException]:
    """Those during whose handling it was raised, and those of a group."""
    errors = [error]
    for each in errors:
        inner = [each.__context__, *(each.exceptions if isinstance(each, BaseExceptionGroup) else ())]
        errors += [other for other in inner if other is not None and not any(other is known for known in errors)]
    return errors


def _traceback(error: BaseException) -> Iterator[Position]:
    entry = error.__traceback__
    while entry is not None:
        yield Position(entry.tb_frame.f_code, entry.tb_lasti)
        entry = entry.tb_next


def _passed(error: BaseException) -> Iterator[Position]:
    return filter(_is_own, _traceback(error))


def _passed_in_task(error: BaseException) -> list[Position]:
    return [*filter(_is_own, dropwhile(_is_own, _traceback(error)))]  # MeshFlow calls the task.


def _is_own(position: Position) -> bool:
    file = position.code.co_filename
    return not (is_installed(file) or file.startswith("<frozen "))


def _is_raise(position: Position) -> bool:
    flow = ControlFlow(position.code)
    return flow.steps[flow.index_at(position.offset)].opname == "RAISE_VARARGS"
