"""Ten megabytes that two tasks receive, and a task that compares their digests."""

import hashlib

from meshflow.models import Dag, DataStoreDocument, MultiTaskData, TaskContext, TaskSignal
from meshflow.tasks import PythonTask
from meshflow.testing.chaos.plans import large_content
from meshflow.testing.chaos.steps import PARAMETERS, answer, noted, seed_of

parameters = PARAMETERS


def make(data: MultiTaskData, store: DataStoreDocument, signal: TaskSignal, context: TaskContext) -> None:
    """Create the large payload."""
    data["content"] = large_content(seed_of(store))


def digest(data: MultiTaskData, store: DataStoreDocument, signal: TaskSignal, context: TaskContext) -> None:
    """Compute the digest of the received value."""
    data["digest"] = hashlib.sha256(data["content"]).hexdigest()
    del data["content"]


def compare(data: MultiTaskData, store: DataStoreDocument, signal: TaskSignal, context: TaskContext) -> None:
    """Store both digests."""
    answer(store, f"{data('left')['digest']} {data('right')['digest']}")


first = PythonTask("make", noted(make))
left, right = PythonTask("left", noted(digest)), PythonTask("right", noted(digest))
last = PythonTask("compare", noted(compare))
main = Dag("main")
main.define({first: [left, right], left: last, right: last})
