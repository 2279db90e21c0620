"""Pickles tasks, and creates them again.

A task is pickled without the functions and classes that it uses. These are pickled once for all tasks that use the same
ones. Tasks and code are sent in *bundles*, `(Python version, code, {task name: task})`, each complete in itself and
about 64 KiB large. The key None contains the *origin* of the code, which is the snapshot that it imports from
(`sources/importer.py`). An empty name contains the environment variables that the script has set. If tasks differ from
the previous one only in their names, there is a single pickle, and `task` is this pickle with the attribute for the
name. So ten thousand tasks with the same callback need ten thousand names, two small pickles and a few payloads.
Large data is left out of these pickles (`pickling/run_data.py`).

Invariants:
1. A bundle, its data and the name of a task are enough to create the task again.
2. Two copies of a task share only classes, not even the globals of their functions. Each class exists once in a
   process, also if it comes with data, so that `isinstance` works.
"""

import copy
import os
import sys
import time
from collections import Counter
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from itertools import repeat
from types import FunctionType
from typing import Any

from meshflow.errors import PickleFailed, WorkflowImportError
from meshflow.ids import short_digest
from meshflow.interpreter import misfit, process_environment
from meshflow.interpreter.byte_code import makes_calls
from meshflow.interpreter.python_version import PYTHON, refuse_byte_code
from meshflow.models.action import Named
from meshflow.models.task_series import NAME, find_series
from meshflow.packing.copies import code_factory, is_simple, task_factory
from meshflow.packing.environments import Setting
from meshflow.pickling import class_states, random_streams, run_data
from meshflow.pickling.arrays import DeferredCall
from meshflow.pickling.pickler import (
    MAX_PAYLOAD_BYTES,
    TaskPickler,
    check_size,
    dump_simple,
    explain_unpicklable,
    format_error,
    loads,
    uses_unpicklable,
)
from meshflow.protocol import wire
from meshflow.protocol.project import Project
from meshflow.sources import importer, module_state
from meshflow.sources.importer import ActiveSnapshot, Origin, activate
from meshflow.sources.profiling import References
from meshflow.sources.snapshot import MOVED
from meshflow.sources.state import settings

FOLDER = "MESHFLOW_TASK_FOLDER"
"""The environment variable that contains the folder in which tasks start, if it is not that of their node."""

_SETTINGS: Any = b"mf:sets."
"""The key of the settings of libraries in a bundle. In stores of formats 2 to 5, it may be 0."""

_FINGERPRINTS: Any = 1
"""The key in a bundle for the fingerprints of its tasks with `cache`, with the whole context, which all versions use.
With receipts, each is a pair with their parts."""

_NARROWED: Any = 5
"""The key for those of commands, with only what reaches them."""

_INSTANCES: Any = 2
"""The key for large mapped tasks in the form for their instances, which need not unpickle the whole list."""
_LARGE_MAP_BYTES = 2048

_BOUND: Any = 3
"""The key which says that the tasks must not start in another folder than `FOLDER`."""

_DECLARED: Any = 4
"""The key for the digest of the declared environment of its tasks. It is part of the stored form."""

_CONTEXT: Any = 6
"""The key for the encoded `CallContext`."""

_PROJECT: Any = 7
"""The key for the encoded `Project`. Earlier versions ignore it."""

_REFERENCE_BYTES = 8
"""The size of a reference to a pickle that the bundle already contains."""

_CHUNK_STEP = 64
"""The number of similar tasks that are added to a bundle at once."""

_BUNDLE_BYTES = 64 * 1024
"""A bundle is complete at this size. A larger value means fewer payloads in the store, but a node receives more bytes
for the first task of a bundle."""

_UNPICKLABLE_HINT = "; make it in the task, or once per process in a function with @functools.cache"


class EnvironmentDigest(str):
    """Versions that would ignore a declared environment lack this class, and so cannot load the bundle."""

    __slots__ = ()


