"""The fingerprint of a task: a digest of its code, its arguments, and what its script has set for all tasks.

Retry, cache and steps use this one fingerprint. A result holds as long as the fingerprint, the inputs of the task and
its observed dependencies (`dependencies/`) are the same. For a task that only runs programs, the context counts as far
as it reaches them (`reach.py`).
"""

import os
from collections.abc import Callable, Iterable, Mapping
from itertools import islice
from typing import Any, NamedTuple, Protocol

from meshflow.fingerprints.digest import Describer, digest_of
from meshflow.fingerprints.module_state import ModuleState, module_state_of
from meshflow.fingerprints.reach import CURRENT_FOLDER, ENVIRONMENT, VARIABLE, Reach, reaching
from meshflow.hashes import blake2b
from meshflow.interpreter import process_environment
from meshflow.interpreter.python_version import PYTHON
from meshflow.pickling.initializer import Initialized
from meshflow.protocol.graph import LISTS, OF_LISTS, Ingredients

_DIGITS = 24
"""There may be a hundred thousand fingerprints, and they are keys of the cache."""
_INGREDIENT_BYTES = 3

_MAX_EXPLAINED = 128
"""The number of tasks of a dag whose ingredients are noted, and of the ingredients of each."""

_PER_TASK_ATTRIBUTES = ("_name", "_job_options", "_job_needs")
"""Attributes that may differ between tasks, and do not count as their content."""

OWN_FUNCTIONS = ("its function", "its callback", "its func")
"""The ingredient for the task's own function has no name."""

Context = Mapping[str, object]
"""What holds for all tasks of a script, by names for users: variables, the folder, settings of libraries."""


class Task(Protocol):
    """What a fingerprint needs of a `BaseTask`."""

    def made_of(self) -> dict[str, object]:
        """All that affects the result, except the name, the options and the inputs: `BaseTask.fingerprint_parts`."""

    def label_parts(self, content: Mapping[str, object]) -> dict[str, object]:
        """These attributes, by names for users."""

    def receipt_parts(self) -> dict[str, object] | None:
        """Those that count for its receipt; None: it has none."""

    def _command_reach(self) -> Reach | None: ...


class Fingerprint(NamedTuple):
    """That of one task; empty if it cannot be computed."""

    digest: str
    """The lists of a mapped task have their own, after `OF_LISTS`."""
    ingredients: Ingredients
    whole: str
    """The digest with the whole context, by which earlier versions know the task and its results."""


