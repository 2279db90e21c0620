"""Notices programs for which a copy in the snapshot differs from what they would import in a shell.

The copy has another `__file__`, and it hides the release that another Python has installed.
"""

import os
from collections.abc import Iterable

from meshflow.dependencies.editable_installs import EditableInstalls, may_leave_package
from meshflow.dependencies.named_files import names_in
from meshflow.models import task_notes
from meshflow.protocol.dependencies import Dependency, Kind
from meshflow.protocol.outcomes import Note, Topic
from meshflow.sources.source_files import top_of


def packages_of(code: Iterable[str], root: str) -> dict[str, str]:
    """The top-level package or module of each of these files that is in a folder."""
    return {path: top_of(path[len(root) + 1 :].partition("/")[0]) for path in code if path.startswith(f"{root}/")}


def leaving_packages(code: Iterable[str], root: str) -> list[str]:
    """The top-level packages and modules in a folder of which one of these files may leave its package."""
    return sorted({top for path, top in packages_of(code, root).items() if may_leave_package(path, top)})


def note_copy(top: str) -> None:
    """Give the run a note that this package may have missed the project's files."""
    task_notes.add(Note(Topic.PACKAGE_COPY, f"{top} on {os.uname().nodename}"))


def copy_events(tops: Iterable[str]) -> list[Dependency]:
    """Give the run a note about these copies. Returns the events that keep the result out of the cache."""
    events = []
    for top in tops:
        note_copy(top)
        events.append(Dependency(Kind.UNKNOWN, f"it has imported a copy of {top}, which uses __file__"))
    return events


def note_hidden_releases(imports: Iterable[tuple[str, str]], root: str) -> None:
    """Give the run a note if a Python has its own release of a module that it gets from this folder of the snapshot."""
    present = {top_of(entry) for entry in names_in(root)}
    for python, top in sorted({(python, top_of(name)) for python, name in imports if top_of(name) in present}):
        installs = EditableInstalls(python)
        if not installs.is_of_node() and installs.has_ordinary_install(top):
            task_notes.add(Note(Topic.HIDDEN_RELEASE, f"{top} in {python}"))
