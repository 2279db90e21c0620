"""For a dry run: finds a script or a notebook that a step is certain to start, and that the project lacks."""

import os
from collections.abc import Mapping, Sequence

from meshflow.dependencies.mentions import CommandMentions
from meshflow.tasks.step import Step
from meshflow.volumes.keys import ALL
from meshflow.volumes.patterns import Pattern
from meshflow.volumes.places import folder_of

_KINDS_ON_HOST = frozenset(("subprocess", "notebook"))
"""An image may have other scripts."""


def missing_script(step: Step, arguments: Mapping[str, object], folders: Sequence[str]) -> str:
    """The path of such a script, which is in none of these folders of the project; empty: there is none."""
    own_folder = getattr(step, f"_{step._FOLDER_OPTION}", None) or ""
    if _KINDS_ON_HOST.isdisjoint(step.KINDS) or os.path.isabs(own_folder):
        return ""
    if step.volume is not None and step.has_files:
        if (volume := folder_of(step.volume)) is None:
            return ""
        folders = [*folders, volume]
    values = step._known_values(arguments)
    inputs = [text for name in step._inputs for text in name.patterns(values)]
    for path in CommandMentions().read(step._foreseen_commands(values)).started_scripts:
        is_input = any(text == ALL or Pattern(text).covers(path) for text in inputs)
        if not is_input and not any(os.path.exists(os.path.join(each, own_folder, path)) for each in folders):
            return path
    return ""
