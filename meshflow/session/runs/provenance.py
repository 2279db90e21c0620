"""The code and the versions of packages that a run has used.

A snapshot also has files that merely lay beside the script. A file counts as used if it was imported when the run was
submitted, or if the record of an attempt has it (`protocol/dependencies.py`).
"""

from collections.abc import Iterator, Mapping
from contextlib import suppress
from importlib.util import decode_source
from typing import TYPE_CHECKING, NamedTuple

from meshflow.config.texts import to_source
from meshflow.core.upkeep.code import FILES
from meshflow.dependencies.scripts import SUFFIXES
from meshflow.ids import RunId
from meshflow.protocol import wire
from meshflow.protocol.dependencies import MEASURED, POSSIBLE, Dependency, Kind, decode
from meshflow.protocol.graph import WorkflowSpec
from meshflow.protocol.requests import GetBlob
from meshflow.session.runs.logs import read_attempts
from meshflow.sources.snapshot import imported_at_start, unpack_files

if TYPE_CHECKING:
    from meshflow.session.runs.session import Session
    from meshflow.views.run import RunView

_CODE = (*(each.lower() for each in SUFFIXES if each != ".ipynb"), ".sql")
"""Other files are data or settings, which may be secret."""


class Provenance(NamedTuple):
    """What a run was made with."""

    files: dict[str, str]
    """The text of each file of code by its name, the script first. Passwords in it are not hidden."""
    versions: dict[str, str]
    """Of Python and of packages, by name. If the nodes had different ones, these are separated by commas."""


def provenance(client: "Session", view: "RunView") -> Provenance:
    """The provenance of a run. It has no files if the code came from a notebook, or is installed.

    Raises:
        NoMesh, StoreUnavailable: the mesh does not answer.
    """
    snapshot = client.run(view.run).record.snapshot
    packed = client.ask(GetBlob(RunId(snapshot), FILES)) if snapshot else None
    files = {name: data for name, (_, data) in unpack_files(packed).items()} if isinstance(packed, bytes) else {}
    stored = client.ask(GetBlob(view.run, "workflow"))
    spec = wire.decode(WorkflowSpec, stored) if isinstance(stored, bytes) else None
    used = dict.fromkeys(_at_submission(spec, files))
    on_nodes: dict[str, dict[str, None]] = {}
    for each in _dependencies(client, view):
        if each.kind is Kind.PACKAGE and not each.detail:
            on_nodes.setdefault(each.name, {})[each.state] = None
        elif each.kind in (Kind.MODULE, Kind.READ) and each.detail not in (POSSIBLE, MEASURED):
            used[each.name] = None
    submitted = spec and spec.submitted
    versions = {"Python": submitted.python, **dict(submitted.installed)} if submitted else {}
    versions |= {name: ", ".join(sorted(found)) for name, found in sorted(on_nodes.items())}
    code = (name for name in used if name in files and (name.lower().endswith(_CODE) or files[name].startswith(b"#!")))
    return Provenance({name.partition("/")[2]: _text(files[name]) for name in code}, versions)


def _at_submission(spec: WorkflowSpec | None, files: Mapping[str, bytes]) -> list[str]:
    if spec is not None and spec.imported is not None:
        return list(spec.imported)
    path = spec.submitted.path if spec is not None and spec.submitted is not None else ""
    scripts = [name for name in files if path.endswith(f"/{name.partition('/')[2]}")]
    return imported_at_start(files, max(scripts, key=len)) if scripts else []


def _dependencies(client: "Session", view: "RunView") -> Iterator[Dependency]:
    for _, end in read_attempts(client, [dag.run for dag in view.dags.values()]):
        if end.dependencies:
            yield from decode(end.dependencies).dependencies


def _text(data: bytes) -> str:
    with suppress(SyntaxError, ValueError):
        source = to_source(data)
        return source if isinstance(source, str) else decode_source(source)
    return data.decode(errors="backslashreplace")
