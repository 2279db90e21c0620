"""Makes the project folder the volume of the steps that need a volume and have none.

A step that only reads paths outside the project, or the outputs of steps on other volumes, gets none.
"""

from collections.abc import Mapping, Sequence
from pathlib import PurePath
from typing import TYPE_CHECKING

from meshflow.sources.project import project_folder
from meshflow.volumes.keys import ALL
from meshflow.volumes.patterns import Pattern
from meshflow.volumes.volume import Volume

if TYPE_CHECKING:
    from meshflow.tasks.step import Step


def project_volume(function: object) -> Volume:
    """The default volume of the workflow with this function."""
    return Volume("project", project_folder(function))


def set_default_volume(steps: Sequence["Step"], arguments: Mapping[str, object], function: object) -> None:
    """Complete all steps of a workflow. A called step with outputs got the volume at its call already."""
    lacking = [step for step in steps if step.has_files and step._lacks_volume]
    if not lacking:
        return
    folder = project_volume(function).url
    writers = [step for step in steps if step.volume is not None and step.volume.url != folder]
    elsewhere = [Pattern(text) for text in {name.text for step in writers for name in step._outputs}]
    is_in_use = any(step.volume and (step.volume.name, step.volume.url) == ("project", folder) for step in steps)
    for step in lacking:
        if step._needs_volume or (is_in_use and not elsewhere) or _reads_project(step, arguments, elsewhere):
            step._volume = project_volume(function)
        elif not elsewhere and any(path.startswith(f"{folder}/") for path in _first_inputs(step, arguments)):
            step._volume = project_volume(function)
            step._anchor_names()


def _first_inputs(step: "Step", arguments: Mapping[str, object]) -> list[str]:
    """Its inputs as far as they are known, for a map those of the first row."""
    values = step._known_values(arguments) | _first_row(step)
    return [key for name in step._inputs for key in name.static_keys(values)]


def _first_row(step: "Step") -> dict[str, str | PurePath]:
    """The possible paths among its known arguments, by their names."""
    cells = [
        next(iter(each), None) if isinstance(each, list | tuple) else each for each in step._lists or step._arguments
    ]
    values = dict(zip(step._column_names(), cells, strict=False))
    values |= {name: value for row in cells if type(row) is dict for name, value in row.items()}
    return {name: value for name, value in values.items() if isinstance(value, str | PurePath)}


def _reads_project(step: "Step", arguments: Mapping[str, object], elsewhere: Sequence[Pattern]) -> bool:
    """Whether an input is known to be a relative path that no step writes to another volume."""
    rows = [row for each in (step._arguments, *step._lists) if isinstance(each, list | tuple) for row in each[:1]]
    values = {name: value for row in rows if type(row) is dict for name, value in row.items() if type(value) is str}
    known = _first_row(step) | values | step._known_values(arguments)
    texts = [text for name in step._inputs for text in name.patterns(known)]
    relative = [Pattern(text) for text in texts if text != ALL and not text.startswith(("/", "~/", "$"))]
    return any(not any(other.text == ALL or each.may_overlap(other) for other in elsewhere) for each in relative)
