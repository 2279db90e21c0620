"""In a task process: jobs that are tried in the node's own Python, because their declared environment is not built yet.

Such a job may find a kept result, split a list, or be one of MeshFlow's own tasks. Otherwise the job fails, and the
node builds the environment and starts the job again (`supervisor/preparation.py`).

Invariants:
1. No function or command of a task runs outside its environment.
2. Values of other packages are never passed on, because the node may have other versions than the environment.
"""

import sys
from functools import cache
from typing import Any

from meshflow.attempts.attempt import AttemptEnd
from meshflow.protocol.jobs import SingleJob
from meshflow.protocol.outcomes import PLAIN
from meshflow.protocol.profile import profile_of
from meshflow.protocol.records import State

NEEDS_ENVIRONMENT = AttemptEnd(State.FAILED, PLAIN, b"", None)

_NEUTRAL_PACKAGES = sys.stdlib_module_names | {"meshflow", "cloudpickle", "msgspec"}


@cache
def unpickled_packages() -> set[str]:
    """The packages whose classes this process has unpickled since the first call."""
    found: set[str] = set()

    def on_event(event: str, arguments: tuple[Any, ...]) -> None:
        if event == "pickle.find_class":
            found.add(arguments[0].partition(".")[0])

    sys.addaudithook(on_event)
    return found


def checked(ended: AttemptEnd, job: SingleJob) -> AttemptEnd:
    """The end of the job, or `NEEDS_ENVIRONMENT` if the job might end differently in its environment."""
    must_run = ended.state is State.QUEUED and ended.links is None  # With links, a split waits for its rows.
    has_foreign_values = profile_of(job.profile).runs_functions and not unpickled_packages() <= _NEUTRAL_PACKAGES
    return NEEDS_ENVIRONMENT if must_run or has_foreign_values else ended
