"""The plain description of a workflow: everything that a node needs to manage it, without pickled data.

Invariants:
1. Task names are unique within a dag, and dag names within a workflow. Every edge connects two tasks of its dag. There
   are no cycles.
2. Tasks are in the order in which the user defined them, and edges in the order of the schema. The order of a task's
   incoming edges decides its default dataset (Lightflow's rule).
3. User code is represented by a digest. The code itself is in `payloads`, as opaque bytes.
"""

from array import array
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import accumulate, compress, islice
from operator import eq, is_not, ne
from typing import NamedTuple, Self, overload

from meshflow.errors import InvalidGraph
from meshflow.protocol.directives import Directives
from meshflow.protocol.folders import BoundFolder
from meshflow.protocol.job_adapter import read_directives, write_directives
from meshflow.protocol.older_fields import reads_older_fields
from meshflow.protocol.project import Project, ProjectHost
from meshflow.protocol.structs import Struct, replace, tagged

OF_LISTS = "/"
"""In the fingerprint of a mapped task, the digest of its lists follows this sign."""

Ingredients = dict[str, str]
"""Short digests of what a fingerprint is made of, by names for users."""

CONTEXT = "context"
"""The key of those that the script has set for all tasks. If a dag has it, it comes first."""


@tagged(80)
class TaskSpec(NamedTuple):
    """One task of a dag as the mesh sees it."""

    name: str
    queue: str
    payload: str
    """Digest of the pickled task; the bytes are in the payloads of its dag."""
    force_run: bool = False
    propagate_skip: bool = True
    retries: int = 0
    """How often a failed or lost attempt is repeated, in addition to the first one."""
    retry_delay_s: float = 0.0
    backoff: float = 1.0
    """The delay of each further retry is longer by this factor; at least 1."""
    timeout_s: float | None = None
    """An attempt that takes longer fails; None: no limit."""
    priority: int = 0
    """Larger numbers start first; for equal numbers, see `core/dispatch/queue.py`."""
    at_most_once: bool = False
    """Never start a second attempt if the first one may have started. A lost attempt fails instead."""
    splits: tuple[str, ...] | None = None
    """For a mapped task: the parents whose values are only lists to map over. The task itself splits these into rows.
    Each row has its own task, an *instance*, which gets the row and the values of the other parents. None: not a
    mapped task."""
    persist: bool = False
    """Whether a large result is saved in the store at once, where it stays as long as the run."""
    files: tuple[str, ...] = ()
    """The names of its input files, exactly as declared; only used to find a node that has them."""
    fingerprint: str = ""
    """Its fingerprint (`fingerprints/fingerprint.py`). A retry keeps the result of a task only if this is the same.
    Empty: unknown."""
    store_keys: tuple[str, ...] | None = None
    """Only version 0.1.0 sets this."""
    has_files: bool = False
    """Whether it declares files on a volume."""
    has_free_name: bool = False
    """Whether the task would do the same with a different name."""
    follows: tuple[str, ...] = ()
    """Those of `splits` of which an instance only needs the element with its own number. If such a parent is mapped
    too, the instance does not wait for the other elements."""
    needs: str = ""
    """What each attempt needs (`job_adapter.read_needs`); empty: one slot."""
    needs_code: str = ""
    """For a mapped task: the digest of the functions that compute further needs from each row; empty: it has none."""
    skip_failed: bool = False
    """For a mapped task: whether the run, and its successors, go on without the instances that have failed."""
    always: bool = False
    """Whether it runs however its parents have ended, also if the run is stopping."""
    row_count: int = 0
    """For a mapped task: the length of its lists, for pools. 0: it was not known at the submission."""
    resumes: int = 0
    """How often it may go on from its own checkpoint, after a guest has interrupted it."""
    limit: str = ""
    """Its `concurrency` and `rate` (`limits.py`); empty: it has none."""
    is_builtin: bool = False
    """Whether it is MeshFlow's own, such as a search for files, and so no work that people are told of."""
    has_cache: bool = False
    """Whether it has the option `cache`."""
    is_eager: bool = False
    """For a mapped task: whether it is split as soon as the maps that it follows are."""
    is_remover: bool = False
    """Whether it removes the temporary outputs of a parent. It comes `AFTER_SLOT` the steps that read them."""
    makes_only_files: bool = False
    """Whether it is a step that adds nothing to its row but the names of its outputs."""
    splits_without_results: bool = False
    """For a mapped task: whether it is split even if no instance that it follows has a result. A concatenation or a
    left join needs these rows, to go on with the rows of its other side."""
    wait_name: str = ""
    """For `wait_for`: the name of the value, until whose arrival the owner holds the task back; empty: no wait."""
    wait_s: float | None = None
    """The timeout of that wait."""
    wait_type: str = ""
    """The name of the type that the value must have; empty: any."""
    is_wired: bool = False
    """Whether a call has created it, as in a workflow function, so that each argument from a task is an edge."""
    may_lend: bool = False
    """Whether it needs named resources, and refers to tasks that it may call."""
    is_sleep: bool = False
    """Whether its wait is a `sleep`, which takes no value, and completes after `wait_s`."""
    wait_about: str = ""
    """What its wait is about, for people."""
    is_stored_for_caller: bool = False
    """Whether it has `persist` only because it has the result of a call."""
    has_large_arguments: bool = False
    """Whether it belongs to a call whose data is in blobs."""

    @property
    def takes_value(self) -> bool:
        """Whether it is a `wait_for`."""
        return bool(self.wait_name) and not self.is_sleep