def pack_tasks(
    tasks: Sequence[Named],
    *,
    max_bytes: int = MAX_PAYLOAD_BYTES,
    origin: Origin | None = None,
    environment: Mapping[str, str] | None = None,
    library_settings: settings.PickledSettings | None = None,
    references: References | None = None,
    fingerprints: Mapping[str, tuple[str, str, Mapping[str, str] | None]] | None = None,
    series: Sequence[range] = (),
    setting_of: Callable[[Named], Setting] = lambda _: Setting(),
    call_context: bytes = b"",
) -> tuple[list[str], dict[str, bytes]]:
    """The digest of the bundle with each task, in the order of `tasks`, and the bundles by digest. `origin` describes
    the files from which the code imports; None: only installed packages. `environment` contains variables for the code,
    and `library_settings` settings of libraries. What the code refers to is added to `references`. `fingerprints` has
    `Fingerprints.for_cache` of the tasks with `cache`, by name. `series` is the result of `find_series`, if the caller
    has it. Tasks share a bundle only if `setting_of` is the same for them.

    The names of the tasks must be unique.

    Raises:
        PickleFailed: a task cannot be pickled or is too large; the message names the task and the part that causes it.
    """
    digests = [""] * len(tasks)
    bundles: dict[str, bytes] = {}
    names = [task.name for task in tasks]
    instances: dict[str, bytes] = {}
    series = series or find_series(tasks, names)
    for code, first, group in _group_by_code(tasks, names, series, instances, setting_of):
        shared = _dump_code(code, first, references or References())
        for members in _chunks(group, names, len(shared), max_bytes):
            content: dict[Any, Any] = {}
            for indices, packed in members:
                content.update(zip(names[indices.start : indices.stop], repeat(packed)))
            if fingerprints:
                for name in [each for each in content if each in fingerprints]:
                    narrowed, whole, parts = fingerprints[name]
                    content.setdefault(_FINGERPRINTS, {})[name] = whole if parts is None else (whole, parts)
                    if narrowed != whole:
                        content.setdefault(_NARROWED, {})[name] = narrowed
            if slim := instances and {name: instances[name] for name in content if name in instances}:
                content[_INSTANCES] = slim
            if origin is not None:
                content[None] = tuple(origin)
            if environment:
                content[""] = dict(environment)
            if library_settings:
                content[_SETTINGS] = dict(library_settings)
            if call_context:
                content[_CONTEXT] = call_context
            if declared := setting_of(first).digest:
                content[_DECLARED] = EnvironmentDigest(declared)
            bundle = dump_simple((PYTHON, shared, content))
            bundles[digest := short_digest(bundle)] = bundle
            for indices, _ in members:
                digests[indices.start : indices.stop] = [digest] * len(indices)
    return digests, bundles


def bound_to_folder(bundle: bytes, folder: str) -> tuple[str, bytes]:
    """A bundle, after its digest, whose tasks start in this folder or not at all. A folder of the script comes first.
    Their results are cached apart from those of other folders; steps with receipts have folders of their own."""
    python, code, content = loads(bundle)
    _extend_fingerprints(content, folder)
    bundle = dump_simple((python, code, content | {"": {FOLDER: folder, **content.get("", {})}, _BOUND: True}))
    return short_digest(bundle), bundle


def in_project(bundle: bytes, project: bytes) -> tuple[str, bytes]:
    """A bundle, after its digest, whose tasks start in this encoded `Project`. Their fingerprints stay, because the
    record of a task says whether it depends on its folder."""
    python, code, content = loads(bundle)
    bundle = dump_simple((python, code, content | {_PROJECT: project}))
    return short_digest(bundle), bundle


