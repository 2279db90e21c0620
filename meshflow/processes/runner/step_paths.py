"""What a step with files has done with absolute paths on a host that does not see its project."""

from collections.abc import Iterable, Iterator

from meshflow.dependencies import states
from meshflow.dependencies.recording import Recording
from meshflow.protocol.dependencies import FOLDER, Dependency, Kind
from meshflow.volumes import run_folders

CHANGES = (Kind.WROTE, Kind.APPENDED)
_INPUTS = (Kind.INPUT, Kind.INPUTS)


def is_provided(used: Dependency, recording: Recording) -> bool:
    """Whether this is a submitted script, a declared input, or a file of a folder that the run has bound."""
    if used.kind in _INPUTS or used.name in recording.scripts:
        return True
    bound = run_folders.active
    if bound is not None and (bound.binds(used.name) or bound.link_for(used)):
        return True
    inputs = (each.name.rstrip("/") for each in recording.events if each.kind in _INPUTS)
    return any(f"{used.name}/".startswith(f"{name}/") for name in inputs)


def written_paths(used: Iterable[Dependency]) -> Iterator[str]:
    """The files that the running step has written. A record only has the earlier list of a folder in which a program
    has made a small file, or the earlier state of one that it has replaced."""
    for each in used:
        is_replaced = each.kind is Kind.READ and states.file_state_like(each.name, each.state) != each.state
        if is_replaced or (each.kind in CHANGES and each.state != FOLDER):
            yield each.name
        elif each.kind is Kind.LISTED:
            new = {*states.folder_state(each.name, each.detail).splitlines()} - {*each.state.splitlines()}
            yield from (f"{each.name}/{name}" for name in sorted(new))
