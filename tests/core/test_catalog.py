"""Entries have the records that nodes of earlier releases read and write."""

import pytest

from meshflow.ids import RunId
from meshflow.protocol import catalog, wire
from meshflow.protocol.catalog import Entry, FlowVersion
from meshflow.protocol.records import RunRecord, Schedule, State

ID = RunId("a" * 24)
VERSION = {"version": 2, "content": "c0", "python": "3.11", "is_composed": False}


@pytest.mark.parametrize(
    ("kind", "value", "workflow", "parent", "arguments"),
    [
        (catalog.SNAPSHOTS, None, "", "code", {}),
        (catalog.GENERATIONS, None, "", "cac4e00000000000" + "00000000", {}),
        (catalog.DEFINITIONS, None, "", "definitions", {}),
        (catalog.CONTENTS, None, "fit", "contents", {}),
        (catalog.RESULTS, "c0", "fit", "results", {"content": "c0"}),
        (catalog.FLOWS, FlowVersion(**VERSION), "fit", "flows", VERSION),
    ],
)
def test_an_entry_is_stored_as_before(kind, value, workflow, parent, arguments):
    before = RunRecord(
        ID, "fit", workflow, "", parent, State.COMPLETED, created_at=5.0, ended_at=5.0, arguments=arguments
    )
    assert wire.encode(kind.put(ID, "fit", value, 5.0).record) == wire.encode(before)
    assert kind.read(before) == [Entry(ID, "fit", value, 5.0, 5.0, 0, True)]


def test_a_run_of_a_schedule_has_its_fields():
    common = {"arguments": {"n": 1}, "has_parts": True, "snapshot": "s", "source": "fit.py", "keep_going": True}
    record = catalog.as_schedule(RunRecord(ID, "fit:1", "fit", "gpu", **common), Schedule("* * * * *", "UTC", ()))
    [schedule] = catalog.SCHEDULES.read(record)
    expected = RunRecord("run", "fit:1", "fit", "gpu", created_at=9.0, scheduled_by=ID, **common)
    assert catalog.run_record(schedule, RunId("run"), 9.0) == expected


@pytest.mark.parametrize("kind", [catalog.POOLS, catalog.SCHEDULES, catalog.FLOWS, catalog.RESULTS])
def test_runs_and_unreadable_entries_are_left_out(kind):
    assert kind.read((RunRecord(ID, "run", "run", ""), RunRecord(ID, "odd", "", "", kind.parent, reason="{"))) == []
