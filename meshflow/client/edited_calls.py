"""The calls of `map_durable` with the current versions of their modules, for a retry.

Their program cannot be loaded again, because it would submit the calls. So the functions that the program itself
defines, and the values that it has in its modules, stay those of the run.
"""

from collections.abc import Iterable, Mapping

from meshflow.core.upkeep.code import FILES
from meshflow.ids import RunId, short_digest
from meshflow.packing.bundles import Bundle, with_snapshot
from meshflow.packing.submission import Submission
from meshflow.protocol import wire
from meshflow.protocol.graph import DagDefinition, WorkflowSpec
from meshflow.protocol.records import RunRecord
from meshflow.protocol.requests import GetBlob
from meshflow.protocol.structs import replace
from meshflow.session.runs.session import Session
from meshflow.sources.profiling import digest
from meshflow.sources.snapshot import PackedSnapshot, module_at, unpack_files, with_present_modules
from meshflow.tasks.calls_task import DAG_NAME


def with_edited_modules(client: Session, run: RunRecord, spec: WorkflowSpec) -> Submission | None:
    """The calls of the run, all of which count as changed; None: no module that they may use has changed. The large
    data of the calls is not included."""
    stored = client.ask(GetBlob(run.run, f"dag/{DAG_NAME}"))
    packed = client.ask(GetBlob(RunId(run.snapshot), FILES)) if run.snapshot else None
    if not isinstance(stored, bytes) or not isinstance(packed, bytes):
        return None
    dag = wire.decode(DagDefinition, stored)
    origin = next((Bundle(each).origin for each in dag.payloads.values()), None)
    if origin is None:
        return None
    edited, _ = with_present_modules(packed, origin.roots)
    before, now = ({path: data for path, (_, data) in unpack_files(each).items()} for each in (packed, edited))
    used = _mentioned(before, spec.imported or before)
    if all(before[path] == now[path] for path in used if path != origin.file):
        return None
    digests = {path: short_digest(data) for path, data in now.items()}
    name = digest(sorted(digests.items()))
    snapshot = PackedSnapshot(name, origin.roots, digests, origin.packages, origin.left_out, {}, files=edited)
    return Submission(spec, {DAG_NAME: _importing_from(dag, name)}, {}, snapshot=snapshot)


def _mentioned(files: Mapping[str, bytes], imported: Iterable[str]) -> list[str]:
    """The imported files, and the modules whose names occur in them, since functions may import further modules."""
    found = [path for path in imported if path in files]
    others: dict[bytes, list[str]] = {}
    for path in files.keys() - found:
        others.setdefault(module_at(path).partition(".")[0].encode(), []).append(path)
    for path in found:  # The list grows.
        for name in [name for name in others if name in files[path] or name in path.encode()]:
            found += others.pop(name)
    return found


def _importing_from(dag: DagDefinition, snapshot: str) -> DagDefinition:
    bundles = {old: with_snapshot(data, snapshot) for old, data in dag.payloads.items()}
    tasks = tuple(
        task._replace(payload=bundles[task.payload][0], fingerprint=digest(task.fingerprint, snapshot))
        for task in dag.spec.tasks
    )
    profiles = tuple((profile, tuple(bundles[old][0] for old in codes)) for profile, codes in dag.spec.other_profiles)
    return DagDefinition(replace(dag.spec, tasks=tasks, other_profiles=profiles), dict(bundles.values()))
