"""Results that flows keep in the store. The numbers are those of the acceptance list, 3.3 of the specification."""

import time
from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from typing import Any

import numpy
import pytest

from meshflow.client.client import Client
from meshflow.core.upkeep.cleaner import ORPHAN_S, Rule
from meshflow.errors import UsageError
from meshflow.flows import ResultRef, load_result, remove_results, save_result, saved_results
from meshflow.flows.result_removal import remove_result_records
from meshflow.ids import RunId
from meshflow.protocol.catalog import CONTENTS
from meshflow.protocol.requests import Answer, ListRuns, RemoveRun, Request
from meshflow.session.runs.gc import clean
from meshflow.views.references import NotFound
from tests.client.fake_mesh import FakeMesh
from tests.flows.store_clients import mesh, mongo_url, mongod, store_client
from tests.store.contract_base import sweep

__all__ = ["mesh", "mongo_url", "mongod", "store_client"]

OUTPUTS: dict[str, Any] = {
    "mean": [1.5, 2],
    "unit": "5",
    "nothing": None,
    "is_good": True,
    "fit": {"a.b": {"$c": b"\0"}},
    "at": datetime(2026, 1, 2, 3, 4, 5),
    "file": "Pr\udcfcfling.dat",
}


def test_18_identical_result_is_stored_once(store_client: Client) -> None:
    """Whatever the order of its keys."""
    before = datetime.now(UTC)
    refs = [
        save_result("reduce", inputs={"a": 1, "b": 2}, outputs=OUTPUTS, client=store_client),
        save_result("reduce", inputs={"b": 2, "a": 1}, outputs=dict(reversed(OUTPUTS.items())), client=store_client),
    ]
    assert refs[0] == refs[1]
    assert saved_results("reduce", client=store_client) == refs[:1]
    found = load_result(refs[0], client=store_client)
    assert (found.flow, found.inputs, found.outputs) == ("reduce", {"a": 1, "b": 2}, OUTPUTS)
    assert type(found.outputs["mean"][1]) is int
    assert before <= found.saved_at <= datetime.now(UTC)


def test_different_results_get_different_references(store_client: Client) -> None:
    """If any part of it differs, or only its type."""
    parts: list[tuple[str, dict[str, Any], dict[str, Any]]] = [
        *(("a", {}, {}), ("b", {}, {}), ("a", {"x": 1}, {}), ("a", {}, {"x": 1})),
        *(("a", {}, {"x": 1.0}), ("a", {}, {"x": True}), ("a", {}, {"x": "1"}), ("a", {}, {"x": [1]})),
    ]
    refs = [save_result(flow, inputs=inputs, outputs=outputs, client=store_client) for flow, inputs, outputs in parts]
    assert len(set(refs)) == len(refs)
    assert set(saved_results(client=store_client)) == set(refs)
    assert len(saved_results("a", client=store_client, limit=3)) == 3


@pytest.mark.slow
def test_numpy_arrays_and_scalars_round_trip(store_client: Client) -> None:
    """Also those too large for a document of MongoDB."""
    arrays = {
        "image": numpy.arange(3_000_000, dtype="f8").reshape(3, -1),
        "turned": numpy.arange(6, dtype=">i2").reshape(2, 3).T,
        "times": numpy.array(["2026-01-02", "NaT"], "M8[s]"),
    }
    ref = save_result("fit", inputs={"count": numpy.int64(3)}, outputs=arrays, client=store_client)
    found = load_result(ref, client=store_client)
    assert found.inputs == {"count": 3}
    for name, array in arrays.items():
        assert found.outputs[name].dtype == array.dtype
        numpy.testing.assert_array_equal(found.outputs[name], array)
    found.outputs["image"][0, 0] = 7.0


@pytest.mark.parametrize(
    ("outputs", "words"),
    [
        ({"a": [0, {1, 2}]}, r"outputs\.a\[1\] is of type set"),
        ({"a": {1: 2}}, r"outputs\.a has the key 1"),
        ({"a": numpy.array([None])}, "of type array of object"),
        ({"a": 2**70}, "of type int with 71 bits"),
    ],
)
def test_unsupported_value_is_rejected_by_name(store_client: Client, outputs: dict[str, Any], words: str) -> None:
    with pytest.raises(UsageError, match=words):
        save_result("fit", inputs={}, outputs=outputs, client=store_client)
    assert saved_results(client=store_client) == []