def changes(values: Sequence[object], differ: Callable[[object, object], bool] = ne) -> Iterator[int]:
    """The places of the values that differ from the one before. The loop is in C, because there may be a million."""
    return compress(range(1, len(values)), map(differ, values, islice(values, 1, None)))


class Names(Sequence[str]):
    """Many names in one text, which takes a fourth of the memory of a list."""

    __slots__ = ("_starts", "_text")

    def __init__(self, names: Sequence[str]) -> None:
        self._text = "".join(names)
        self._starts = array("I" if len(self._text) < 2**32 else "Q", accumulate(map(len, names), initial=0))

    def __len__(self) -> int:
        return len(self._starts) - 1

    @overload
    def __getitem__(self, index: int) -> str: ...
    @overload
    def __getitem__(self, index: slice) -> list[str]: ...
    def __getitem__(self, index: int | slice) -> str | list[str]:
        if isinstance(index, slice):
            return self.at(range(len(self))[index])
        place = index if index >= 0 else range(len(self))[index]
        return self._text[self._starts[place] : self._starts[place + 1]]

    def at(self, places: Iterable[int]) -> list[str]:
        """The names at these places, none of which is negative."""
        text, starts = self._text, self._starts
        return [text[starts[place] : starts[place + 1]] for place in places]


class Tasks(Sequence[TaskSpec]):
    """The tasks of a large dag, in a fifth of the memory of a tuple: their names, and for each its *shape*. This is a
    TaskSpec without a name, which all tasks share that differ only in their names. It equals a tuple of the same
    tasks."""

    __slots__ = ("names", "shapes")

    def __init__(self, names: Sequence[str], shapes: Sequence[TaskSpec]) -> None:
        self.names = names
        self.shapes = shapes

    @classmethod
    def of(cls, tasks: Sequence[TaskSpec]) -> Self:
        """These tasks in this form."""
        if isinstance(tasks, cls):
            return tasks
        return cls([task.name for task in tasks], shapes_of([task[1:] for task in tasks]))

    def __len__(self) -> int:
        return len(self.names)

    @overload
    def __getitem__(self, index: int) -> TaskSpec: ...
    @overload
    def __getitem__(self, index: slice) -> "Tasks": ...
    def __getitem__(self, index: int | slice) -> "TaskSpec | Tasks":
        if isinstance(index, slice):
            return Tasks(self.names[index], self.shapes[index])
        return _with_name(self.names[index], self.shapes[index])

    def __iter__(self) -> Iterator[TaskSpec]:
        return map(_with_name, self.names, self.shapes)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Tasks | tuple) and tuple(self) == tuple(other)

    def __hash__(self) -> int:
        return hash(tuple(self))

    def __repr__(self) -> str:
        return f"<{len(self)} tasks>"

    def kinds(self) -> list[TaskSpec]:
        """Each shape once."""
        firsts = (*self.shapes[:1], *(self.shapes[place] for place in changes(self.shapes, is_not)))
        return list({id(shape): shape for shape in firsts}.values())


MANY = 1024
"""From this number on, the tasks of a dag are `Tasks`, and not a tuple."""


