"""What a node knows of the large values that stay with it."""

import math

from meshflow.core.worker.inventory import Inventory
from meshflow.protocol.asks import OwnerLookup, PendingAsks
from meshflow.protocol.blob_messages import BlobsDone, BlobsKept, BlobsWanted
from meshflow.protocol.effects import Ask, DropBlobs, SaveBlobs, Send
from meshflow.protocol.records import State
from meshflow.protocol.requests import LoadRun
from tests.core.builders import ANN, RUN, dag_record

CHECK_S = 60.0


def shelved() -> Inventory:
    return Inventory(PendingAsks(), CHECK_S)


def test_local_blobs_are_dropped_when_owner_releases_them() -> None:
    shelf = shelved()
    shelf.note_created(RUN, "a", 0.0)
    shelf.note_created(RUN, "b", 0.0)
    assert shelf.handle(ANN, BlobsDone(RUN, ("a",))) == [DropBlobs(RUN, ("a",))]
    assert shelf.handle(ANN, BlobsDone(RUN, ())) == [DropBlobs(RUN, ())]
    assert shelf.is_safe
    assert shelf.deadline() == math.inf


def test_request_to_store_blobs_is_confirmed_after_they_are_stored() -> None:
    shelf = shelved()
    shelf.note_created(RUN, "a", 0.0)
    assert shelf.handle(ANN, BlobsWanted(RUN, ("a", "b"))) == [SaveBlobs(RUN, ("a", "b"), 1)]
    assert shelf.note_saved(1) == [Send(ANN, BlobsKept(RUN, ("a", "b")))]


def test_leaving_node_stores_blobs_that_only_it_holds() -> None:
    shelf = shelved()
    shelf.note_created(RUN, "a", 0.0)
    shelf.note_fetched(RUN, 0.0)
    assert shelf.flush(0.0) == []
    assert [shelf.is_safe] == [False]
    shelf.is_leaving = True
    assert shelf.deadline() == -math.inf
    assert shelf.flush(0.0) == [SaveBlobs(RUN, ("a",), 1)]
    assert shelf.deadline() == CHECK_S
    assert shelf.note_saved(1) == []
    assert shelf.is_safe


def test_blobs_of_inactive_run_are_dropped_once_store_shows_it_ended() -> None:
    shelf = shelved()
    shelf.note_fetched(RUN, 1.0)
    assert shelf.deadline() == 1.0 + CHECK_S
    [ask] = shelf.flush(61.0)
    assert isinstance(ask, Ask)
    assert ask.requests == (LoadRun(RUN),)
    assert shelf.located(RUN, dag_record()) == []
    assert shelf.deadline() == 61.0 + CHECK_S
    assert shelf.located(RUN, dag_record(state=State.COMPLETED)) == [DropBlobs(RUN, ())]
    assert shelf.located(RUN, None) == []


def test_the_store_is_not_asked_again_before_it_has_answered() -> None:
    asks = PendingAsks()
    shelf = Inventory(asks, CHECK_S)
    shelf.note_fetched(RUN, 0.0)
    asks.ask(OwnerLookup(RUN), LoadRun(RUN))
    assert shelf.flush(CHECK_S) == []
