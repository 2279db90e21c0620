"""Chooses between the folder of a workflow script and the current folder above it, as in `run workflow/flow.py`.

Invariant: only a file that a step needs, and that the script's folder lacks, moves the project folder. So no working
workflow is moved. A sample sheet does so only if earlier runs have written there, and none beside the script.
"""

import glob
import logging
import os
from collections.abc import Iterable, Iterator, Mapping, Sequence
from operator import attrgetter
from typing import TYPE_CHECKING

from meshflow.dependencies import python_mentions
from meshflow.dependencies.mentions import CommandMentions
from meshflow.dependencies.named_files import WORD, read_text
from meshflow.dependencies.scripts import SUFFIXES
from meshflow.models.task import BaseTask
from meshflow.sources.project import key_in
from meshflow.sources.script import current_folder
from meshflow.system.node_paths import source_name
from meshflow.volumes import run_folders
from meshflow.volumes.keys import ALL, RESERVED, is_outside
from meshflow.volumes.patterns import Pattern
from meshflow.volumes.places import local_folder_of

if TYPE_CHECKING:
    from meshflow.tasks.step import Step

_MAX_SHEET_WORDS = 200
_FIX = "start the workflow in its own folder, or give it a volume"

_log = logging.getLogger(__name__)


def root_above(folder: str, steps: Sequence["Step"], arguments: Mapping[str, object]) -> str:
    """The folder above the script's `folder` that has the inputs of the steps; empty: the script's folder stays."""
    own = _on_default_volume(folder, steps)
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
    sources = {*_source_patterns(own, steps, arguments)}
    if any(_has_match(folder, each) for each in sources):
        return ""
    if any(_has_match(current, each) for each in sources):
        return current
    outputs = {text for step in own for name in step._outputs for text in name.patterns(step._known_values(arguments))}
    needed = {*_named_files(own, outputs, arguments), *_top_folders(sources)}
    if any(_has_match(folder, each) for each in (*needed, *_top_folders(outputs))):
        return ""
    has_written_above = os.path.isdir(f"{current}/{RESERVED}") and _has_only_sheet_above(folder, current, steps)
    return current if has_written_above or any(_has_match(current, each) for each in needed) else ""


def warn_of_two_folders(folder: str, steps: Sequence["Step"], tasks: Sequence[BaseTask]) -> None:
    """Warn if a task, which starts in the current folder, names a file that a step has in the script's `folder`."""
    current = current_folder()
    if current == folder or run_folders.active is not None:
        return
    texts = {name.text for step in _on_default_volume(folder, steps) for name in (*step._inputs, *step._outputs)}
    declared = [each for each in map(Pattern, texts - {ALL}) if any(each.literals)]
    plain = [vars(task).get("_function") for task in tasks if not getattr(task, "has_files", False)]
    for function in {id(each): each for each in plain if each is not None and declared}.values():
        found = python_mentions.of_function(function)
        for path in sorted(found.names | found.patterns | found.guesses):
            if any(each.covers(path) or Pattern(path).covers(each.text) for each in declared):
                _log.warning(
                    "%r means a file in %s for steps, and in %s for other tasks; %s", path, folder, current, _FIX
                )
                return


def warn_of_earlier_outputs(folder: str, steps: Sequence["Step"], arguments: Mapping[str, object]) -> None:
    """Warn if the steps are about to write to the script's `folder` what earlier runs have written above it."""
    current = current_folder()
    if run_folders.active is not None or not key_in(current, folder) or not os.path.isdir(f"{current}/{RESERVED}"):
        return
    own = _on_default_volume(folder, steps)
    texts = {text for step in own for name in step._outputs for text in name.patterns(step._known_values(arguments))}
    patterns = [each for each in map(Pattern, sorted(texts - {ALL})) if any(each.literals)]
    for pattern in ("*".join(map(glob.escape, each.literals)) for each in patterns):
        if not _has_match(folder, pattern) and (path := next(glob.iglob(pattern, root_dir=current), None)):
            _log.warning(
                "%s will not be updated, because the steps write to %s; to use the current folder, give the workflow "
                "volume=Volume('project', %r)",
                *(f"{current}/{path}", folder, current),
            )
            return


def warn_of_sheet_above(folder: str, steps: Sequence["Step"]) -> None:
    """Warn before the first outputs go to the script's `folder`, if a sample sheet is only in the folder above it."""
    current = current_folder()
    if run_folders.active is not None or not key_in(current, folder):
        return
    if _has_only_sheet_above(folder, current, steps):
        _log.warning(
            "note: the steps write to %s, beside the script; to use the current folder, give the workflow "
            "volume=Volume('project', %r)",
            *(folder, current),
        )


def _has_only_sheet_above(folder: str, current: str, steps: Sequence["Step"]) -> bool:
    """Whether a sample sheet is outside the script's `folder`, to which the steps would write for the first time."""
    if os.path.isdir(f"{folder}/{RESERVED}") or not any(step._outputs for step in _on_default_volume(folder, steps)):
        return False
    sheets = (f"{local_folder_of(step.volume)}/" for step in steps if step._job_role == "builtin" and step._inputs)
    return any(each.startswith(f"{current}/") and not each.startswith(f"{folder}/") for each in sheets)


def _on_default_volume(folder: str, steps: Sequence["Step"]) -> list["Step"]:
    default = "project", source_name(folder)
    return [step for step in steps if step.volume is None or (step.volume.name, step.volume.url) == default]


def _named_files(own: Sequence["Step"], outputs: Iterable[str], arguments: Mapping[str, object]) -> Iterator[str]:
    """Patterns of `glob` for the files that the commands of steps name, and that no step writes."""
    written = [*map(Pattern, outputs)]
    for step in filter(attrgetter("has_files"), own):
        found = CommandMentions().read(step._foreseen_commands(step._known_values(arguments)))
        for name in found.names - found.written:
            if (
                "." in name
                and not is_outside(name)
                and not any(each.text == ALL or each.covers(name) for each in written)
            ):
                yield glob.escape(name)


def _top_folders(paths: Iterable[str]) -> set[str]:
    """The first folders of these relative paths, if they have no wildcards."""
    tops = {path.partition("/")[0] for path in paths if "/" in path}
    return {top for top in tops if top.strip(".~") and not glob.has_magic(top) and "$" not in top}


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
            words += WORD.findall(read_text(f"{local_folder_of(step.volume)}/{sheet}"))[:_MAX_SHEET_WORDS]
        rows = [row for each in step._lists if isinstance(each, list | tuple) for row in each[:1]]
        words += [value for row in rows if type(row) is dict for value in row.values() if type(value) is str]
    return [word for word in words if "." in word and not os.path.isabs(word)]


def _has_match(folder: str, pattern: str) -> bool:
    return any(not path.endswith(SUFFIXES) for path in glob.iglob(pattern, root_dir=folder))