def compact(names: Sequence[str], shapes: Sequence[TaskSpec]) -> Sequence[TaskSpec]:
    """The tasks with these names and shapes, in the form that suits their number."""
    tasks = Tasks(names, shapes)
    return tasks if len(names) >= MANY else tuple(tasks)


def _with_name(name: str, shape: TaskSpec) -> TaskSpec:
    return tuple.__new__(TaskSpec, (name, *shape[1:]))


def shapes_of(rows: Iterable[tuple[object, ...]]) -> list[TaskSpec]:
    """The shapes of tasks, from all their fields except the name. Equal shapes are one object."""
    known: dict[tuple[object, ...], TaskSpec] = {}
    shapes: list[TaskSpec] = []
    last = None
    for row in rows:
        if row != last:
            last, shape = row, known.get(row) or known.setdefault(row, tuple.__new__(TaskSpec, ("", *row)))
        shapes.append(shape)
    return shapes


FILES_SLOT = "meshflow.files"
"""The slot of an edge that only brings the files of an earlier step. It has no say in whether the child runs."""

AFTER_SLOT = "meshflow.after"
"""The slot of an edge that brings no data. It has a say in whether the child runs only if no other edge has one."""

AFTER_FILES_SLOT = "meshflow.after-files"
"""The slot of an edge that brings files like `FILES_SLOT`, and has the say of `AFTER_SLOT`."""

RETURN_SLOT = "meshflow.return"
"""The slot of an edge to the task that collects what a workflow function returns."""


@tagged(81)
class Edge(NamedTuple):
    """`child` runs after `parent` (indices of tasks), and also gets its data under the name `slot` (None: no slot)."""

    parent: int
    child: int
    slot: str | None = None


@reads_older_fields()  # The tasks of a flow of flows contain it.
class DagSpec(Struct, tag=82):
    """A dag blueprint: tasks in definition order, edges in schema order."""

    name: str
    autostart: bool
    queue: str
    tasks: Sequence[TaskSpec]
    """A tuple, or `Tasks`."""
    edges: tuple[Edge, ...]
    result: str = ""
    """The task whose result is the result of the dag; empty: none."""
    profile: bytes = b""
    """What its tasks need of their processes (`profile.py`); empty: it is unknown."""
    ingredients: dict[str, Ingredients] | None = None
    """By fingerprint, for the first tasks. None: the dag is of version 0.1.0, which does not observe tasks."""
    reusing: tuple[str, ...] = ()
    """In a retry: the mapped tasks whose instances look for a result of the old run (`core/retry/elements.py`)."""
    forced: tuple[str, ...] = ()
    """The stored form of `directives`."""
    other_profiles: tuple[tuple[bytes, tuple[str, ...]], ...] = ()
    """Those that some tasks have in place of `profile`, each with the digests of their payloads."""
    former_fingerprints: dict[str, str] | None = None
    """The fingerprints of its commands, by those that they had while the whole context counted for them."""
    call_inputs: dict[str, bytes] | None = None
    """Of `map_durable`: the arguments of its calls, as `RowInputs`."""
    priority: int = 0
    """The priority of its run, which is added to that of each task."""
    folders: tuple[BoundFolder, ...] = ()
    """The folders that its folder volumes mean. At any other path, each host uses what it has."""
    project: ProjectHost | None = None
    """None: its tasks start in the folders of their nodes."""

    @property
    def profiles(self) -> dict[bytes, dict[tuple[str, str], None]]:
        """The profiles of its tasks, each with their queues and needs."""
        others = {code: profile for profile, codes in self.other_profiles for code in codes}
        found: dict[bytes, dict[tuple[str, str], None]] = {}
        for task in self.kinds:
            found.setdefault(others.get(task.payload, self.profile), {})[task.queue, task.needs] = None
        return found

    def profile_for(self, payload: str) -> bytes:
        """That of the tasks of this bundle."""
        return next((profile for profile, codes in self.other_profiles if payload in codes), self.profile)

    @property
    def has_needs(self) -> bool:
        """Whether one of its tasks needs more than a slot, or may."""
        return any(task.needs or task.needs_code for task in self.kinds)

    @property
    def is_partial(self) -> bool:
        """Whether only some rows are asked for."""
        return bool(self.directives.only)

    @property
    def directives(self) -> Directives:
        """What the user asks of all its tasks."""
        return read_directives(self.forced)

    def with_directives(self, directives: Directives) -> Self:
        """The same dag with these `directives`."""
        return replace(self, forced=write_directives(directives))

    @property
    def limits(self) -> list[str]:
        """The different limits of its tasks."""
        return [*dict.fromkeys(task.limit for task in self.kinds if task.limit)]

    @property
    def kinds(self) -> Sequence[TaskSpec]:
        """Its tasks; of a large dag, one for all tasks that differ only in their names."""
        return self.tasks.kinds() if isinstance(self.tasks, Tasks) else self.tasks