def with_snapshot(bundle: bytes, snapshot: str) -> tuple[str, bytes]:
    """A bundle, after its digest, whose tasks import from another snapshot of the same folders. Their results are
    cached apart."""
    python, code, content = loads(bundle)
    _extend_fingerprints(content, snapshot)
    bundle = dump_simple((python, code, content | {None: tuple(Origin(*content[None])._replace(snapshot=snapshot))}))
    return short_digest(bundle), bundle


def _extend_fingerprints(content: dict[Any, Any], text: str) -> None:
    names = [name for name, each in content.get(_FINGERPRINTS, {}).items() if each and type(each) is str]
    for fingerprints in (content.get(_FINGERPRINTS, {}), content.get(_NARROWED, {})):
        fingerprints.update({name: f"{fingerprints[name]} {text}" for name in names if name in fingerprints})


def load_task(data: bytes, name: str) -> Any:
    """The task `name` of a bundle, created anew. To create several tasks of one bundle, use `Bundle`."""
    return Bundle(data).task(name)


class Bundle:
    """Tasks that `pack_tasks` has packed. Keeping this object saves some of the work for the next task of the same
    digest."""

    def __init__(self, data: bytes) -> None:
        self._python: str
        self._code: bytes
        self._tasks: dict[str, _Packed]
        self._python, self._code, self._tasks = loads(data)
        origin: Any = self._tasks.pop(None, None)
        self._fingerprints: Any = self._tasks.pop(_FINGERPRINTS, {})
        self._narrowed: Any = self._tasks.pop(_NARROWED, {})
        instances: Any = self._tasks.pop(_INSTANCES, {})
        self._instances: dict[str, bytes] = instances
        self._tasks.pop(_DECLARED, None)
        self.call_context: Any = self._tasks.pop(_CONTEXT, b"")
        self._last_code: Sequence[object] = ()
        self._environment: Any = self._tasks.pop("", {})
        self._settings: Any = self._tasks.pop(_SETTINGS, None) or self._tasks.pop(0, {})
        self.folder: str = self._environment.pop(FOLDER, "")
        """The folder that its script or an argument has chosen; empty: none."""
        self.enters_folder = True
        """Whether `task` changes to that folder."""
        self._project: Any = self._tasks.pop(_PROJECT, b"")
        self._is_bound = bool(self._tasks.pop(_BOUND, False))
        self._origin = None if origin is None else Origin(*origin)
        self._active: ActiveSnapshot | None = None
        """The snapshot that was active when the code was created; None: there was none."""
        self._make_code: Callable[[], list[object]] | None = None
        """None before the first task is created."""
        self.may_draw = True
        """False: its functions call nothing, so they draw no random numbers. Seeding would take longer than they."""
        self._patches: module_state.Patches | None = None
        self._copiers: dict[str, Callable[[], object]] = {}
        """For mapped tasks whose instances need not be unpickled (`Step.copier`)."""
        self._factories: dict[bytes, Callable[[Sequence[object]], object] | None] = {}
        """For each pickle that tasks share, the function that creates these tasks; None: it must be unpickled each
        time."""

    @property
    def origin(self) -> Origin | None:
        """The files from which its code imports; None: only installed packages."""
        return self._origin

    @property
    def project(self) -> Project | None:
        """None: its tasks start in `folder`, or else in the folder of their node."""
        return wire.decode(Project, self._project) if self._project else None

    @property
    def roots(self) -> tuple[str, ...]:
        """The folders from which its files were taken."""
        return () if self._origin is None else self._origin.roots

    def import_like(self, other: "Bundle") -> None:
        """Let its tasks have the modules, variables and settings of another bundle."""
        self._origin, self._environment, self._settings = other._origin, other._environment, other._settings

    def task(self, name: str, is_instance: bool = False) -> Any:
        """The task `name`, created anew with its own functions. `is_instance`: it need not have its lists.

        Raises:
            WorkflowImportError: it cannot be created here, usually because a module is missing.
        """
        if self._is_bound and importer.provider is not None and not os.access(f"{self.folder}/.", os.X_OK):
            raise WorkflowImportError(
                f"task {name!r} was submitted with --here, but host {os.uname().nodename} has no folder {self.folder}"
            )
        class_states.is_loading_task = True
        try:
            if self._python != PYTHON:
                refuse_byte_code(run_data.filled(self._code)[0], self._python)
            process_environment.sent_variables = {} if importer.provider is None else self._environment
            if (self._environment or self.folder) and importer.provider is not None:
                process_environment.set_variables(self._environment)  # The process takes both back after the task.
                if "TZ" in self._environment or process_environment.REMOVED in self._environment:
                    time.tzset()
                if self.enters_folder:
                    self._enter_folder()
            active = activate(self._origin)
            if importer.provider is not None:
                settings.apply(self._settings)
            if active is not self._active:
                self._make_code, self._active = None, active
                self._factories.clear()
                self._copiers.clear()
            is_first = self._make_code is None
            if self._make_code is None:
                self._make_code = code_factory(run_data.loads(self._code)) or partial(run_data.loads, self._code)
            packed, code = (is_instance and self._instances.get(name)) or self._tasks[name], self._make_code()
            if is_first:
                self._patches = module_state.find_patches(code, (self._code, active))
                self.may_draw = _may_draw(code)
            module_state.current, self._last_code = self._patches, code
            if active is not None:
                active.code = code
            if is_instance and name in self._copiers:
                return self._copiers[name]()
            if isinstance(packed, bytes):
                task = run_data.loads(packed, code)
                if is_instance and getattr(task, "is_reusable", False) and not random_streams.code_streams:
                    return self._copiers.setdefault(name, task.copier())()
                return task
            return self._clone(*packed, name, code)
        except run_data.ArgumentsRemoved:
            raise
        except Exception as exc:  # Unpickling runs the user's code and imports; anything may come out of it.
            raise WorkflowImportError(
                f"task {name!r} cannot be loaded on this node: {format_error(exc)}; {self._hint()}"
            ) from exc
        finally:
            class_states.is_loading_task = False

    def _enter_folder(self) -> None:
        try:
            os.chdir(self.folder or ".")
        except OSError as problem:  # It may be on another host.
            if self.folder and self._make_code is None:
                print(f"relative paths start at the folder of this node: {problem}", file=sys.stderr)

    def environment_and_settings(self) -> tuple[dict[str, str], dict[str, bytes]]:
        """The environment variables and the pickled settings of libraries for its tasks."""
        return dict(self._environment), dict(self._settings)

    def pack_called(
        self,
        tasks: Sequence[Named],
        fingerprints: Mapping[str, tuple[str, str, Mapping[str, str] | None]],
        setting_of: Callable[[Any], Setting],
        *,
        is_warm: bool,
    ) -> tuple[list[str], dict[str, bytes]]:
        """As `pack_tasks`, for tasks that one of its tasks calls. They get its snapshot, variables and folder."""
        digests, bundles = pack_tasks(
            tasks,
            origin=self._origin,
            environment=self._environment | ({FOLDER: self.folder} if self.folder else {}),
            library_settings=self._settings,
            references=References(is_warm=is_warm),
            fingerprints=fingerprints,
            setting_of=setting_of,
            call_context=self.call_context,
        )
        placed = {digest: (digest, bundle) for digest, bundle in bundles.items()}
        if self._is_bound:
            placed = {digest: bound_to_folder(bundle, self.folder) for digest, (_, bundle) in placed.items()}
        if self._project:
            placed = {digest: in_project(bundle, self._project) for digest, (_, bundle) in placed.items()}
        return [placed[digest][0] for digest in digests], dict(placed.values())

    def pop_code(self) -> Sequence[object]:
        """The functions and classes of the last task, to which the bundle then no longer refers."""
        code, self._last_code = self._last_code, ()
        return code

    def fingerprints(self, name: str, digest: str) -> tuple[str, str]:
        """The fingerprint of a task with `cache`, and its former one. Bundles of version 0.1.0 have none; there it is
        their `digest`."""
        found = self._fingerprints.get(name, f"{digest}/{name}")
        whole = found[0] if type(found) is tuple else found
        return self._narrowed.get(name, whole), whole

    def is_cached(self, name: str) -> bool:
        """Whether the task has `cache`."""
        return name in self._fingerprints

    def receipt_parts(self, name: str) -> Mapping[str, str] | None:
        """The digests for the receipts of a task; None: it has no receipts."""
        found = self._fingerprints.get(name)
        return found[1] if type(found) is tuple else None

    @property
    def script_folder(self) -> str:
        """The folder from which its code was submitted; empty: there is none."""
        return self._origin.roots[0].partition(MOVED)[0] if self._origin and self._origin.roots else ""

    def _clone(self, pickled: bytes, attribute: str, name: str, code: list[object]) -> Any:
        """A task that differs only in its name from the pickled one."""
        if pickled not in self._factories:
            self._factories[pickled] = task_factory(run_data.loads(pickled, code), code)
        make = self._factories[pickled]
        task = run_data.loads(pickled, code) if make is None else make(code)
        vars(task)[attribute] = name
        return task

    def _hint(self) -> str:
        if self._python != PYTHON:
            return f"it was submitted from Python {self._python} and this node runs {PYTHON}; use the same on both"
        return misfit.advice() or (
            "modules that a workflow imports must be installed on a node, or lie next to the workflow's file when "
            "it is submitted"
        )


