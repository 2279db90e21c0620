"""Looks at the current states of the dependencies of a run's results, for a retry."""

import logging
import os
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import AbstractContextManager, nullcontext, suppress
from typing import TYPE_CHECKING

from meshflow.dependencies.check import ON_DISK, ON_VOLUMES, View, current_state, differences, trusted
from meshflow.dependencies.paths import CodeVersion
from meshflow.dependencies.versions import Versions
from meshflow.fingerprints.digest import digest_of
from meshflow.models.task_data import element_of
from meshflow.packing.datasets import load_data
from meshflow.packing.rows import Element
from meshflow.packing.submission import pack_dag
from meshflow.pickling.buffers import load
from meshflow.protocol.dependencies import SETTING, Dependency, Kind, Record
from meshflow.protocol.folders import BoundFolder, server_of
from meshflow.protocol.member import is_client_name
from meshflow.protocol.requests import RemoveRun
from meshflow.session.connection.inspection import ask_hosts, is_open
from meshflow.system.folder_identity import is_own_folder
from meshflow.system.node_paths import local_name
from meshflow.tasks.calls_task import calls_dag
from meshflow.tasks.mapping import row_identity
from meshflow.views.references import WaitTimeout
from meshflow.volumes.output_files import entries_of
from meshflow.volumes.recorded_files import differences_on_host, path_of

if TYPE_CHECKING:
    from meshflow.client.client import Client

_WAIT_S = 10.0
"""The maximum time, in seconds, until a node begins to look at files."""
_VERSIONS_WAIT_S = 3.0

_RUN_NAME = "retry-check"
_UNSEEN = "?no node with a free slot in the queue 'task' has answered"

_Look = Callable[[list[Dependency]], dict[Dependency, str]]

_log = logging.getLogger(__name__)


class Inspector:
    """Compares records with the files of this host and of the nodes, and with the current code."""

    def __init__(
        self,
        client: "Client",
        code: CodeVersion | None,
        subrun_stale_reason: Callable[[str], str],
        import_context: Callable[[], AbstractContextManager[object]] = nullcontext,
        folders: Sequence[BoundFolder] = (),
    ) -> None:
        """`code` None: the files of the snapshot do not count. `subrun_stale_reason` tells why a run that a task has
        started does not hold; empty: it holds. Within `import_context`, the modules of the code can be imported. The
        files in the `folders` are looked at by their servers."""
        self._folders = folders
        self._client, self._code, self._subrun_stale_reason, self._import_context = (
            client,
            code,
            subrun_stale_reason,
            import_context,
        )

    def differences(self, records: Sequence[Record]) -> dict[Dependency, str]:
        """The dependencies that have changed, each with its current state."""
        host = None if self._client.connections.first.route.is_remote else os.uname().nodename
        local: dict[Dependency, None] = {}
        remote: list[tuple[str, Dependency]] = []
        of_clients: dict[Dependency, BoundFolder] = {}
        for record in records:
            for each in record.dependencies:
                folder = self._folder_of(each)
                owner = record.host if folder is None else server_of(folder.place, self._client.mesh.living()).host
                if folder is not None and is_client_name(owner):
                    of_clients[each] = folder
                elif _is_for_nodes(each, is_remote=owner != host):
                    remote.append((owner, each))
                else:
                    local[each] = None
        view = View(
            files=self._file_state,
            runs=lambda each: self._subrun_stale_reason(each.name),
            # Nodes look at these.
            variables=trusted,
            inputs=trusted,
            saved=trusted,
            # These follow from the graph (`core/retry/`). The folder of the next attempt is not known.
            document=trusted,
            stream=trusted,
            folder=trusted,
        )
        modules = [each for each in local if each.kind is Kind.MODULE]
        found = differences([each for each in local if each.kind is not Kind.MODULE], view)
        with self._import_context() if modules else nullcontext():
            found |= differences(modules, view)
        return found | _on_clients(of_clients) | self._ask_nodes(remote, differences_of_files, _WAIT_S, _UNSEEN)

    def _folder_of(self, dependency: Dependency) -> BoundFolder | None:
        path = f"{path_of(dependency)}/" if self._folders else ""
        return next((each for each in self._folders if path.startswith(f"{each.path}/")), None)

    def _ask_nodes(
        self, used: Iterable[tuple[str, Dependency]], look: _Look, wait_s: float, unseen: str | None = None
    ) -> dict[Dependency, str]:
        """The changes among what was used on each host. What no inspector can tell is left to `look` in a task.
        If that gets no slot, the state is `unseen`."""
        by_host: dict[str, list[Dependency]] = {}
        for host, each in dict.fromkeys(used):
            by_host.setdefault(host, []).append(each)
        answers = ask_hosts(self._client.connections.current(), by_host)
        rest = [*{each: None for of_host in by_host.values() for each in of_host if is_open(each, answers)}]
        in_task = _ask_in_task(self._client, look, rest, wait_s)
        for each in rest:
            answers[each] = answers.get(each, unseen) if in_task is None else in_task.get(each)
        return {each: state for each, state in answers.items() if state is not None}

    def _file_state(self, file: Dependency) -> str:
        if self._code is None and not file.name.startswith("/"):
            return trusted(file)
        return current_state(file, self._code or CodeVersion())

    def other_versions(self, used: Sequence[tuple[str, Dependency]]) -> dict[Dependency, str]:
        """As `Versions.differences`, for what was used on each host. A task may run with the packages of this process,
        so nodes are asked only for others, and for programs."""
        versions = Versions()
        # A node may have adopted the settings of this shell, which it does not show when it is asked.
        used = [(host, each) for host, each in used if each.detail != SETTING or versions.differences([each])]
        if self._client.connections.first.route.is_remote:
            return self._ask_nodes(used, other_versions_here, _VERSIONS_WAIT_S)
        doubtful = [(host, each) for host, each in used if each.detail or versions.of([each.name]) != [each]]
        on_node = self._ask_nodes(doubtful, other_versions_here, _VERSIONS_WAIT_S)
        return on_node | versions.differences(each for each in on_node if not each.detail)

    def row_digests(self, rows: Sequence[tuple[bytes, bytes | None]]) -> list[str]:
        """The digest of each pickled row, given the result of the instance that it follows; empty if it has none."""
        with self._import_context() if rows else nullcontext():
            return [_row_digest(*each) for each in rows]


