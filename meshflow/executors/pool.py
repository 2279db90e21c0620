"""The assignment of tasks to executors and volumes.

Invariants:
1. A pool is immutable and changes no task: `place` returns a copy. So runs of the same template are independent.
2. `check` finds all errors in names before anything runs.
"""

import warnings
from collections.abc import Collection, Iterable, Mapping
from difflib import get_close_matches
from typing import Any, Self, TypeVar

from meshflow.config.document import Source, errors_in_file, path_of, read_document
from meshflow.errors import UsageError
from meshflow.models.task import BaseTask
from meshflow.moved import former_names
from meshflow.tasks.executor import BadExecutor, StepExecutor
from meshflow.tasks.step import Step
from meshflow.volumes.volume import BadVolume, Volume

T = TypeVar("T", bound=BaseTask)

_KEYS: dict[str, Any] = {"executors": [], "tasks": {}, "volumes": []}
"""The keys of a document, with the default values."""

DEFAULT_VOLUME = "default"
"""The name of the volume for executors without one."""


class UnknownExecutor(UsageError):
    """A task should run on an executor that is not declared."""


class UnknownVolume(UsageError):
    """An executor names a volume that is not declared."""


@former_names(warn_of_others="warn_of_unknown_tasks")
class ExecutorPool:
    """Declared executors and volumes, and the assignment of tasks to executors."""

    def __init__(
        self,
        executors: Iterable[StepExecutor | Mapping[str, Any]] = (),
        tasks: Mapping[str, str] | None = None,
        volumes: Iterable[Volume | Mapping[str, Any]] = (),
    ) -> None:
        """Executors and volumes can also be mappings, see `Executor.from_document`. `tasks` is `{task: executor}`. A
        task that is not in it runs on its own executor, or on the default executor of its kind.

        Raises:
            BadExecutor: the declaration of an executor is wrong, or two executors have the same name.
            BadVolume: the declaration of a volume is wrong.
        """
        self._executors: dict[str, StepExecutor] = {}
        for each in executors:
            executor = each if isinstance(each, StepExecutor) else StepExecutor.from_document(each)
            if executor.name in self._executors:
                raise BadExecutor(f"there are two executors with the name {executor.name!r}")
            self._executors[executor.name] = executor
        self._tasks = dict(tasks or {})
        self._volumes: dict[str, Volume] = {}
        for entry in volumes:
            volume = entry if isinstance(entry, Volume) else Volume.from_document(entry)
            if volume.name in self._volumes:
                raise BadVolume(f"there are two volumes with the name {volume.name!r}")
            self._volumes[volume.name] = volume

    @classmethod
    def from_document(cls, document: Mapping[str, Any]) -> Self:
        """The pool in a mapping: `executors` and `volumes` are lists, `tasks` is a mapping; see `POOL_SCHEMA`.

        Raises:
            BadExecutor: the mapping is not a pool.
            BadVolume: a volume in it is invalid.
        """
        if not isinstance(document, Mapping) or not document.keys() <= _KEYS.keys():
            keys = list(document) if isinstance(document, Mapping) else document  # Values may be secret.
            raise BadExecutor(f"a pool of executors has the keys {', '.join(_KEYS)}, not {keys!r:.200}")
        executors, tasks, volumes = (document.get(key, empty) for key, empty in _KEYS.items())
        if not isinstance(executors, list):
            raise BadExecutor(f"executors must be a list, not {executors!r:.80}")
        if not isinstance(volumes, list):
            raise BadExecutor("volumes must be a list, each of them with name and url")
        if not isinstance(tasks, Mapping) or not all(isinstance(name, str) and name for name in tasks.values()):
            raise BadExecutor(f"tasks must be a mapping from tasks to executors, not {tasks!r:.200}")
        return cls(executors, tasks, volumes)

    @classmethod
    def from_yaml(cls, source: Source) -> Self:
        """The pool in a file, in a text, or in a mapping with the same content.

        Raises:
            BadDocument, BadExecutor, BadVolume: the source is not a pool.
            OSError: the file cannot be read.
        """
        with errors_in_file(path_of(source), is_yaml=True):
            return cls.from_document(read_document(source, spelled=("env", "vars")))

    def get(self, task: BaseTask) -> StepExecutor:
        """The executor of a task: the one for its name, otherwise its own, otherwise the default of its kind.

        Raises:
            UnknownExecutor: the executor is not declared.
            UsageError: the executor has a kind that cannot run the task, or the kind of the task has no executors.
        """
        if not isinstance(task, Step):
            raise UsageError(f"task {task.name!r} is a {type(task).__name__}, which runs without an executor")
        if (named := self.named(task.name)) is not None:
            task.on(named)
            return named
        return task.executor or StepExecutor(task.kinds[0], task.kinds[0])

    def named(self, task: str) -> StepExecutor | None:
        """The executor that `tasks` has for this name; None: there is none.

        Raises:
            UnknownExecutor: the executor is not declared.
        """
        name = self._tasks.get(task)
        if name is not None and name not in self._executors:
            known = ", ".join(map(repr, self._executors)) or "none"
            raise UnknownExecutor(f"task {task!r} is to run on executor {name!r}; declared are: {known}")
        return None if name is None else self._executors[name]

    def place(self, task: T) -> T:
        """A copy of the task on its executor, with the volume of this executor. A task of a kind without executors is
        returned unchanged.

        Raises the exceptions of `get`, and:
            UnknownVolume: the task has files, and the volume of its executor is not declared.
        """
        if not isinstance(task, Step):
            return task
        executor = self.get(task)
        return task.on(executor, self._volume(task, executor) if task.has_files else None)

    def check(self, tasks: Iterable[BaseTask], names: Collection[str] = ()) -> None:
        """Refuse steps that cannot run, and warn of executors for missing tasks, because the pool may be for other
        workflows, too. `names` are the names of the values that the run will have: the parameters of the workflow, and
        the values that tasks of other kinds add to the data. Results of steps may be missing in it.

        Raises:
            UnresolvedName: a step needs a value that does not exist.

        And the exceptions of `place` and `Step.check`.
        """
        placed = [self.place(task) for task in tasks]
        self.warn_of_unknown_tasks([task.name for task in placed])
        steps = [task for task in placed if isinstance(task, Step)]
        known = {*names, *(name for step in steps for name in step.result_names)}
        for step in steps:
            step.check(known)

    def warn_of_unknown_tasks(self, tasks: Collection[str], stacklevel: int = 3) -> None:
        """Warn of executors for tasks that are not in `tasks`, because a misspelt name would let the task run
        elsewhere."""
        for name in self._tasks:
            if name not in tasks:
                close = get_close_matches(name, tasks, 1)
                suggestion = f"; did you mean {close[0]!r}?" if close else ""
                warnings.warn(
                    f"the pool has an executor for task {name!r}, and there is no such task{suggestion}",
                    stacklevel=stacklevel,
                )

    def _volume(self, task: Step, executor: StepExecutor) -> Volume | None:
        """The new volume of the task; None: the task keeps its own."""
        if executor.volume is None:
            return None if task.volume is not None else self._volumes.get(DEFAULT_VOLUME)
        if executor.volume not in self._volumes:
            known = ", ".join(map(repr, self._volumes)) or "none"
            raise UnknownVolume(
                f"task {task.name!r} has files on volume {executor.volume!r} of executor {executor.name!r}; declared "
                f"are: {known}"
            )
        return self._volumes[executor.volume]
