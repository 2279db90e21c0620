"""Protects against code that reads a parameter file itself, and so misses the values that override the file.

A step that declares or gets the file is refused. Other code that may read it gets a warning, because it may use only
other values of the file, or not read it at all.
"""

import logging
import os
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any

from meshflow.attempts.attempt import TaskAttempt
from meshflow.client.file_mentions import code_naming, names_file
from meshflow.dependencies.literals import paths_in
from meshflow.errors import UsageError
from meshflow.models.nested_arguments import named_parts
from meshflow.models.workflow import Workflow, resolve_arguments
from meshflow.packing.submission import Submission
from meshflow.sources.script import current_folder

_Keys = tuple[str, ...]

_log = logging.getLogger(__name__)


def check_overrides(
    submission: Submission, file: str, content: Mapping[str, Any] | None, overrides: Sequence[_Keys]
) -> None:
    """Warn of code that may miss these overrides of a file. `content` has the arguments in it; None: they are unknown.

    Raises:
        UsageError: a step reads the file, and does not also get the overriding argument.
    """
    equal = [] if content is None else _with_equal_values(submission, content, overrides)
    changed = [keys for keys in overrides if keys not in equal]
    if not changed:
        return
    for step in [step for path, steps in submission.readers.items() if _includes(path, file) for step in steps]:
        given = TaskAttempt.given_names(step)
        if missed := [keys for keys in changed if given.isdisjoint(keys)]:
            raise UsageError(
                f"task {step.name!r} reads {file}, so it would miss the override of {'.'.join(missed[0])}; "
                "change the value in that file, or pass the value to the task"
            )
    places = [*map(_short_name, code_naming(submission, file))]
    values = submission.arguments.values()
    if names_file([*paths_in(values), *(each for each in values if isinstance(each, str))], file):
        places.append("an argument")
    if places:
        _log.warning(
            "note: %s may lead to %s, and code that reads this file misses the override of %s; change the value in "
            "that file, or use the argument of the workflow",
            *(places[0], _short_name(file), ", ".join(dict.fromkeys(map(".".join, changed)))),
        )


def _short_name(path: str) -> str:
    return path.removeprefix(os.path.join(current_folder(), ""))


def _includes(path: str, file: str) -> bool:
    """Whether a path of `Submission.readers` is this file, or an input folder above it."""
    if path.endswith("/"):
        return os.path.realpath(file).startswith(f"{os.path.realpath(path)}/")
    return os.path.basename(path) == os.path.basename(file) and os.path.realpath(path) == os.path.realpath(file)


def _with_equal_values(submission: Submission, content: Mapping[str, Any], overrides: Sequence[_Keys]) -> list[_Keys]:
    """Those at which the run has the value that the file alone would give it."""
    recipe = submission.recipe
    if recipe is None or not isinstance(workflow := recipe.workflow, Workflow):
        return []
    equal = []
    parameters = workflow.parameters
    # The file alone may be incomplete, and classes of users may refuse the conversion or the comparison in any way.
    with suppress(Exception), submission.import_context():
        of_file = parameters.consolidate(resolve_arguments(parameters, content, has_dags=bool(workflow.dags)))
        of_run = parameters.consolidate(recipe.arguments)
        for keys in overrides:
            with suppress(KeyError):
                if _value_at(of_file, keys) == _value_at(of_run, keys):
                    equal.append(keys)
    return equal


def _value_at(value: object, keys: _Keys) -> object:
    """Raises KeyError if there is none."""
    for key in keys:
        value = {str(name): part for name, part in (named_parts(value) or {}).items()}[key]
    return value
