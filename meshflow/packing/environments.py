"""Decides in which environment each task of a dag runs, and locks the declared ones.

A task's own option comes first, then that of the submission, then that of its workflow function.
"""

import os
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field
from operator import attrgetter
from typing import Any, NamedTuple

from meshflow.models.job_needs import OfWorkflow, environment_name
from meshflow.models.option_table import HERE, NODE
from meshflow.models.task import BaseTask
from meshflow.protocol.environment import Environment
from meshflow.protocol.profile import Profile
from meshflow.protocol.software import PYTHON_PACKAGE
from meshflow.protocol.structs import replace
from meshflow.system.platforms import IS_LINUX


class Setting(NamedTuple):
    """What a task needs of its Python."""

    environment: Environment | None = None
    runs_functions: bool = False
    is_command: bool = False
    """Whether it runs no code of the user, so that any node will do."""
    is_anywhere: bool = False

    @property
    def digest(self) -> str:
        """That of its declared environment; empty: it has none."""
        return "" if self.environment is None else self.environment.digest

    def applied(self, profile: Profile) -> Profile:
        """The profile for it, from that of all code of its dag."""
        if self.environment is not None:
            kind = profile.kind and f"{profile.kind} {self.environment.digest}"
            declared = replace(profile, environment=self.environment, runs_functions=self.runs_functions)
            return replace(declared, software=None, kind=kind)
        if self.is_anywhere or profile.software is None:
            return replace(profile, software=None)
        if not self.is_command:
            return profile
        packages = tuple(each for each in profile.software.packages if each.name == PYTHON_PACKAGE)
        return replace(profile, software=replace(profile.software, packages=packages))


@dataclass
class Environments:
    """The declared environments of a submission or of a program's calls."""

    of_run: str = ""
    """A word or an absolute path; empty: the submission names none."""
    locks: dict[tuple[str, bool], Environment] = field(default_factory=dict)
    """By the option as it was written, and by whether functions run in it."""

    def setting(self, name: str, folder: str, *, runs_functions: bool) -> Setting:
        """The setting for an option, whose relative path starts at `folder`.

        Raises:
            UsageError: it cannot be locked.
        """
        if name == NODE or _is_drawing.get():
            return Setting(is_anywhere=True)
        if (name, runs_functions) not in self.locks:
            from meshflow.environments.locks import lock  # Most work declares none.

            self.locks[name, runs_functions] = lock(name, folder, runs_functions=runs_functions)
        return Setting(self.locks[name, runs_functions], runs_functions)

    def settings_of(self, tasks: Sequence[BaseTask], folder: str) -> Callable[[Any], Setting]:
        """Gives the setting for each task of a dag, of which these are all kinds. Raises as `setting`."""
        kinds = dict.fromkeys(map(self._kind_of, tasks))
        of_functions = [name for name, role in kinds if role == "function"]
        settings = {}
        for kind in kinds:
            name, role = kind
            if role == "builtin" and not name and len(of_functions) == 1:  # It gets the values of the functions.
                name = of_functions[0]
            if name:
                settings[kind] = self.setting(name, folder, runs_functions=name in of_functions)
            else:
                settings[kind] = Setting(is_command=role == "command" or (role == "builtin" and not of_functions))
        return lambda task: settings[self._kind_of(task)]

    def lock_all(self, tasks: Sequence[BaseTask], folder: str) -> None:
        """Fill `locks` for the tasks of a dag. Raises as `setting`."""
        if self.of_run or any(map(_environment_of, tasks)):
            self.settings_of(tasks, folder)

    def _kind_of(self, task: BaseTask) -> tuple[str, str]:
        own, role = task._job_environment, task._job_role
        name = own if own and not isinstance(own, OfWorkflow) else self.of_run or own[:]
        return name, "callbacks" if role == "command" and any(map(callable, vars(task).values())) else role


_environment_of = attrgetter("_job_environment")

_chosen: ContextVar[Environments | None] = ContextVar("environments")
_is_drawing = ContextVar("is_drawing", default=False)


def for_run(given: "str | os.PathLike[str] | None") -> Environments:
    """Those of a submission with this option. Raises UsageError: it names no environment."""
    name = environment_name("the submission", given)
    is_final = name in ("", HERE, NODE) or not IS_LINUX
    return Environments(name if is_final else os.path.abspath(os.path.expanduser(name)))


@contextmanager
def packing_with(environments: Environments | None) -> Iterator[None]:
    """Workflows of all kinds that are packed in this block have these environments."""
    token = _chosen.set(environments)
    try:
        yield
    finally:
        _chosen.reset(token)


@contextmanager
def drawing() -> Iterator[None]:
    """Workflows that are packed in this block will not run, so no installer is asked and no lock is written."""
    token = _is_drawing.set(True)
    try:
        yield
    finally:
        _is_drawing.reset(token)


def chosen() -> Environments:
    """Those for a workflow that is being packed."""
    return _chosen.get(None) or Environments()


class BoundFunction:
    """A function for calls in the environment with this digest. Nodes that would ignore this cannot load it."""

    def __init__(self, digest: str, function: Callable[..., object]) -> None:
        self._digest, self.__wrapped__ = digest, function

    def __call__(self, /, *arguments: object, **keywords: object) -> object:
        """Call the function."""
        return self.__wrapped__(*arguments, **keywords)
