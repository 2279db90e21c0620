"""The contract, for batches: their requests are answered as if each came alone, however a store combines them."""

import random

import pytest

from meshflow.ids import RunId
from meshflow.protocol.records import Batch
from meshflow.protocol.requests import (
    Append,
    CopyBlob,
    CreateDocument,
    CreateRun,
    ExtendField,
    GetBlob,
    GetField,
    ListRuns,
    Pickled,
    PutBlob,
    ReadLog,
    ReadOutput,
    RemoveDocument,
    Request,
    SetFields,
    UpdateRun,
    WriteOutput,
)
from meshflow.store.base import Store
from meshflow.store.memory import MemoryStore
from meshflow.store.rules import LARGE_BYTES
from tests.store.contract_base import OTHER, RUN, ContractPart, ask, record

_KEYS = ("a", "a.b", "b", "c", "d")
_VALUES = (1, "text", {"b": 2}, [3], Pickled(b"p"), b"x" * (LARGE_BYTES + 1), 2**64)

EVERYTHING: list[Request] = [ListRuns()]
for _run in (RUN, OTHER):
    EVERYTHING += [GetField(_run, "data", ""), ReadLog(_run), ReadOutput(_run), *(GetBlob(_run, key) for key in _KEYS)]


def some_request(rng: random.Random, kind: int) -> Request:
    """One that often collides with others."""
    run: RunId = rng.choice((RUN, RUN, OTHER))
    key, value, number, token = rng.choice(_KEYS), rng.choice(_VALUES), rng.randrange(4), str(rng.randrange(6))
    return (
        SetFields(run, "data", {key: value}),
        SetFields(RUN, "data", {key: value}),
        ExtendField(run, "data", key, (value,), token),
        UpdateRun(run, number, started_at=rng.choice((None, float(token))), done=int(token)),
        Append(Batch(run, number, token, ())),
        PutBlob(run, key, token.encode()),
        CopyBlob(run, rng.choice((run, run, OTHER)), key),
        WriteOutput(run, "t", 1, "stdout", number, token.encode()),
        CreateDocument(run, {"data": {"b": value}}),
        CreateRun(record(run, name=token), {}),
        rng.choice((GetField(run, "data", key), GetBlob(run, key), RemoveDocument(OTHER))),
    )[kind]


class BatchContract(ContractPart):
    @pytest.mark.parametrize("seed", range(3))
    def test_a_batch_has_the_effect_of_its_requests_one_by_one(self, store: Store, seed: int) -> None:
        rng, model = random.Random(seed), MemoryStore()
        kinds = [rng.randrange(11) for _ in range(60)]
        batch = [some_request(rng, kind) for kind in kinds for _ in range(rng.randint(1, 4))]
        assert store.perform(batch) == [ask(model, request) for request in batch]
        assert store.perform(EVERYTHING) == model.perform(EVERYTHING)
