"""Flows in the store: versions, and what comes back. The number is that of the acceptance list, 3.3 of the
specification."""

import os
import subprocess
import sys
import time
from pathlib import Path

import pytest

from meshflow.client.client import Client
from meshflow.core.upkeep.cleaner import ORPHAN_S, Rule
from meshflow.flows import (
    Flow,
    FlowInvalid,
    FlowNotRegistered,
    FlowOfFlows,
    RegisteredFlowUnreadable,
    registrations,
    unregister,
)
from meshflow.flows import registry as registry_module
from meshflow.protocol.requests import Answer, CreateRun, Request
from meshflow.session.runs.gc import clean
from tests.client.fake_mesh import FakeMesh
from tests.flows.conftest import SCRIPTS, Composer, mapped
from tests.flows.store_clients import mesh, mongo_url, mongod, store_client
from tests.source_tree import ROOT
from tests.store.contract_base import sweep

__all__ = ["mesh", "mongo_url", "mongod", "store_client"]

FIRST = {"attribute_index": ["outputs", "mean", 0]}


def remove_scripts(folder: Path) -> None:
    for name in SCRIPTS:
        (folder / f"{name}.py").unlink()


def test_14_registered_flow_round_trips_with_mappings(store_client: Client, composed: Composer, tmp_path: Path) -> None:
    flows = composed("acquire", mapped("reduce", "image", "acquire", "frame", **FIRST))
    assert str(flows.register(client=store_client)) == "nightly@1"
    remove_scripts(tmp_path)
    again = FlowOfFlows.registered("nightly", client=store_client)
    assert again == flows
    assert again.compose() == flows.compose()
    assert again.pack({"acquire-count": "5"}).arguments == flows.pack({"acquire-count": "5"}).arguments
    assert again.register(client=store_client).version == 1


def test_changed_content_registers_new_version(store_client: Client, composed: Composer, tmp_path: Path) -> None:
    """Of the mappings, or of the code."""
    first, whole = (composed("acquire", mapped("reduce", "image", "acquire", "frame", **more)) for more in (FIRST, {}))
    assert [each.register(client=store_client).version for each in (first, whole, first)] == [1, 2, 1]
    script = tmp_path / "acquire.py"
    script.write_text(script.read_text().replace("count * 10", "count * 11"))
    edited = composed("acquire", mapped("reduce", "image", "acquire", "frame"))
    assert edited.register(client=store_client).version == 3
    assert FlowOfFlows.registered("nightly", 1, client=store_client) == first
    assert [str(each) for each in registrations(store_client)] == ["nightly@1", "nightly@2", "nightly@3"]


def test_a_single_flow_can_be_registered_and_be_part_of_others(store_client: Client, tmp_path: Path) -> None:
    for name in ("acquire", "reduce"):
        Flow(name, labels=("gpu",)).register(client=store_client)
    remove_scripts(tmp_path)
    acquire, reduce = (Flow.registered(name, client=store_client) for name in ("acquire", "reduce"))
    assert acquire == Flow("acquire", labels=("gpu",))
    packed = reduce.pack({"image": 1}, config=store_client.config)
    assert {task.queue for dag in packed.dags.values() for task in dag.spec.tasks} == {"gpu"}
    flows = FlowOfFlows("both", [acquire, reduce])
    assert [option.name for option in flows.parameters][:2] == ["acquire-count", "reduce-image"]


def test_unregistered_flow_raises_and_lists_registered_ones(store_client: Client, composed: Composer) -> None:
    with pytest.raises(FlowNotRegistered, match="no flow 'nightly' is registered; registered are none"):
        FlowOfFlows.registered("nightly", client=store_client)
    composed("acquire").register(client=store_client)
    with pytest.raises(FlowNotRegistered, match="did you mean 'nightly'"):
        FlowOfFlows.registered("nightli", client=store_client)
    with pytest.raises(FlowNotRegistered, match="no version 2; its newest are 1"):
        FlowOfFlows.registered("nightly", 2, client=store_client)
    with pytest.raises(FlowInvalid, match=r"FlowOfFlows\.registered"):
        Flow.registered("nightly", client=store_client)


