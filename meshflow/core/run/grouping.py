"""Which tasks may be sent in a pack (`packs.py`) or in a chain (`chains.py`).

Every field of `TaskSpec` is in `EXCLUDING_OPTIONS` or in `HARMLESS_OPTIONS`. The functions add what depends on the run.
"""

from collections.abc import Iterable, Sequence
from functools import partial

from meshflow.core.run.dagrun import DagRun
from meshflow.core.run.packs import packs
from meshflow.protocol.graph import TaskSpec
from meshflow.protocol.jobs import ChainJob, GroupJob, PackJob

_BOTH = (PackJob, ChainJob)
_CHAINS = (ChainJob,)

EXCLUDING_OPTIONS: tuple[tuple[str, tuple[type[GroupJob], ...], str], ...] = (
    ("at_most_once", _BOTH, "if a process dies, nobody knows which tasks of its job have started"),
    ("timeout_s", _BOTH, "a node measures the time of a whole job"),
    ("resumes", _BOTH, "a guest interrupts a whole job"),
    ("limit", _BOTH, "the owner decides when each attempt may start"),
    ("wait_name", _BOTH, "the job carries the value for this one task"),
    ("has_files", _BOTH, "the directives of a step depend on its own files"),
    ("splits", _BOTH, "a split reports rows instead of a result"),
    ("needs", _CHAINS, "a chain has one slot; a job with a booking is never packed either (`dispatch_jobs`)"),
    ("files", _CHAINS, "the task should run on a node that has its input files"),
    ("always", _CHAINS, "in a stopping run, the task waits for all other tasks"),
    ("is_builtin", _CHAINS, "the owner acts between such a task and its neighbours, as before a removal of files"),
)
"""A field, the kinds of job from which any value but its default excludes a task, and the reason."""

HARMLESS_OPTIONS: tuple[tuple[tuple[str, ...], str], ...] = (
    (("name", "payload", "queue", "priority", "persist"), "the job has them for each task, or they must be equal"),
    (("force_run", "propagate_skip", "skip_failed"), "the owner applies them after a skip or a failure"),
    (("retries", "retry_delay_s", "backoff"), "the owner sends each further attempt anew"),
    (("fingerprint", "store_keys", "has_free_name", "has_cache", "is_wired"), "they do not change the job"),
    (("follows", "needs_code", "row_count", "is_eager", "splits_without_results"), "they only concern the split"),
    (("is_remover", "makes_only_files", "wait_s", "wait_type", "may_lend"), "they come with an excluding option"),
    (("is_sleep", "wait_about"), "they describe a wait"),
    (("is_stored_for_caller", "has_large_arguments"), "the owner reads them at the end of the run"),
)
"""The other fields, and the reason why they exclude no task."""

_DEFAULTS: dict[type[GroupJob], dict[str, object]] = {
    kind: {name: TaskSpec._field_defaults[name] for name, kinds, _ in EXCLUDING_OPTIONS if kind in kinds}
    for kind in _BOTH
}


def _excluding_option(spec: TaskSpec, kind: type[GroupJob]) -> str:
    """The first option that excludes a task from this kind of job; empty: there is none."""
    for name, default in _DEFAULTS[kind].items():
        if getattr(spec, name) != default:
            return name
    return ""


def may_chain(run: DagRun, task: int) -> bool:
    """Whether a task may be part of a chain."""
    if task in run.needs.own:  # Its row or an earlier attempt has given it needs.
        return False
    if task in run.calls.callers:  # Its job names the attempt that has made its first call.
        return False
    if run.spec.reusing and run.mapped_name(task) in run.spec.reusing:  # Only an `InstanceJob` looks for its row.
        return False
    return not _excluding_option(run.tasks.shapes[task], ChainJob)


def pack_key(run: DagRun, task: int) -> object:
    """A value that is equal for tasks that may share a pack. For a task that is sent alone, it is the task itself."""
    if task >= run.defined_count:  # The job of an instance has its row, and that of a called task its path.
        return task
    spec = run.tasks.shapes[task]
    if task in run.calls.callers or _excluding_option(spec, PackJob):
        return task
    return spec.payload, spec.queue, spec.persist, run.attempts[task], run.parents(task)


def packs_of(run: DagRun, tasks: Sequence[int], size: int) -> Iterable[Sequence[int]]:
    """Divide the tasks into packs of up to `size`."""
    if size > 1 and tasks and _have_one_key(run, tasks):
        return [tasks[start : start + size] for start in range(0, len(tasks), size)]
    return packs(tasks, partial(pack_key, run), size)


def _have_one_key(run: DagRun, tasks: Sequence[int]) -> bool:
    """Recognizes the usual case without a call for each task."""
    has_added_tasks = len(run.states) > run.defined_count
    if has_added_tasks or pack_key(run, tasks[0]) == tasks[0]:
        return False
    return len({*map(run.attempts.__getitem__, tasks)}) == 1 and run.are_alike(tasks)
