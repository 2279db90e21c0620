"""The process of a simulated task that calls tasks. It sends the same requests as `processes/runner/task_caller.py`."""

from collections.abc import Callable, Generator, Sequence
from dataclasses import replace
from typing import TypeVar

from meshflow.protocol import wire
from meshflow.protocol.outcomes import Cause
from meshflow.protocol.records import Value
from meshflow.protocol.suspension import SUSPEND, Suspension
from meshflow.protocol.task_calls import (
    AWAIT_CALLS,
    CALL,
    CallEnd,
    CallEnds,
    CallRequest,
    CallStarted,
    CancelCall,
    ReadEnds,
    StartCall,
)
from meshflow.testing.sim.call_scripts import Callee, Pattern, Round, call_key, script_of
from meshflow.testing.sim.programs import Program, define, result_of
from meshflow.testing.sim.world import Execution

T = TypeVar("T")
Requests = Generator[tuple[str, CallRequest | Suspension], bytes, T]
"""Yields the action and the request of each signal, and is sent the encoded answer."""

_PLACEHOLDER = "argument"


class RunStopping(Exception):
    """The calls of the task cannot go on, because its run is stopping."""


class ScriptedCaller:
    """One execution of a caller. `content` reads a value."""

    def __init__(self, execution: Execution, content: Callable[[Value], bytes]) -> None:
        self._execution = execution
        self._content = content
        self._ends: dict[str, CallEnd] = {}
        self._made: list[str] = []

    def run(self, program: Program, will_fail: Callable[[], bool]) -> Requests[None]:
        """Follow the script, and leave the result in the execution. A failing attempt leaves its calls open.

        Raises:
            RunStopping: a call was refused or ended by a stop.
        """
        yield from self._read_ends(CALL)
        for round_ in script_of(program):
            yield from self._play(round_)
        for key in self._made:
            if not will_fail():
                yield from self._first([key])

    def _play(self, round_: Round) -> Requests[None]:
        argument = self._execution.result
        keys: list[str] = []
        for position, callee in enumerate(round_.callees):
            handle = keys[-1] if keys and round_.pattern is Pattern.PIPE else None
            keys.append(call_key(argument, position))
            yield from self._call(keys[-1], callee, handle)
        if round_.pattern is Pattern.GATHER:
            wanted = keys
        elif round_.pattern is Pattern.PIPE:
            wanted = keys[-1:]
        else:
            winner = yield from self._first(keys)
            wanted = [winner.key]
        for key in keys:
            if key in wanted:
                end = yield from self._first([key])
                if end.failure is not None and end.failure.facts.cause is Cause.RUN_STOPPED:
                    raise RunStopping
                self._execution.result = result_of(key, [self._execution.result, *map(self._content, end.values)])
            elif round_.pattern is Pattern.RACE and key not in self._ends:
                yield CALL, CancelCall(key)

    def _call(self, key: str, callee: Callee, handle: str | None) -> Requests[None]:
        self._made.append(key)
        if key in self._ends:
            return
        arguments = {} if handle is None else {_PLACEHOLDER: handle}
        tasks = {callee.name: replace(callee.program, argument=key)} | dict.fromkeys(arguments, Program())
        edges = [(name, callee.name) for name in arguments]
        dag = define("call", tasks, edges, {callee.name: callee.options | {"persist": True}})
        spec = wire.encode(replace(dag.spec, result=callee.name))
        answer = yield CALL, StartCall(key, key, spec, dag.payloads, arguments)
        if not wire.decode(CallStarted, answer).name:
            raise RunStopping

    def _first(self, keys: Sequence[str]) -> Requests[CallEnd]:
        while True:
            key = next((each for each in self._execution.ended_calls if each in keys), None)
            if key in self._ends:
                return self._ends[key]
            yield from self._read_ends(AWAIT_CALLS)

    def _read_ends(self, action: str) -> Requests[None]:
        answer = yield action, ReadEnds(len(self._execution.ended_calls))
        ends = wire.decode(CallEnds, answer)
        if ends.suspend is not None:
            yield SUSPEND, Suspension(ends.suspend.trigger, len(self._execution.ended_calls))
        for end in ends.ends:
            self._execution.ended_calls.append(end.key)
            if not end.is_superseded:
                self._ends[end.key] = end