_Packed = bytes | tuple[bytes, str]
"""A pickled task; or the pickle of a similar task, and the attribute that contains the name."""

_Members = list[tuple[range, _Packed]]
"""Places of tasks, and the form of each of these in a bundle."""


def _may_draw(code: Sequence[object]) -> bool:
    given = [
        each for each in code if not (isinstance(each, type) and str(each.__module__).startswith("meshflow.tasks."))
    ]
    return not given or any(type(each) is not FunctionType or makes_calls(each.__code__) for each in given)


def _group_by_code(
    tasks: Sequence[Named],
    names: Sequence[str],
    series: Sequence[range],
    instances: dict[str, bytes],
    setting_of: Callable[[Named], Setting],
    shared: Collection[int] = (),
) -> list[tuple[list[object], Named, _Members]]:
    """The pickled tasks, in groups that use the same functions and classes. Each group has this code, its first task,
    and all its tasks. The groups are in order of first appearance. `instances` gets the entries for `_INSTANCES`.

    A random generator that several tasks or instances get as an argument gives each of them its own stream. `shared`
    has the `id` of these, if they are known already."""
    pickler = TaskPickler(run_data.Output())
    users = Counter[int]()
    groups: dict[tuple[object, ...], tuple[list[object], Named, _Members]] = {}
    for indices in series:
        is_series = len(indices) > 1 and is_simple(type(tasks[indices[0]]))
        for index in indices[:1] if is_series else indices:
            task = tasks[index]
            pickler.shared = shared
            try:
                data, form = _dump_task(pickler, task, is_alone=len(tasks) == 1)
            except Exception as exc:  # A user's __reduce__ may raise anything.
                raise _pickle_error(task, exc) from exc
            if pickler.generators:
                users.update([*map(id, pickler.generators)] * (2 if is_series else 1))
                users.update(map(id, _shared_generators(task)))
                pickler.generators.clear()
            size_bytes = pickler.output.size_bytes
            if size_bytes > _LARGE_MAP_BYTES and hasattr(form, "for_instances"):
                slim = pickler.dump_variant(form.for_instances())
                if 2 * pickler.output.size_bytes < size_bytes or run_data.is_outline(data):
                    instances[names[index]] = slim
                pickler.generators.clear()
            # The ids stay unique because the groups keep the code alive.
            members = groups.setdefault((setting_of(task), *map(id, pickler.code)), (pickler.code, task, []))[2]
            members.append((range(index, index + 1), data))
            if is_series:
                members.append((indices[1:], (data, NAME)))
            if size_bytes > _BUNDLE_BYTES:  # The memo has grown, and clearing it would take long.
                pickler = TaskPickler(run_data.Output())
    if not shared and (found := {each for each, count in users.items() if count > 1}):
        return _group_by_code(tasks, names, series, instances, setting_of, found)
    return list(groups.values())


