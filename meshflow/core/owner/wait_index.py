"""Finds the wait for a value that a client is about to send, without looking at the rest of the dag run."""

from collections.abc import Container, Mapping, Sequence

from meshflow.core.owner.value_order import Received
from meshflow.core.run.dagrun import DagRun
from meshflow.core.run.unanswered import unanswered
from meshflow.protocol.client_messages import AskWait
from meshflow.protocol.inbox import FoundWait, ValueWait
from meshflow.protocol.structs import replace


class WaitIndex:
    """The last three arguments are the values that have ended no wait yet: by name, by ID, and by task."""

    def __init__(
        self,
        fold: DagRun,
        values: Mapping[str, Sequence[Received]],
        addressed: Container[str],
        assigned: Container[int],
    ) -> None:
        self.by_id: dict[str, int] = {}
        self.by_seq: dict[int, int] = {}
        """The task that has got the value at each position of the inbox."""
        self.key_seqs: dict[str, int] = {}
        self._by_name: dict[str, dict[int, None]] = {}
        """Without the waits that are over."""
        self._fold = fold
        self._values = values
        self._addressed = addressed
        self._assigned = assigned
        for task, wait in fold.value_waits.items():
            self.add(task, wait)

    def add(self, task: int, wait: ValueWait) -> None:
        """A wait has begun or ended."""
        self.by_id[wait.id] = task
        if wait.is_over:
            self.by_seq[wait.seq] = task
            self._by_name.get(wait.name, {}).pop(task, None)
        else:
            self._by_name.setdefault(wait.name, {})[task] = None

    def find(self, ask: AskWait, wall_at: float) -> FoundWait | None:
        """As in `WaitAnswer`."""
        if ask.id or ask.key in self.key_seqs:
            task = self.by_id.get(ask.id) if ask.id else self.by_seq.get(self.key_seqs[ask.key])
            if task is None or ask.id not in ("", self._fold.value_waits[task].id):  # It was asked again.
                return None
            rivals = [*self._by_name.get(ask.name, ())] if ask.name in self._values else [task]
            return self._describe(task, int(task in self._open(ask.name, rivals, wall_at)))
        tasks = self._open(ask.name, [*self._by_name.get(ask.name, ())], wall_at)
        return self._describe(tasks[0], len(tasks)) if tasks else None

    def _open(self, name: str, tasks: Sequence[int], wall_at: float) -> list[int]:
        waits = self._fold.value_waits
        unfinished = {
            task: waits[task]
            for task in tasks
            if not (waits[task].is_over or task in self._assigned or self._fold.states[task].is_final)
        }
        sent_at = {name: [each.sent_at for each in self._values.get(name, ())]}
        return [*unanswered(unfinished, self._addressed, sent_at, wall_at)]

    def _describe(self, task: int, open_count: int) -> FoundWait:
        fold = self._fold
        wait = fold.value_waits[task]
        return FoundWait(
            wait=replace(wait, value=wait.value and replace(wait.value, text="")),
            task=fold.tasks.names[task],
            label=self._label(task),
            type=fold.tasks.shapes[task].wait_type,
            has_ended=fold.states[task].is_final,
            open_count=open_count,
        )

    def _label(self, task: int) -> str:
        """That of the nearest caller that has one, as in views."""
        label = self._fold._label(task)
        call = self._fold.calls.of_task.get(task)
        return label if label or call is None else call.label or self._label(call.caller)