class Fingerprints:
    """Computes the fingerprints of tasks with a common context. `environment_of` returns the digest of a task's
    declared environment; empty: it has none."""

    def __init__(self, context: Context | None = None, environment_of: Callable[[Any], str] = lambda _: "") -> None:
        self._environment_of = environment_of
        self._describer = Describer()
        self._max_explained = _MAX_EXPLAINED
        self._context = {name: digest_of(value) for name, value in (context or {}).items()}
        self.salt = _salt(PYTHON, self._context)
        """A text that is different for each context."""
        self._cache: dict[tuple[object, ...], Fingerprint] = {}
        self._receipts: dict[tuple[tuple[str, str], ...], dict[str, str]] = {}
        self._tasks: list[Task] = []
        """Those that were described, so that no other object gets the id of one of their attributes."""

    @classmethod
    def for_calls(
        cls, context_digests: Mapping[str, str], environment_of: Callable[[Any], str], describer: Describer
    ) -> "Fingerprints":
        """Those for tasks that a task calls, with the `context_digests` of the submission, and without ingredients."""
        found = cls(None, environment_of)
        found._describer = describer
        found._context, found.salt, found._max_explained = dict(context_digests), _salt(PYTHON, context_digests), 0
        return found

    @property
    def context_digests(self) -> dict[str, str]:
        """The digest of each part of the context."""
        return self._context

    @property
    def ingredients(self) -> Ingredients:
        """Those of the whole context."""
        return _shortened({name: digest.encode() for name, digest in self._context.items()})

    def digest_of(self, value: object) -> str:
        """As `Describer.digest`."""
        return self._describer.digest(value)

    def module_state(self, tasks: Iterable[Task], script: str) -> ModuleState:
        """That of the modules which these tasks use, other than `script`."""
        for task in tasks:
            self.of(task)
        return module_state_of(self._describer, script)

    def of(self, task: Task) -> Fingerprint:
        """The fingerprint of a task without its name, options and inputs."""
        content = vars(task)  # Tasks with the same objects have the same fingerprint.
        key = (
            type(task),
            *content,
            *[id(value) for name, value in content.items() if name not in _PER_TASK_ATTRIBUTES],
        )
        if key not in self._cache:
            self._tasks.append(task)
            try:
                self._cache[key] = self._compute(task)
            except Exception:  # A user's __reduce__ may raise anything.
                self._cache[key] = Fingerprint("", {}, "")
        return self._cache[key]

    def for_cache(self, task: Task) -> tuple[str, str, dict[str, str] | None]:
        """The `digest` and `whole` without the lists of a mapped task, of which each instance gets only its row. For a
        task with receipts, also the digests of their parts, with the whole context. Such a task works in a new
        folder."""
        found = self.of(task)
        digest, whole = found.digest.partition(OF_LISTS)[0], found.whole.partition(OF_LISTS)[0]
        parts = task.receipt_parts() if digest else None
        if parts is None:
            return digest, whole, None
        digests = {name: each[:_DIGITS] for name, each in self._context.items() if name != CURRENT_FOLDER}
        digests |= {name: self._describer.digest(value)[:_DIGITS] for name, value in parts.items()}
        digests |= self._environment(task)
        return digest, whole, self._receipts.setdefault(tuple(digests.items()), digests)

    def _compute(self, task: Task) -> Fingerprint:
        content, environment, reach = task.made_of(), self._environment(task), task._command_reach()
        context = reaching(self._context | environment, reach)
        ingredients = self._ingredients(task, content, context) if len(self._cache) < self._max_explained else {}
        lists = OF_LISTS + self._describer.digest(content.pop(LISTS))[:_DIGITS] if LISTS in content else ""
        parts = [*content.items(), *environment.items()]
        digest = whole = self._describer.digest((self.salt, type(task), parts))[:_DIGITS] + lists
        if reach is not None:
            salt = _salt(PYTHON if reach.may_run_python else "", context)
            digest = self._describer.digest((salt, type(task), parts))[:_DIGITS] + lists
        return Fingerprint(digest, ingredients, whole)

    def _environment(self, task: Task) -> dict[str, str]:
        return {ENVIRONMENT: digest} if (digest := self._environment_of(task)) else {}

    def _ingredients(self, task: Task, content: Mapping[str, object], context: Mapping[str, str]) -> Ingredients:
        found = {name: digest.encode() for name, digest in context.items()}
        for name, value in task.label_parts(content).items():
            found[name], parts = self._describer.outline(value)
            for index, (label, digest) in enumerate(parts):
                is_own = not index and name in OWN_FUNCTIONS
                found["" if is_own else label] = found.get("" if is_own else label, b"") + digest
        return _shortened(found)


def _salt(python: str, context: Mapping[str, str]) -> str:
    return repr((python, sorted(context.items())))


def _shortened(digests: Mapping[str, bytes]) -> Ingredients:
    first = islice(digests.items(), _MAX_EXPLAINED)
    return {name: blake2b(digest, digest_size=_INGREDIENT_BYTES).hexdigest() for name, digest in first}


def function_fingerprint(function: Callable[..., object], context: Context) -> str:
    """The fingerprint of a function that a program calls. Raises all exceptions of a user's `__reduce__`."""
    content = function.fingerprint_parts if isinstance(function, Initialized) else function
    return digest_of((PYTHON, content, sorted(context.items())))


def variables_context(variables: Mapping[str, str]) -> Context:
    """The context for the environment variables that a script or program has set. A package sets its own only at its
    first import, which the next submission of the same program does not see."""
    packages = {os.fsdecode(name): os.fsdecode(text) for name, text in process_environment.package_variables.items()}
    return {VARIABLE + name: text for name, text in variables.items() if packages.get(name) != text}