def test_a_result_of_another_store_is_not_found(store_client: Client) -> None:
    with pytest.raises(NotFound, match="no result 0123 of flow 'fit'; was it saved in another"):
        load_result(ResultRef("fit", "0123"), client=store_client)


def test_gc_of_runs_keeps_saved_results(mesh: FakeMesh, store_client: Client) -> None:
    ref = save_result("fit", inputs={}, outputs=OUTPUTS, client=store_client)
    for days in (1, 3, 5):
        wall_at = time.time() + days * ORPHAN_S
        clean(mesh.store.perform, [Rule(ended_before=wall_at, keep=0)], wall_at, lambda _: None, clears_cache=True)
    assert load_result(ref, client=store_client).outputs == OUTPUTS
    assert store_client.runs() == []


def test_results_are_removed_by_age_and_number(store_client: Client) -> None:
    refs = [save_result(flow, inputs={"n": n}, outputs={}, client=store_client) for flow in "ab" for n in range(3)]
    with pytest.raises(UsageError, match="say which results"):
        remove_results(client=store_client)
    assert remove_results(client=store_client, older_than=timedelta(hours=1)) == []
    assert remove_results("a", client=store_client, keep=2) == refs[:1]
    assert set(remove_results(client=store_client, keep=1)) == {refs[1], refs[3], refs[4]}
    assert set(saved_results(client=store_client)) == {refs[2], refs[5]}
    with pytest.raises(NotFound):
        load_result(refs[0], client=store_client)
    assert load_result(refs[2], client=store_client).inputs == {"n": 2}


def test_resaved_result_survives_concurrent_removal(mesh: FakeMesh, store_client: Client) -> None:
    """Neither to a removal that has seen it before, nor to the sweeps of one that has taken it out."""
    outputs = {"large": bytes(200_000)}
    ref = save_result("fit", inputs={}, outputs=outputs, client=store_client)
    perform = mesh.store.perform

    def save_meanwhile(requests: Sequence[Request]) -> list[Answer]:
        answers = perform(requests)
        if any(isinstance(each, ListRuns) for each in requests):
            save_result("fit", inputs={}, outputs=outputs, client=store_client)
        return answers

    assert remove_result_records(save_meanwhile, None, None, 0, time.time()) == []
    assert load_result(ref, client=store_client).outputs == outputs
    assert len(remove_result_records(perform, None, None, 0, time.time())) == 1
    assert save_result("fit", inputs={}, outputs=outputs, client=store_client) == ref
    sweep(mesh.store)
    assert load_result(ref, client=store_client).outputs == outputs
    assert saved_results(client=store_client) == [ref]


def test_save_result_is_idempotent_when_request_is_resent(
    store_client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    """As it is when the first answer was lost; the second then says that it is there already."""
    ask = store_client.ask
    monkeypatch.setattr(store_client, "ask", lambda request: (ask(request), ask(request))[1])
    ref = save_result("fit", inputs={}, outputs=OUTPUTS, client=store_client)
    assert load_result(ref, client=store_client).outputs == OUTPUTS


def test_leftovers_of_interrupted_removal_are_eventually_collected(mesh: FakeMesh, store_client: Client) -> None:
    ref = save_result("fit", inputs={}, outputs={}, client=store_client)
    mesh.store.perform([RemoveRun(RunId(ref.id))])
    assert len(contents(mesh)) == 1
    remove_result_records(mesh.store.perform, None, None, 0, time.time())
    assert len(contents(mesh)) == 1, "it may be one that is just being saved"
    remove_result_records(mesh.store.perform, None, None, 0, time.time() + 2 * ORPHAN_S)
    assert contents(mesh) == ()


def contents(mesh: FakeMesh) -> tuple[object, ...]:
    [found] = mesh.store.perform([CONTENTS.all()])
    assert isinstance(found, tuple)
    return found
