"""The required result of a caller: its script as plain recursion, without attempts, owners or messages.

Only what depends on timing is taken from the log: which call ended first, what each wait got, and which tasks a fault
has ended for good.
"""

from collections.abc import Container

from meshflow.protocol.records import State
from meshflow.testing.sim.call_log import CallLog
from meshflow.testing.sim.call_scripts import Callee, Pattern, Round, call_key, script_of
from meshflow.testing.sim.programs import Program, result_of
from meshflow.testing.sim.violation import require


class Reference:
    """`victims` are the tasks that have failed because of a fault. A result is a list of values: one, one for each row
    of a map, or none after a failure."""

    def __init__(self, log: CallLog, victims: Container[int]) -> None:
        self._log = log
        self._victims = victims

    def result(self, task: int, program: Program, given: bytes) -> list[bytes]:
        """The result of a task that is no map. `given` is the digest of its name, inputs and argument."""
        if program.state is State.FAILED or task in self._victims:
            return []
        if program.is_wait:
            value = self._log.waits[task].value
            return [] if value is None else [result_of(value.text, [given])]
        for round_ in script_of(program):
            given = self._play(task, round_, given)
        return [given]

    def _play(self, caller: int, round_: Round, state: bytes) -> bytes:
        callees = {call_key(state, position): callee for position, callee in enumerate(round_.callees)}
        keys = [*callees]
        is_made = all(key in self._log.calls[caller] for key in keys)
        require(is_made, f"task {caller} has not made the calls {keys} of the reference")
        if round_.pattern is Pattern.PIPE:
            first, second = keys
            values = self._call(caller, first, callees[first], [])
            if values and callees[first].program.rows is not None:  # A map passes the result of its split on too.
                values.insert(0, _given(first, callees[first].name, []))
            if values:
                values = self._call(caller, second, callees[second], values)
            return result_of(second, [state, *values])
        if round_.pattern is not Pattern.GATHER:
            keys = [min(keys, key=self._log.ended_keys[caller].index)]
        for key in keys:
            state = result_of(key, [state, *self._call(caller, key, callees[key], [])])
        return state

    def _call(self, caller: int, key: str, callee: Callee, inputs: list[bytes]) -> list[bytes]:
        tasks = self._log.calls[caller][key].tasks
        given = _given(key, callee.name, inputs)
        rows = callee.program.split(given)
        if rows is None:
            return self.result(tasks[0], callee.program, given)
        if any(task in self._victims for task in tasks):
            return []
        return [_given(key, f"{callee.name}[{index}]", [row, *inputs]) for index, row in enumerate(rows)]


def _given(key: str, name: str, inputs: list[bytes]) -> bytes:
    return result_of(key, [result_of(name, inputs)])