def _ask_in_task(
    client: "Client", look: _Look, wanted: list[Dependency], wait_s: float
) -> dict[Dependency, str] | None:
    """Nodes have access to the volumes, and have the programs. If no node has time, this process looks. None: it is a
    client over ssh, which has other files."""
    if not wanted:
        return {}
    if client.connections.first.route.is_remote:
        return _ask_in_run(client, look, wanted, wait_s)
    future = client.calling.submit(look, wanted)
    try:
        with suppress(TimeoutError):
            return future.result(wait_s)
        if future.running():
            return future.result()
    except Exception as problem:  # The node may lack anything.
        _log.debug("no node looks at the files: %r", problem)
    client.cancel(future)
    return look(wanted)


def _ask_in_run(client: "Client", look: _Look, wanted: list[Dependency], wait_s: float) -> dict[Dependency, str] | None:
    """A client over ssh makes no plain calls. The run is removed afterwards, so that it is not the user's last one."""
    run = client.submit_packed(pack_dag(_RUN_NAME, calls_dag(look, [(wanted,)])), node_folder=True)
    try:
        with suppress(WaitTimeout):
            run.wait(wait_s)
        if any(task.attempt for dag in run.view().dags.values() for task in dag.tasks):
            found: dict[Dependency, str] = run.results()[0]
            return found
    except Exception as problem:  # The node may lack anything.
        _log.debug("no node looks at the files: %r", problem)
    finally:
        if run.cancel():
            with suppress(WaitTimeout):
                run.wait(wait_s)
        client.ask(RemoveRun(run.id))
    return None


def other_versions_here(wanted: Sequence[Dependency]) -> dict[Dependency, str]:
    """As `Versions.differences`."""
    return Versions().differences(wanted)


def _on_clients(used: Mapping[Dependency, BoundFolder]) -> dict[Dependency, str]:
    """The changes in the folders of clients. Only its own client can look at such a folder."""
    own = {folder for folder in {*used.values()} if is_own_folder(folder.identity)}
    unseen = {each: f"?only {folder.server} has it" for each, folder in used.items() if folder not in own}
    by_local = {_with_local_name(each): each for each, folder in used.items() if folder in own}
    return unseen | {by_local[each]: state for each, state in differences_on_host(by_local).items()}


def _with_local_name(dependency: Dependency) -> Dependency:
    return dependency._replace(name=local_name(dependency.name)) if dependency.kind in ON_DISK else dependency


def _is_for_nodes(dependency: Dependency, *, is_remote: bool) -> bool:
    return dependency.kind in (*ON_VOLUMES, Kind.VARIABLE) or (
        is_remote and dependency.kind in ON_DISK and dependency.name.startswith("/")
    )


def differences_of_files(wanted: Sequence[Dependency]) -> dict[Dependency, str]:
    """As `Inspector.differences`, for files outside the snapshot. Clients of 0.4.0 call it by this name."""
    return differences_on_host(wanted)


def _row_digest(row: bytes, result: bytes | None) -> str:
    with suppress(Exception):  # Unpickling runs the user's code.
        data = None if result is None else load_data(result)
        cells = tuple(element_of(data) if cell is Element and data is not None else cell for cell in load(row))
        return digest_of(row_identity(cells, entries_of(data or ())))
    return ""