class Submitted(NamedTuple):
    """The origin of a submitted workflow. A retry loads the current version from there."""

    path: str
    """The absolute path of the file; empty: the code is from a notebook or prompt."""
    function: str = ""
    """The decorated function, if it alone is the workflow; empty: everything that the file defines."""
    given: tuple[str, ...] = ()
    """Names of the arguments that were given. All others have their defaults."""
    module: str = ""
    """The name of the script including its packages, such as `beam.scan`."""
    python: str = ""
    """The version of Python, because byte code of different versions cannot be compared."""
    installed: tuple[tuple[str, str], ...] = ()
    """Packages that the code imports, with their versions."""
    folder: str = ""
    """The folder at which relative paths in the arguments start; empty: there are none."""
    loaded_in: str = ""
    """The current folder of the submission; empty: it is unknown."""


EMPTY_SECTION = "{}"
"""In an `ArgumentSource`: the digest of a section without keys, which overrides nothing."""


class ArgumentSource(NamedTuple):
    """A parameter file of a run, or the arguments that were typed in one command (`client/argument_sources.py`)."""

    path: str = ""
    """The absolute path of the file; empty: the values cannot be read again."""
    name: str = ""
    """The parameter that gets the whole file; empty: its keys are the parameters."""
    folder: str = ""
    """The current folder of the command."""
    digests: tuple[tuple[tuple[str, ...], str], ...] = ()
    """For each value: its parameter with the keys below, and a digest, which is empty for a typed value."""

    def overrides(self, later: "Sequence[ArgumentSource]") -> list[tuple[str, ...]]:
        """The keys at which later sources change a parameter that this one sets."""
        own = dict(self.digests)
        parameters = {keys[0] for keys in own}
        changes = (each for source in later for each in source.digests if each[1] != EMPTY_SECTION)
        return [keys for keys, digest in changes if keys[0] in parameters and own.get(keys) != digest]


class Placement(NamedTuple):
    """Where the tasks of a run start (`session/runs/placement.py`)."""

    folder: str
    """The current folder of the user."""
    is_here: bool = False
    """Whether they start there or not at all."""
    pool: str = ""
    """The pool on whose nodes they run; empty: they run on any node."""
    is_traced: bool = False
    """Whether the programs of its tasks run under `strace`."""
    only: tuple[str, ...] = ()
    until: tuple[str, ...] = ()
    """The part of the workflow that was asked for (`session/runs/part.py`)."""


class FlowOptions(NamedTuple):
    """What the run of a flow has in addition to its script (`flows/flow_workflow.py`)."""

    queue: str = "task"
    image: str | None = None
    env: tuple[tuple[str, str], ...] = ()
    mapped: tuple[str, ...] = ()
    """The arguments that other flows have provided."""
    registered: str = ""
    """The name under which the flow is registered; empty: the flow is not from the registry."""


class WorkflowSpec(Struct, tag=83):
    """A workflow blueprint. The tasks of each dag are separate (see `DagDefinition`), because the owner of the workflow
    run needs only the names of the dags."""

    name: str
    queue: str
    dags: tuple[str, ...]
    autostart: tuple[str, ...]
    dag_queues: tuple[str, ...]
    """The queue of each dag, in the order of `dags`."""
    clear_data_store: bool = True
    submitted: Submitted | None = None
    """None: the origin is unknown, so a retry must use the stored code."""
    loader: str = ""
    """The dag that stores the definitions of the others. It runs first, and `autostart` waits until it has completed.
    Empty: they were stored with the run."""
    imported: tuple[str, ...] | None = None
    """The paths in the snapshot of the script and of the modules that it had imported; None: they are unknown."""
    placement: Placement | None = None
    """None: the run is of an earlier version."""
    environment: str = ""
    """The one that was named for the whole run (`packing/environments.py`), which a retry keeps."""
    priority: int = 0
    """That of the run, which its retries and flows keep. Owners read `DagSpec.priority`."""
    flow: FlowOptions | None = None
    """The options of a flow or a flow of flows, which a retry keeps; None: it is another workflow."""
    argument_sources: tuple[ArgumentSource, ...] = ()
    """In the order in which they were given; empty: no parameter file is known."""
    folders: tuple[BoundFolder, ...] = ()
    """Those of its dags, which its retries and the runs of a schedule keep."""
    origin_host: str = ""
    """The host of the submitter, or the host through which a submitter without a node was connected."""
    project: Project | None = None
    """That of its dags, which its retries and the runs of a schedule keep."""


