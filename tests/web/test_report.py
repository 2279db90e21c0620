"""A run as one file."""

import json
import re
from dataclasses import replace

from meshflow.client.client import Client
from meshflow.config.config import Config
from meshflow.ids import RunId
from meshflow.protocol.records import State
from meshflow.protocol.requests import UpdateRun
from meshflow.web.report import report
from tests.client.fake_mesh import FakeMesh
from tests.client.run_stories import OWNER, RECORD, RUN, creation, whole_run

EVIL = "</script><script>alert(1)</script>"


def test_a_report_has_all_that_the_page_shows_and_loads_nothing() -> None:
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


def test_a_report_tells_its_tasks_without_javascript_too() -> None:
    mesh = FakeMesh()
    mesh.store.perform(whole_run())
    with Client(Config(), mesh=mesh.connect()) as client:
        text = report(client, client.run(RUN))
    assert "completed  main_dag:1/put" in text.partition("<noscript>")[2]


def test_what_users_wrote_ends_no_element_of_a_report() -> None:
    mesh = FakeMesh()
    mesh.store.perform([creation(replace(RECORD, run=RunId("1" * 24), name=EVIL, workflow=EVIL))])
    with Client(Config(), mesh=mesh.connect()) as client:
        text = report(client, client.run("1" * 24))
    assert EVIL not in text
    assert text.count("</script>") == 2
