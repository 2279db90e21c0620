"""What a retry knows about the calls that tasks have made in the runs before it (`docs/internals/reuse.md`)."""

from meshflow.ids import short_digest
from meshflow.protocol.call_facts import Variables
from meshflow.protocol.inbox import ValueWait
from meshflow.protocol.records import TaskEnded
from meshflow.protocol.structs import Struct, replace

CALLS = "/calls"
"""In `DagSpec.reusing`: called tasks and their callers look for offers."""


class EarlierTask(Struct, tag=210):
    """A called task, or an instance of a called map."""

    path: str
    caller: str
    """The path of its caller."""
    name: str
    """Its name in the latest run that has called it."""
    defined_as: str
    """The local name of the task or its map."""
    code: str = ""
    """The fingerprint with which `end` was made, without the lists of a map. Empty: that was with an instrument."""
    end: TaskEnded | None = None
    """None: it has no result that can stand for all its work."""
    is_unrepeatable: bool = False
    """Whether it has `at_most_once`, and may have run."""
    is_forced: bool = False
    """Whether `--again` has named it, so that the cache does not count either."""
    undone_by: str = ""
    """The path of a completed caller whose clean-up may have undone what the task needs; empty: there is none."""


class EarlierCall(Struct, tag=211):
    """A call of the task with the path `caller`."""

    caller: str
    site: str
    name: str
    """The local name of its result."""
    key: str
    """It keeps its place in the order only with this key. Empty: with any key, because parts of it may be kept."""
    has_ended: bool = False
    is_unrepeatable: bool = False
    """Whether an unrepeatable task is among its tasks or their descendants."""
    turn: int = 0
    """Grows with the time at which its result or answer was there, which a retry may have changed. 0: it has none."""
    wait: ValueWait | None = None
    """For `wait_for`: the wait with its value; None: the person is asked."""
    may_undo: bool = False
    is_overtaken: bool = False
    """As in `CallFacts` and `core/run/caught_failures.py`. Both are False if its caller starts afresh."""
    lacks_setup: bool = False
    """Whether its completed caller has cleaned up after it, which may have undone the calls around it."""
    answer_turn: int = 0
    """The `turn` of the last answer to a wait below it; 0: there is none."""
    was_answered: bool = False
    """Whether it, or a wait below it, has ever got a value."""
    read_digest: str = ""
    """That of its `CallFacts` when this last happened."""
    has_cleanups: bool = False
    """Whether it has completed after a clean-up of its own."""
    is_added: bool = False
    """Whether a retry has added it to the earlier calls of its caller, and it has never completed."""
    variables: Variables = ()
    """Those of its latest `CallFacts`; for a wait, of those with the answer."""

    def without_answer(self) -> "EarlierCall":
        """The call, for which a person is asked again if it is a wait."""
        return self if self.wait is None else replace(self, wait=None, has_ended=False)

    def keeps_place(self, key: str) -> bool:
        """Whether a call with its site and this key gets its place in the order."""
        return self.has_ended and self.key in ("", key)


class EarlierCalls(Struct, tag=212):
    """A page of an archive, or the calls of one caller. The ended calls of a caller are in the order of their ends."""

    calls: tuple[EarlierCall, ...] = ()
    tasks: tuple[EarlierTask, ...] = ()


def archive_key(dag_run: str, page: int) -> str:
    """The key of a blob with `EarlierCalls`, which the next retry reads."""
    return f"calls/{dag_run}/archive/{page}"


def order_key(dag_run: str, caller: str) -> str:
    """The key of the blob with the `EarlierCalls` of the task with this path. Tasks may only read results."""
    return f"result/calls/{dag_run}/order/{_digest(caller)}"


def offer_key(dag_run: str, path: str) -> str:
    """The key of the blob with the `EarlierTask` of this path."""
    return f"value/calls/{dag_run}/{_digest(path)}"


def _digest(path: str) -> str:
    return short_digest(path.encode(errors="surrogatepass"))
