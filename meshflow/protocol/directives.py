"""What a user, an owner or a node asks of an attempt, beyond running its task."""

from enum import Enum

from meshflow.protocol.inbox import ValueWait
from meshflow.protocol.structs import Struct

FORK_BYTES = 64 * 1024 * 1024
"""From this size, a task process forks instead of copying a result, and an owner names a `sole_input`. Smaller
results are quicker to copy, because their files are reused."""


class Start(Enum):
    """Where a task of a run with a project starts (`docs/internals/project-folder.md`)."""

    ANYWHERE = "anywhere"
    """In the project if its host sees that, and otherwise in the folder of its node."""
    PROJECT_OR_STAND_IN = "project or stand-in"
    PROJECT = "project"
    """A host that does not see the project returns the job."""
    NODE_FOLDER = "node folder"


class Directives(Struct):
    """The first four fields come from the user, and hold for a whole dag. The others hold for one job."""

    again: tuple[str, ...] = ()
    """The tasks that must not take their results from the cache."""
    only: tuple[str, ...] = ()
    """Each `name=value`: a task whose rows have only other values of this name does not run."""
    needs_same_versions: bool = False
    """Whether a result is made again if it was made with other versions of packages or programs (`--remake`)."""
    is_traced: bool = False
    """Whether tasks run their programs under `strace`, unless they say otherwise."""

    is_probe: bool = False
    """Whether the attempt only looks for an earlier result (`core/owner/probes.py`)."""
    must_run: bool = False
    """Whether the task runs in spite of any earlier result, because its temporary outputs are needed."""
    is_last: bool = False
    """With `only`: whether nothing follows the task, so that a result without its temporary outputs is of no use."""
    first_attempt: int = 0
    """The attempt that has made the task's first call; 0: none. The task draws the random numbers of that attempt
    again, so that it finds its calls."""
    may_lend: bool = False
    """See `TaskSpec.may_lend`."""
    wait: ValueWait | None = None
    """For `wait_for`: the wait, which is over."""
    is_unbuilt: bool = False
    """Whether the node tries the job without its environment (`processes/runner/unbuilt.py`)."""
    sole_input: str = ""
    """The blob of a large input that no other task waits for. The task may get it in the memory in which it was made
    (`processes/runner/passing.py`)."""
    start: Start = Start.ANYWHERE


NO_DIRECTIVES = Directives()
