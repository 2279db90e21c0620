"""Typed log entries have the stored forms that nodes of version 0.4.0 write and read."""

import ast
from pathlib import Path

import pytest

import meshflow
from meshflow.ids import NodeId
from meshflow.protocol.inbox import SentValue, ValueWait
from meshflow.protocol.keyspace_messages import Keeper
from meshflow.protocol.noted_adapter import (
    CallDropped,
    CallFound,
    TypedEntry,
    WaitChanged,
    as_noted,
    founder_entry,
    read_founder,
    read_noted,
)
from meshflow.protocol.outcomes import Note, Topic
from meshflow.protocol.records import Noted
from meshflow.protocol.structs import replace

VALUE = SentValue("approval", "yes", False, user="ann@host")
BEGUN = ValueWait("approval", 1.0, 2.0, "meshflow send")
TIMED_OUT = replace(BEGUN, is_over=True)
ANSWERED = replace(TIMED_OUT, value=VALUE, seq=0)
NOTE = Note(Topic.HOSTS, "x")


@pytest.mark.parametrize(
    ("entry", "stored"),
    [
        (WaitChanged(0, BEGUN), Noted("waits for a value; to send it: meshflow send", 0, wait=BEGUN)),
        (WaitChanged(1, TIMED_OUT), Noted("its timeout has passed", 1, wait=TIMED_OUT)),
        (WaitChanged(1, ANSWERED), Noted("its value has arrived from ann@host", 1, wait=ANSWERED)),
        (CallFound(0), Noted("its caller has found the call", 0, call_event="found")),
        (CallDropped(2), Noted("its caller has dropped the call", 2, call_event="dropped")),
        (VALUE, Noted("", sent=VALUE)),
        (NOTE, Noted("hosts: x", note=NOTE)),
    ],
)
def test_stored_form(entry: TypedEntry, stored: Noted) -> None:
    assert as_noted(entry) == stored
    assert read_noted(stored) == entry
    assert read_noted(replace(stored, text="packages: other words")) == entry


def test_entries_with_only_text() -> None:
    assert read_noted(Noted("hosts: x")) == NOTE
    assert read_noted(Noted("its caller has dropped the call", 2)) is None


def test_founder_of_the_keyspace() -> None:
    keeper = Keeper(NodeId("ann"), "", "host:1")
    assert founder_entry(keeper) == Noted("ann  host:1")
    assert read_founder(Noted("ann  host:1")) == keeper


def test_other_modules_write_and_match_only_text_and_task() -> None:
    for path in Path(meshflow.__file__).parent.rglob("*.py"):
        source = path.read_text()
        if "Noted(" not in source or path.name == "noted_adapter.py":
            continue
        for node in ast.walk(ast.parse(source)):
            match node:
                case ast.Call(func=ast.Name(id="Noted")):
                    used = {*Noted.__struct_fields__[: len(node.args)], *(each.arg for each in node.keywords)}
                case ast.MatchClass(cls=ast.Name(id="Noted")):
                    used = {*Noted.__struct_fields__[: len(node.patterns)], *node.kwd_attrs}
                case _:
                    continue
            assert used <= {"text", "task"}, f"{path}:{node.lineno}"
