"""How a node follows its store."""

from pathlib import Path
from types import SimpleNamespace

from meshflow.node.store_locator import StoreLocator, StoreOptions
from meshflow.store.location import Location, note_location


def test_the_last_node_still_follows_the_store_after_it_has_left_the_mesh(tmp_path: Path) -> None:
    locator = StoreLocator(StoreOptions(), tmp_path, lambda: tmp_path, ring=None)
    assert not locator.is_borrowing
    note_location(tmp_path, Location(generation=2))
    locator.poll(SimpleNamespace(membership=SimpleNamespace(nodes=list, me=SimpleNamespace(via=()))))
    assert locator.is_borrowing
