"""Chooses between the folder of a workflow script and the current folder above it, as in `run workflow/flow.py`.

Invariant: the script's folder stays the project folder if it has any input, so no working workflow is moved.
"""

import glob
import os
from collections.abc import Iterator, Mapping, Sequence
from typing import TYPE_CHECKING

from meshflow.dependencies.named_files import WORD, read_text
from meshflow.dependencies.scripts import SUFFIXES
from meshflow.sources.project import key_in
from meshflow.sources.script import current_folder
from meshflow.volumes import run_folders
from meshflow.volumes.keys import ALL
from meshflow.volumes.patterns import Pattern
from meshflow.volumes.places import folder_of

if TYPE_CHECKING:
    from meshflow.tasks.step import Step

_MAX_SHEET_WORDS = 200


def root_above(folder: str, steps: Sequence["Step"], arguments: Mapping[str, object]) -> str:
    """The folder above the script's `folder` that has the inputs of the steps; empty: the script's folder stays."""
    own = [step for step in steps if step.volume is None or (step.volume.name, step.volume.url) == ("project", folder)]
    current = current_folder()
    if run_folders.active is not None and run_folders.active.folders:  # A schedule is being loaded.
        bound = [each.path for each in run_folders.active.folders]
        above = max((path for path in bound if key_in(path, folder)), key=len, default="")
        if not any(step.volume for step in own) or (folder in bound and not above):
            return ""
        if above and folder not in bound:
            return above
        current = above or current
    if current == "/" or not key_in(current, folder):
        return ""
    patterns = [*_source_patterns(own, steps, arguments)]
    if any(_has_match(folder, each) for each in patterns):
        return ""
    return current if any(_has_match(current, each) for each in patterns) else ""


def _source_patterns(own: Sequence["Step"], steps: Sequence["Step"], arguments: Mapping[str, object]) -> Iterator[str]:
    """Patterns of `glob` for the relative inputs that no step writes."""
    written = {text for step in own for name in step._outputs for text in name.patterns(step._known_values(arguments))}
    texts = {text for step in own for name in step._inputs for text in name.patterns(step._known_values(arguments))}
    texts.update(each.text for step in own if not step._inputs for each in step._searched)
    outputs = [each for each in map(Pattern, written) if any(each.literals)]
    for pattern in map(Pattern, texts - written - {ALL}):
        if pattern.text.startswith(("/", "~/")) or pattern.text.endswith(SUFFIXES):
            continue
        if not any(pattern.literals):  # The rows have whole paths.
            yield from map(glob.escape, _paths_in_rows(steps))
        elif not any(each.covers(pattern.text) for each in outputs):
            yield "*".join(map(glob.escape, pattern.literals))


def _paths_in_rows(steps: Sequence["Step"]) -> list[str]:
    words: list[str] = []
    for step in steps:
        for sheet in step.declared_inputs if step._job_role == "builtin" else ():
            words += WORD.findall(read_text(f"{folder_of(step.volume)}/{sheet}"))[:_MAX_SHEET_WORDS]
        rows = [row for each in step._lists if isinstance(each, list | tuple) for row in each[:1]]
        words += [value for row in rows if type(row) is dict for value in row.values() if type(value) is str]
    return [word for word in words if "." in word and not os.path.isabs(word)]


def _has_match(folder: str, pattern: str) -> bool:
    return any(not path.endswith(SUFFIXES) for path in glob.iglob(pattern, root_dir=folder))
