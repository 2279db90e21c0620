"""The files of this host that were edited since a schedule has saved their content: its code, and its parameters."""

from meshflow.protocol import wire
from meshflow.protocol.catalog import Entry, Recurring
from meshflow.protocol.graph import WorkflowSpec
from meshflow.protocol.requests import GetBlob
from meshflow.session.connection.mesh import Mesh
from meshflow.session.runs.saved_code import outdated_code


def outdated_files(mesh: Mesh, entry: Entry[Recurring]) -> tuple[str, ...]:
    """The paths of all such files."""
    (blob,) = mesh.perform([GetBlob(entry.id, "workflow")])
    parameters = outdated_parameters(wire.decode(WorkflowSpec, blob)) if isinstance(blob, bytes) else ()
    return tuple(dict.fromkeys((*outdated_code(mesh, entry), *parameters)))


def outdated_parameters(spec: WorkflowSpec) -> tuple[str, ...]:
    """The paths of the parameter files that have other values now."""
    if spec.submitted is None or not spec.argument_sources:
        return ()
    from meshflow.client.argument_sources import is_edited  # Few schedules need it.

    return tuple(each.path for each in spec.argument_sources if is_edited(each, spec.submitted.given))
