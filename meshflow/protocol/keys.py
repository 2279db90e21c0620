"""The permanent keys of signals and large values. A request that is repeated with the same key is answered again, but
executed only once.

The key of a signal is `<dag run>/<task>/<which attempt>/<which call>`, where the name of a dag may contain slashes.
Requests of the owner of a dag run itself belong to no task.
"""

import re
from typing import NamedTuple

from meshflow.ids import RunId
from meshflow.protocol.attempts import Attempt

_PERSISTENT = "result/"
RESULT_PREFIXES = ("value/", _PERSISTENT)
"""The beginnings of the keys of all blobs with results of tasks."""
_MAX_DIGITS = 19
_PART = re.compile(r"#(\d{1,19}):(\d{1,19})\+(\d{1,19})")


class Part(NamedTuple):
    """A part of the blob with this key and total size. A node fetches it like a blob."""

    key: str
    total_bytes: int
    offset: int
    size_bytes: int


def call_key(attempt: Attempt, call: int) -> str:
    """The key of a signal that an attempt sends."""
    return f"{attempt_key(attempt)}/{call}"


def attempt_key(attempt: Attempt) -> str:
    """The part of an attempt's keys before their last slash."""
    return f"{attempt.run}/{attempt.task}/{attempt.attempt}.{attempt.epoch}"


def value_key(attempt: Attempt, *, persist: bool) -> str:
    """The key of the blob with the result of an attempt. Blobs under `value/` are removed from the store when the run
    has completed; results that a task persists stay as long as the run."""
    return f"{_PERSISTENT if persist else 'value/'}{attempt_key(attempt)}"


def producer_of(key: str) -> int | None:
    """The number of the task in a `value_key`; None: this is another key."""
    return task_of(f"{key}/")


def reuse_key(dag_run: str, mapped: str, row: str) -> str:
    """The key of the blob with the end that an instance had in the run before. `row` is a digest."""
    return f"value/reuse/{dag_run}/{mapped}/{row}"


def part_key(part: Part) -> str:
    """The key of a part of a blob."""
    return f"{part.key}#{part.total_bytes}:{part.offset}+{part.size_bytes}"


def part_of(key: str) -> Part | None:
    """The part with this key; None: this is the key of a whole blob."""
    found = _PART.fullmatch(key, max(0, key.rfind("#")))
    return None if found is None else Part(key[: found.start()], *map(int, found.groups()))


def whole_of(key: str) -> str:
    """The key of the blob that contains this part, or the key itself."""
    part = part_of(key)
    return key if part is None else part.key


def is_persistent(key: str) -> bool:
    """Whether the blob of that key was stored at once. It stays as long as its run, unless it is among the
    results of `core/run/passed_results.py`."""
    return key.startswith(_PERSISTENT)


class StartKey(NamedTuple):
    """The parts of a `start_key`."""

    task: str
    """The dag run and the number of the task."""
    content: str
    """Empty up to version 0.3.0, where `number` counts all requests of the task."""
    number: int


def start_key(attempt: Attempt, content: str, number: int) -> str:
    """The key of a task's `start_dag`. `content` is a digest of the dag and the data, and `number` counts the requests
    with this content from 1. The key is the same for all attempts at the task, so a repeated attempt finds the dag run
    that an earlier one has started."""
    return f"{attempt.run}/{attempt.task}/start/{content}.{number}"


def parse_start_key(key: str) -> StartKey | None:
    """The parts of a key; None: it is not the key of a task's `start_dag`."""
    task, _, request = key.rpartition("/start/")
    content, _, number = request.rpartition(".")
    is_number = number.isdecimal() and len(number) <= _MAX_DIGITS
    return StartKey(task, content, int(number)) if task and is_number else None


def own_key(run: RunId, what: str) -> str:
    """The key for requests of the dag run's owner."""
    return f"{run}///{what}"


def run_of(key: str) -> RunId:
    """The dag run that a key belongs to."""
    return RunId(key.rsplit("/", 3)[0])


def task_of(key: str) -> int | None:
    """The task that a key belongs to; None if it does not belong to a task."""
    task = key.rsplit("/", 3)[1:2]
    return int(task[0]) if task and task[0].isdecimal() else None


def caller_of(key: str) -> str:
    """The `attempt_key` of the attempt that sent the request."""
    return key.rpartition("/")[0]
