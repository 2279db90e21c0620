"""The fingerprint of a task: a digest of its code, its arguments, and what its script has set for all tasks.

Retry, cache and steps use this one fingerprint. A result holds as long as the fingerprint, the inputs of the task and
its observed dependencies (`dependencies/`) are the same.
"""

import os
from collections.abc import Callable, Mapping
from hashlib import blake2b
from typing import Any, Protocol

from meshflow.fingerprints.digest import Describer, digest_of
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

_OWN_FUNCTIONS = ("its function", "its callback", "its func")
"""The ingredient for the task's own function has no name."""

CURRENT_FOLDER = "the current folder"
"""Its name in the context."""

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


class Fingerprints:
    """Computes the fingerprints of tasks with a common context. `environment_of` returns the digest of a task's
    declared environment; empty: it has none."""

    def __init__(self, context: Context | None = None, environment_of: Callable[[Any], str] = lambda _: "") -> None:
        self._environment_of = environment_of
        self._describer = Describer()
        self._context = {name: digest_of(value) for name, value in (context or {}).items()}
        self._salt = repr((PYTHON, sorted(self._context.items())))
        self._cache: dict[tuple[object, ...], tuple[str, Ingredients]] = {}
        self._receipts: dict[tuple[tuple[str, str], ...], dict[str, str]] = {}
        self._tasks: list[Task] = []
        """Those that were described, so that no other object gets the id of one of their attributes."""

    @property
    def salt(self) -> str:
        """A text that is different for each context."""
        return self._salt

    def of(self, task: Task) -> tuple[str, Ingredients]:
        """The fingerprint of a task without its name, options and inputs, and its ingredients; empty if it cannot be
        computed. The lists of a mapped task have their own digest, after `OF_LISTS`."""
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
                self._cache[key] = "", {}
        return self._cache[key]

    def for_cache(self, task: Task) -> str | tuple[str, dict[str, str]]:
        """The fingerprint without the lists of a mapped task, of which each instance gets only its row. For a task with
        receipts, also the digests of their parts. Such a task works in a new folder."""
        fingerprint = self.of(task)[0].partition(OF_LISTS)[0]
        if not fingerprint or (parts := task.receipt_parts()) is None:
            return fingerprint
        digests = {name: digest[:_DIGITS] for name, digest in self._context.items() if name != CURRENT_FOLDER}
        digests |= {name: self._describer.digest(value)[:_DIGITS] for name, value in parts.items()}
        digests |= self._environment(task)
        return fingerprint, self._receipts.setdefault(tuple(digests.items()), digests)

    def _compute(self, task: Task) -> tuple[str, Ingredients]:
        content = task.made_of()
        ingredients = self._ingredients(task, content) if len(self._cache) < _MAX_EXPLAINED else {}
        lists = OF_LISTS + self._describer.digest(content.pop(LISTS))[:_DIGITS] if LISTS in content else ""
        parts = [*content.items(), *self._environment(task).items()]
        return self._describer.digest((self._salt, type(task), parts))[:_DIGITS] + lists, ingredients

    def _environment(self, task: Task) -> dict[str, str]:
        return {"its declared environment": digest} if (digest := self._environment_of(task)) else {}

    def _ingredients(self, task: Task, content: Mapping[str, object]) -> Ingredients:
        found = {name: digest.encode() for name, digest in (self._context | self._environment(task)).items()}
        for name, value in task.label_parts(content).items():
            found[name], parts = self._describer.outline(value)
            for index, (label, digest) in enumerate(parts):
                is_own = not index and name in _OWN_FUNCTIONS
                found["" if is_own else label] = found.get("" if is_own else label, b"") + digest
        if len(found) > _MAX_EXPLAINED:
            found = dict(list(found.items())[:_MAX_EXPLAINED])
        return {name: blake2b(digest, digest_size=_INGREDIENT_BYTES).hexdigest() for name, digest in found.items()}


def function_fingerprint(function: Callable[..., object], context: Context) -> str:
    """The fingerprint of a function that a program calls. Raises all exceptions of a user's `__reduce__`."""
    content = function.fingerprint_parts if isinstance(function, Initialized) else function
    return digest_of((PYTHON, content, sorted(context.items())))


def variables_context(variables: Mapping[str, str]) -> Context:
    """The context for the environment variables that a script or program has set. A package sets its own only at its
    first import, which the next submission of the same program does not see."""
    packages = {os.fsdecode(name): os.fsdecode(text) for name, text in process_environment.package_variables.items()}
    return {f"variable {name}": text for name, text in variables.items() if packages.get(name) != text}
