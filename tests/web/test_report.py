"""A run as one file."""

import json
import re
from dataclasses import replace
from unittest.mock import Mock

import pytest

from meshflow.client.client import Client
from meshflow.config.config import Config
from meshflow.core.reasons import Dag
from meshflow.ids import RunId
from meshflow.protocol import wire
from meshflow.protocol.graph import Edge, TaskSpec
from meshflow.protocol.records import Claimed, State, TaskEnded, Usage
from meshflow.protocol.requests import Append, PutBlob, UpdateRun, notebook_key
from meshflow.web.report import report
from tests.client.fake_mesh import FakeMesh
from tests.client.run_stories import (
    DAG,
    DEFINITION,
    OWNER,
    RECORD,
    RUN,
    batch,
    creation,
    dag_log,
    whole_run,
    workflow_log,
)

EVIL = "</script><script>alert(1)</script>"


def test_report_embeds_all_page_data_and_loads_no_external_resources() -> None:
    mesh = FakeMesh()
    end = UpdateRun(RUN, 1, State.COMPLETED, owner=OWNER, started_at=101.0, ended_at=106.0, total=2, done=2)
    mesh.store.perform([*whole_run(), end])
    with Client(Config(), mesh=mesh.connect()) as client:
        text = report(client, client.run(RUN))
    kept = json.loads(text.partition('type="application/json">')[2].partition("</script>")[0])
    assert kept[f"runs/{RUN}"]["explanation"]["code"] == "completed"
    assert [line["text"] for line in kept[f"runs/{RUN}/logs"]["items"]] == ["The value is: 5"]
    assert {f"runs/{RUN}/tasks/main_dag:1/{name}" for name in ("put", "print")} <= kept.keys()
    assert not re.findall(r'(?:src|href)="(?!#)[^"]*"', text)


def test_report_lists_tasks_without_javascript() -> None:
    mesh = FakeMesh()
    mesh.store.perform(whole_run())
    with Client(Config(), mesh=mesh.connect()) as client:
        text = report(client, client.run(RUN))
    assert "tasks: 2 of 2 done\ncompleted  main_dag:1/put" in text.partition("<noscript>")[2]


def test_report_escapes_user_content() -> None:
    mesh = FakeMesh()
    mesh.store.perform([creation(replace(RECORD, run=RunId("1" * 24), name=EVIL, workflow=EVIL))])
    with Client(Config(), mesh=mesh.connect()) as client:
        text = report(client, client.run("1" * 24))
    assert EVIL not in text
    assert text.count("</script>") == 2


def test_report_includes_cpu_and_memory_of_measured_tasks() -> None:
    mesh = FakeMesh()
    ran = {"node": "bob", "started_at": 103.0, "ended_at": 105.0}
    ends = TaskEnded(0, 1, State.COMPLETED, usage=Usage(1.5, 300), **ran), TaskEnded(1, 1, State.COMPLETED, **ran)
    mesh.store.perform([creation(), Append(workflow_log()[0]), Append(batch(DAG, 0, Claimed(OWNER, 1), *ends))])
    with Client(Config(), mesh=mesh.connect()) as client:
        text = report(client, client.run(RUN))
    slots = json.loads(text.partition('type="application/json">')[2].partition("</script>")[0])[f"runs/{RUN}/slots"]
    used = {
        each["id"]: (each["busy_s"], each["cpu_s"], each["peak_bytes"]) for each in slots["by_task"] + slots["by_node"]
    }
    assert used == {"put": (2.0, 1.5, 300), "print": (2.0, None, None), "bob": (4.0, 1.5, 300)}


def test_a_report_has_the_notebook_of_a_failed_task() -> None:
    mesh = FakeMesh()
    cell = {"cell_type": "code", "source": "1 / 0", "outputs": [{"traceback": ["ZeroDivisionError"]}]}
    notebook = json.dumps({"metadata": {"name": "put.out.ipynb"}, "cells": [cell]}).encode()
    failed = batch(DAG, 0, Claimed(OWNER, 1), TaskEnded(0, 1, State.FAILED, started_at=103.0, ended_at=104.0))
    blob = PutBlob(RUN, notebook_key("main_dag:1", "put"), notebook)
    mesh.store.perform([creation(), Append(workflow_log()[0]), Append(failed), blob])
    with Client(Config(), mesh=mesh.connect()) as client:
        text = report(client, client.run(RUN))
    kept = json.loads(text.partition('type="application/json">')[2].partition("</script>")[0])
    (shown,) = kept[f"runs/{RUN}/made"]["notebooks"]["items"]
    assert (shown["task"], shown["key"]) == ("put", "put.out.ipynb")
    assert [(part["form"], part["text"]) for part in shown["parts"]] == [
        ("code", "1 / 0"),
        ("problem", "ZeroDivisionError"),
    ]


def test_the_log_and_the_edges_are_not_read_again_for_each_task(monkeypatch: pytest.MonkeyPatch) -> None:
    mesh = FakeMesh()
    mesh.store.perform(whole_run())
    again = Mock(side_effect=AssertionError)
    monkeypatch.setattr("meshflow.web.artifacts.find_result", again)
    monkeypatch.setattr("meshflow.core.reasons.Dag._parents", property(again), raising=False)
    with Client(Config(), mesh=mesh.connect()) as client:
        report(client, client.run(RUN))
    again.assert_not_called()


def test_the_work_for_waiting_tasks_does_not_grow_with_their_number(monkeypatch: pytest.MonkeyPatch) -> None:
    tasks = tuple(TaskSpec(f"t{number}", "task", "d1") for number in range(50))
    spec = replace(DEFINITION.spec, tasks=tasks, edges=tuple(Edge(0, child) for child in range(1, 50)))
    mesh = FakeMesh()
    mesh.store.perform([creation(), PutBlob(RUN, "dag/main_dag", wire.encode(replace(DEFINITION, spec=spec)))])
    mesh.store.perform([Append(workflow_log()[0]), Append(dag_log()[0])])
    searches = Mock(wraps=Dag._blockers)
    monkeypatch.setattr(Dag, "_blockers", lambda *given: searches(*given))
    with Client(Config(), mesh=mesh.connect()) as client:
        text = report(client, client.run(RUN))
    assert text.count("waits for task 't0'") == 49
    assert searches.call_count <= 2
