"""Globals of tasks that a workflow function changes, or that only texts name."""

import pytest

from meshflow import task, workflow
from meshflow.models.workflow import Workflow
from meshflow.packing.bundles import load_task
from meshflow.packing.submission import pack

SCRIPT = """
import threading
from meshflow import task, workflow

SETTINGS, GAIN, LIMIT, LOCK = {"gain": 1}, 1, 5, threading.Lock()

def gain(): return SETTINGS["gain"] * GAIN
def fit_line(): return "line"

@task
def measure(): return gain()

@task
def select(): return eval("x > @LIMIT"[5:])

@task
def choose(): return globals()["fit_" + "line".lower()]()

@workflow
def main():
    global GAIN
    select(), choose()
    for number in (1, 2):
        CHANGE
        measure()
"""


def packed(tmp_path, change):
    (path := tmp_path / "sweep.py").write_text(SCRIPT.replace("CHANGE", change))
    return pack(Workflow.from_name(str(path))).dags["main"]


@pytest.mark.parametrize(
    ("change", "name"), [('SETTINGS["gain"] = number', "SETTINGS"), ("GAIN = number", "GAIN"), ("GAIN = 7", "")]
)
def test_changing_global_after_task_call_warns(tmp_path, capsys, change, name):
    packed(tmp_path, change)
    warning = f"warning: the workflow changes {name} after it has called task 'measure', but tasks only get its last"
    assert [line[: len(warning)] for line in capsys.readouterr().err.splitlines()] == ([warning] if name else [])


def test_globals_referenced_only_in_strings_are_sent(tmp_path):
    dag = packed(tmp_path, "pass")
    tasks = [load_task(dag.payloads[each.payload], each.name) for each in dag.spec.tasks[:2]]
    assert [each._function() for each in tasks] == [5, "line"]


def test_workflow_returning_plain_values_warns_which_task_is_the_result(capsys) -> None:
    @task
    def fit(before=None):
        return 1

    @workflow
    def both():
        first = fit()
        fit(first)
        return 1, 2

    last = [*both().tasks][-1]
    assert (
        f"returns a tuple, but the result of a run is that of one task, here {last.name!r}" in capsys.readouterr().err
    )