def _dump_task(pickler: TaskPickler, task: Named, *, is_alone: bool) -> tuple[bytes, Named]:
    """The pickle of a task, and the form of it that was pickled. Large arguments that are no buffers, such as lists,
    are pickled apart. So all tasks that have one share its data."""
    pickler.output.allows_bulk = is_alone or "_keywords" not in vars(task)
    try:
        with suppress(run_data.Bulky):
            return pickler.dump_task(task), task
    finally:
        pickler.output.allows_bulk = True
    form = copy.copy(task)
    parts, given = vars(form), [*vars(task).get("_arguments", ()), *vars(task)["_keywords"].values()]
    apart = {key: _apart(each) for key, each in {id(each): each for each in given}.items()}
    parts["_keywords"] = {name: apart[id(each)] for name, each in parts["_keywords"].items()}
    if "_arguments" in parts:
        parts["_arguments"] = tuple(apart[id(each)] for each in parts["_arguments"])
    return pickler.dump_task(form), form


def _apart(value: object) -> object:
    """What stands for an argument in the pickle of its task. The streams of random generators differ between tasks."""
    pickler = TaskPickler(run_data.Output())
    data = pickler.dump_task(value)
    is_apart = run_data.is_outline(data) and not pickler.generators
    return DeferredCall(run_data.loads, data, pickler.code) if is_apart else value