@reads_older_fields()
class DagDefinition(Struct, tag=84):
    """A dag with its pickled tasks, as it is stored: `{digest: bytes}`."""

    spec: DagSpec
    payloads: dict[str, bytes]


LOADER = "_load"
"""The name of the dag in `WorkflowSpec.loader`, and of its task."""

_MAX_NAMED = 10
"""The most tasks that a message about a cycle names."""


def check(spec: DagSpec) -> None:
    """Check that a dag satisfies invariant 1.

    Raises:
        InvalidGraph: a duplicate task name, an edge out of range, or a cycle (which is named).
    """
    tasks = Tasks.of(spec.tasks)
    has_mapped = any(shape.splits is not None for shape in tasks.kinds())
    mapped = [task.name for task in tasks if task.splits is not None] if has_mapped else []
    check_graph(spec.name, tasks.names, mapped, spec.edges)


def check_graph(dag: str, names: Sequence[str], mapped: Sequence[str], edges: Sequence[Edge]) -> None:
    """Check the same for the names of all tasks, and the names of the mapped ones.

    Raises: as `check`.
    """
    ordered = sorted(names)  # A set would take five times the memory.
    name = next(compress(ordered, map(eq, ordered, islice(ordered, 1, None))), None)
    if name is not None:
        raise InvalidGraph(dag, f"two tasks are named {name!r}; task names must be unique within a dag")
    for each in mapped:
        _check_instances(dag, each, names)
    for edge in edges:
        if not (0 <= edge.parent < len(names) and 0 <= edge.child < len(names)):
            raise InvalidGraph(dag, f"edge {edge.parent} -> {edge.child} names a task that the dag does not have")
    cycle = find_cycle(len(names), [(edge.parent, edge.child) for edge in edges])
    if cycle:
        path = [names[index] for index in cycle[:_MAX_NAMED]]
        path += [f"({len(cycle) - _MAX_NAMED} more)"] if len(cycle) > _MAX_NAMED else []
        raise InvalidGraph(dag, f"its tasks form a cycle: {' -> '.join([*path, path[0]])}")


def instance_name(name: str, index: int) -> str:
    """The name of an instance of the mapped task `name`."""
    return f"{name}[{index}]"


def _check_instances(dag: str, mapped: str, names: Sequence[str]) -> None:
    for name in names:
        if name.startswith(f"{mapped}[") and name.endswith("]"):
            raise InvalidGraph(dag, f"task {name!r} is named like an instance of the mapped task {mapped!r}")


def find_cycle(count: int, edges: list[tuple[int, int]]) -> list[int]:
    """The nodes of one cycle in order, or an empty list if there is none. The time is linear in nodes and edges (Kahn
    1962)."""
    if not edges:
        return []
    children: list[list[int]] = [[] for _ in range(count)]
    parents: list[list[int]] = [[] for _ in range(count)]
    for parent, child in edges:
        children[parent].append(child)
        parents[child].append(parent)
    waiting = [len(of) for of in parents]
    free = [index for index in range(count) if waiting[index] == 0]
    while free:
        for child in children[free.pop()]:
            waiting[child] -= 1
            if waiting[child] == 0:
                free.append(child)
    cyclic = [index for index in range(count) if waiting[index] > 0]
    if not cyclic:
        return []
    # Every tangled node has a tangled parent, so walking upwards must meet a node twice.
    steps: dict[int, int] = {}
    node = cyclic[0]
    while node not in steps:
        steps[node] = len(steps)
        node = next(parent for parent in parents[node] if waiting[parent] > 0)
    return list(reversed([each for each, step in steps.items() if step >= steps[node]]))


LISTS = "_lists"
"""The key for the lists of a mapped task, among the parts of its fingerprint."""
