"""In a task process: the results of a batch of calls, in the form in which they go to the node."""

from collections.abc import Sequence

from meshflow.packing.calls import Result, pack_flat
from meshflow.pickling.buffers import Moving, Returned, view_of
from meshflow.processes.cache_client import Outcome
from meshflow.protocol.messages import Job
from meshflow.protocol.records import State
from meshflow.system.memory_file import Parcel, filed

_MAX_SENT_BYTES = 60 * 1024 * 1024
"""A larger result is not sent in a message if its client can fetch it."""


def outcome_of_calls(results: Sequence[Result], job: Job) -> Outcome:
    """All results in one value; or the last one in a file, if it is large. A batch ends after a large result.

    Raises:
        OSError: there is no memory or descriptor for the file.
    """
    *earlier, last = results
    if not job.is_fetched or not isinstance(last, Parcel | Returned) or len(last) <= _MAX_SENT_BYTES:
        return Outcome(State.COMPLETED, "", pack_flat(results), None)
    if not isinstance(last, Moving):  # The node needs a file that this process does not use again.
        last = filed([view_of(last) if isinstance(last, Parcel) else last.flatten()])
    return Outcome(State.COMPLETED, "", last, None, earlier=pack_flat(earlier))
