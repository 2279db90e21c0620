"""Which arguments fit what a user types, and the pages of a long list of runs."""

import math
from dataclasses import replace
from datetime import datetime

import pytest

from meshflow.client.client import Client
from meshflow.client.run_search import RunSearch, all_runs, value_matches
from meshflow.config.config import Config
from meshflow.ids import RunId
from tests.client.fake_mesh import FakeMesh
from tests.client.run_stories import RECORD, creation


@pytest.mark.parametrize(
    ("value", "fitting", "others"),
    [
        ("S41", ["S41", "S4*", "*"], ["S4", "s41", "41"]),
        ("007", ["007"], ["7"]),
        (300.0, ["300", "3e2", "30*"], ["30", "warm"]),
        (2**60 + 1, [str(2**60 + 1)], [str(2**60)]),
        (math.nan, ["nan", "NaN"], ["0"]),
        (True, ["true", "True", "yes"], ["false"]),
        ("/data/S41/scan[1].xy", ["scan[1].xy", "S41/*.xy"], ["1].xy"]),
        (["S41", "S42"], ["S42", "S41,S42", "[S41, S42]"], ["S43", "S42,S41"]),
        (datetime(2026, 3, 1, 18), ["2026-03-01", "2026-03-01 18:00"], ["2026-03-02"]),
        ("pg://ann:sesame@db/x", ["pg://ann:*@db/x"], ["*sesame*"]),
    ],
)
def test_search_value_matches_expected_arguments(value, fitting, others):
    assert [each for each in fitting + others if value_matches(each, value)] == fitting


def test_state_filter_uses_displayed_state():
    mesh = FakeMesh()
    paused = replace(RECORD, run=RunId("1" * 24), paused_at=1.0)
    mesh.store.perform([creation(RECORD), creation(paused)])
    with Client(Config(), mesh=mesh.connect()) as client:
        found = [
            [each.record for each in RunSearch(client, states=[word]).first(None)] for word in ("queued", "paused")
        ]
    assert found == [[RECORD], [paused]]


def test_paging_lists_runs_with_equal_timestamps_once():
    mesh = FakeMesh()
    records = [replace(RECORD, run=RunId(f"{number:024}"), created_at=1.0 + number // 150) for number in range(400)]
    mesh.store.perform([creation(record) for record in records])
    with Client(Config(), mesh=mesh.connect()) as client:
        assert sorted(record.run for page in all_runs(client) for record in page) == [each.run for each in records]
