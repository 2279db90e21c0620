"""Inputs of a job that are small individually, but together too large for a message. Some of them go through the store.

A task with thousands of parents may get tens of megabytes of small values. No message can contain these. So the largest
of them are saved as blobs of the run. The job names these blobs, and the node of the task fetches them like all large
values.

Invariants:
1. The inputs that remain in the job have at most `max_bytes`.
2. An owner saves each value only once, however many tasks use it.
3. These values are sent to the store before all later log entries, in batches of a limited size.
"""

from collections.abc import Sequence
from hashlib import blake2b

from meshflow.core.owner.ownership import RunLog
from meshflow.protocol.jobs import Input
from meshflow.protocol.records import Value
from meshflow.protocol.requests import PutBlob
from meshflow.protocol.structs import replace

_INPUT_BYTES = 64
"""The approximate size of an input in a message, without its value."""


class LargeInputs:
    """The values that one owner of a dag run has put into the store so that its jobs fit into messages."""

    def __init__(self, log: RunLog, max_bytes: int) -> None:
        self._log = log
        self._max_bytes = max_bytes
        self._saved: dict[bytes, Value] = {}
        """The saved values, by their digests and the names of their tasks. All rows of a mapped task have one name."""

    def fit(self, inputs: Sequence[Input]) -> tuple[Input, ...]:
        """The inputs in the form in which they can be sent. If they differ from the given ones, the job must not be
        sent before all current entries of the log are written."""
        if not inputs:
            return ()
        total_bytes = inputs_bytes(inputs)
        fitting = list(inputs)
        inline = [index for index, item in enumerate(fitting) if not item.value.blob]
        for index in sorted(inline, key=lambda each: -len(fitting[each].value.inline)):
            if total_bytes <= self._max_bytes or not fitting[index].value.inline:
                break
            total_bytes -= len(fitting[index].value.inline)
            fitting[index] = replace(fitting[index], value=self._save(fitting[index]))
        return tuple(fitting)

    def _save(self, item: Input) -> Value:
        data = item.value.inline
        digest = blake2b(data, digest_size=16).digest() + item.task.encode(errors="replace")
        if digest not in self._saved:
            key = f"value/{self._log.run}/inputs/{self._log.epoch}.{len(self._saved)}"
            self._saved[digest] = Value(b"", key, len(data))
            self._log.add(requests=[PutBlob(self._log.run, key, data)], size_bytes=len(data))
        return self._saved[digest]


def inputs_bytes(inputs: Sequence[Input]) -> int:
    """The approximate size of the inputs in a message."""
    return sum(_INPUT_BYTES + len(item.value.inline) for item in inputs)