def _shared_generators(task: Named) -> list[object]:
    """The random generators among the arguments that all instances of a mapped task get."""
    parts = vars(task)
    arguments = [*parts["_arguments"], *parts["_keywords"].values()] if "_lists" in parts else []
    return [each for value in arguments for each in random_streams.generators_in(value)]


def _dump_code(code: list[object], user: Named, references: References) -> bytes:
    try:
        return references.dump(code)
    except Exception as exc:  # The code mentions values of the user, with whatever they do when pickled.
        raise _pickle_error(user, exc) from exc


def _chunks(group: _Members, names: Sequence[str], code_bytes: int, max_bytes: int) -> Iterator[_Members]:
    """The group in pieces of about `_BUNDLE_BYTES`. If their common code is larger, the pieces have the size of the
    code."""
    chunk: _Members = []
    size, full = 0, max(_BUNDLE_BYTES, code_bytes)
    for indices, packed in group:
        if isinstance(packed, bytes):
            check_size(f"task {names[indices[0]]!r}", code_bytes + len(packed), max_bytes)
        each_bytes = len(packed) if isinstance(packed, bytes) else _REFERENCE_BYTES
        for start in range(0, len(indices), _CHUNK_STEP):
            if size >= full:
                yield chunk
                chunk, size = [], 0
            part = indices[start : start + _CHUNK_STEP]
            chunk.append((part, packed))
            size += sum(map(len, names[part.start : part.stop])) + each_bytes * len(part)
    yield chunk


def _pickle_error(task: Named, error: Exception) -> PickleFailed:
    """The error for a task that cannot be pickled. It names the attribute that causes it, if there is a single one."""
    for attribute, value in vars(task).items():
        if reason := explain_unpicklable(value):
            hint = _UNPICKLABLE_HINT if uses_unpicklable(value) else ""
            return PickleFailed(f"task {task.name!r}", f"its {attribute.lstrip('_')}: {reason}{hint}")
    return PickleFailed(f"task {task.name!r}", format_error(error))