def test_flow_registered_with_other_python_version_is_rejected(
    store_client: Client, composed: Composer, monkeypatch: pytest.MonkeyPatch
) -> None:
    composed("acquire").register(client=store_client)
    monkeypatch.setattr(registry_module, "_PYTHON", "3.99")
    with pytest.raises(RegisteredFlowUnreadable, match=r"and this is 3\.99; register it again"):
        FlowOfFlows.registered("nightly", client=store_client)


def test_concurrent_registration_gets_next_version(
    mesh: FakeMesh, store_client: Client, composed: Composer, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Or the same one, if it is of the same content."""
    ask = store_client.ask
    theirs = composed("check")

    def ask_too_late(request: Request) -> Answer:
        if isinstance(request, CreateRun):
            with Client(store_client.config, mesh=mesh.connect()) as other:
                theirs.register(client=other)
        return ask(request)

    monkeypatch.setattr(store_client, "ask", ask_too_late)
    assert composed("check").register(client=store_client).version == 1
    assert composed("acquire").register(client=store_client).version == 2
    theirs = composed("reduce")
    assert composed("acquire", "check").register(client=store_client).version == 4
    assert [FlowOfFlows.registered("nightly", version, client=store_client) for version in (1, 2, 3, 4)] == [
        composed(*flows) for flows in (["check"], ["acquire"], ["reduce"], ["acquire", "check"])
    ]


SCRIPT = """
import sys
from meshflow.config.config import Config
from meshflow.flows import Flow
from meshflow.fingerprints.digest import digest_of
config = Config()
config.load_from_dict({"workflows": [sys.argv[1]]})
for name in sys.argv[2:]:
    print(digest_of([*Flow(name).ship(config).told()]))
"""


@pytest.mark.slow
def test_content_key_is_stable_across_processes_and_folders(tmp_path: Path, config: object) -> None:
    """Otherwise each registration would be a new version."""
    (other := tmp_path / "other/place").mkdir(parents=True)
    for name in SCRIPTS:
        (other / f"{name}.py").write_text((tmp_path / f"{name}.py").read_text())
    keys = [
        subprocess.run(
            [sys.executable, "-c", SCRIPT, str(folder), *SCRIPTS],
            env={**os.environ, "PYTHONPATH": str(ROOT), "PYTHONHASHSEED": seed},
            capture_output=True,
            text=True,
            check=True,
        ).stdout.split()
        for folder, seed in ((tmp_path, "1"), (other, "2"))
    ]
    assert keys[0] == keys[1]
    assert len(set(keys[0])) == len(SCRIPTS)


def test_gc_keeps_registered_flows(mesh: FakeMesh, store_client: Client, composed: Composer) -> None:
    composed("acquire").register(client=store_client)
    for days in (1, 3, 5):
        wall_at = time.time() + days * ORPHAN_S
        cleaning = clean(mesh.store.perform, [Rule(ended_before=wall_at, keep=0)], wall_at, lambda _: None)
        assert (cleaning.run_count, cleaning.row_count) == (0, 0)
    assert FlowOfFlows.registered("nightly", client=store_client) == composed("acquire")
    assert store_client.runs() == store_client.open_jobs() == []


def test_removed_version_numbers_are_not_reused(mesh: FakeMesh, store_client: Client, composed: Composer) -> None:
    first, second = composed("acquire"), composed("acquire", "check")
    for flows in (first, second):
        flows.register(client=store_client)
    assert [str(each) for each in unregister("nightly", 2, client=store_client)] == ["nightly@2"]
    with pytest.raises(FlowNotRegistered, match="no version 2; its newest are 1"):
        unregister("nightly", 2, client=store_client)
    assert FlowOfFlows.registered("nightly", client=store_client) == first
    assert second.register(client=store_client).version == 3
    sweep(mesh.store)
    assert FlowOfFlows.registered("nightly", client=store_client) == second
    assert [each.version for each in unregister("nightly", client=store_client)] == [1, 3]
    with pytest.raises(FlowNotRegistered, match="registered are none"):
        unregister("nightly", client=store_client)
    assert first.register(client=store_client).version == 4
