"""A task that runs again gets the sub-dags of its own data."""

import pytest

from meshflow.protocol.records import State
from tests.system.real_mesh import eventually, finish, printed
from tests.system.releases import RELEASES, source_of, using

pytestmark = pytest.mark.system

SCRIPT = """
import os, time
from pathlib import Path

import numpy
from meshflow.models import Dag
from meshflow.tasks import PythonTask

FOLDER = Path(__file__).parent

def spread(data, store, signal, context):
    is_first = not (FOLDER / "started").exists()
    names = {{}}
    for sample in "bc" if is_first else {second!r}:
        data["sample"], data["more"] = sample, {more}
        names[sample] = signal.start_dag("one", data=data)
    signal.join_dags(names.values())
    if is_first:
        (FOLDER / "started").touch()
        {trouble}
    print(*(store.get(name.replace(":", "")) for name in names.values()))

def reduce(data, store, signal, context):
    store.set(context.dag_name.replace(":", ""), data["sample"])
    store.push("reduced", data["sample"])

main = Dag("main")
main.define({{PythonTask("spread", spread, retries={retries}, retry_delay=0): None}})
one = Dag("one", autostart=False)
one.define({{PythonTask("reduce", reduce, at_most_once={at_most_once}): None}})
"""


def script(folder, **changes):
    usual = {"second": "acb", "more": None, "trouble": "raise OSError", "retries": 1, "at_most_once": False}
    (folder / "spread.py").write_text(SCRIPT.format(**usual | changes))
    return folder / "spread.py"


def outcome(run):
    assert finish(run) is State.COMPLETED, run.reason
    return printed(run)[-1], "".join(sorted(run.store.get("reduced")))


@pytest.mark.parametrize("more", ["None", "numpy.arange(300_000)"])
def test_a_further_attempt_gets_the_results_of_its_own_data(calm, tmp_path, more):
    run = calm.submit(script(tmp_path, more=more), keep_data=True)
    assert outcome(run) == ("a c b", "abc")
    assert any("the sub-dags of both attempts ran: 'one'" in note for note in run.notes)


def test_a_timestamp_in_the_data_does_not_repeat_a_task_with_at_most_once(calm, tmp_path):
    run = calm.submit(script(tmp_path, second="bc", more="time.time()", at_most_once=True))
    assert finish(run) is State.FAILED
    assert "RequestFailed: start_dag('one') is refused, because its task 'reduce' has at_most_once" in run.reason
    assert sorted(run.store.get("reduced")) == ["b", "c"]


@pytest.mark.parametrize("more", ["None", "signal.is_stopped"], ids=["list", "event loop"])
def test_a_trigger_is_told_that_its_events_have_got_earlier_sub_dags(calm, tmp_path, more):
    run = calm.submit(script(tmp_path, second="bc", more=more), keep_data=True)
    assert outcome(run) == ("b c", "bc")
    is_trigger = more == "signal.is_stopped"
    assert any("earlier sub-dags instead of new ones: 'one'" in note for note in run.notes) == is_trigger
    assert sum("earlier sub-dags" in line.text for line in run.logs()) == is_trigger


TRIGGER = """
import os, time
from pathlib import Path
from meshflow.models import Dag
from meshflow.tasks import PythonTask

FOLDER = Path(__file__).parent

def watch(data, store, signal, context):
    {before}
    for event in "ab":
        data["event"] = event
        name = signal.start_dag("one", data=data)
        while not signal.is_stopped and not signal.is_completed(name):
            time.sleep(0.01)
    print("watching", flush=True)
    while not signal.is_stopped:
        time.sleep(0.01)

def handle(data, store, signal, context):
    if data["event"] == "b":
        (FOLDER / "disk/mounted").read_text()
    with open(FOLDER / "log", "a") as log:
        log.write(data["event"])

main = Dag("main")
main.define({{PythonTask("watch", watch): None}})
one = Dag("one", autostart=False)
one.define({{PythonTask("handle", handle): None}})
"""


def trigger(folder, before=""):
    (folder / "disk").mkdir()
    (folder / "watch.py").write_text(TRIGGER.format(before=before))
    return folder / "watch.py"


def stop_when_watching(run):
    eventually(lambda: "watching" in printed(run), "the task waits for events")
    run.stop()
    assert finish(run) is State.STOPPED, run.reason


@pytest.mark.parametrize("cause", ["stop", "failure"])
def test_a_retry_repeats_a_task_that_has_returned_for_a_stop_and_keeps_its_sub_dags(calm, tmp_path, cause):
    script = trigger(tmp_path)
    if cause == "stop":
        (tmp_path / "disk/mounted").touch()
        stop_when_watching(run := calm.submit(script))
    else:
        run = calm.submit(script)
        assert finish(run) is State.FAILED
        (tmp_path / "disk/mounted").touch()
    stop_when_watching(run.retry())
    assert (tmp_path / "log").read_text() == "ab"


def test_the_plan_names_a_failed_sub_dag_that_a_trigger_may_not_start_again(calm, tmp_path):
    run = calm.submit(trigger(tmp_path, before="os.listdir(FOLDER / 'disk')"))
    assert finish(run) is State.FAILED
    (tmp_path / "disk/mounted").touch()
    assert "The failed one:2 is dropped unless" in str(run.plan_retry())


@pytest.mark.parametrize("is_edited", [True, False])
def test_the_plan_says_that_an_edited_trigger_loses_its_events(calm, tmp_path, is_edited):
    script = trigger(tmp_path, before="limit = 1")
    (tmp_path / "disk/mounted").touch()
    run = calm.submit(script)
    eventually(lambda: "watching" in printed(run), "the task waits for events")
    run.cancel()
    finish(run)
    if is_edited:
        script.write_text(script.read_text().replace("limit = 1", "limit = 2"))
    assert ("discards 2 sub-dags of watch" in str(run.plan_retry())) == is_edited
    assert "discards" not in str(run.plan_retry(same_code=True))


FINISHED_SCAN = """
import time
from pathlib import Path
from meshflow.models import Dag
from meshflow.tasks import PythonTask

EVENTS = Path({folder!r}, "events")

def watch(data, store, signal, context):
    while not signal.is_stopped and not EVENTS.exists():
        time.sleep(0.01)
    for event in EVENTS.read_text():
        data["event"] = event
        signal.start_dag("one", data=data)
    EVENTS.unlink()

def handle(data, store, signal, context):
    store.push("seen", data["event"].lower())

def summary(data, store, signal, context):
    signal.join_dags()
    print(*sorted(store.get("seen")))

main = Dag("main")
main.define({{PythonTask("watch", watch): PythonTask("summary", summary)}})
one = Dag("one", autostart=False)
one.define({{PythonTask("handle", handle): None}})
"""


def test_a_finished_trigger_is_kept_if_only_its_sub_dags_have_changed(calm, tmp_path):
    script = tmp_path / "scan.py"
    script.write_text(FINISHED_SCAN.format(folder=str(tmp_path)))
    (tmp_path / "events").write_text("ab")
    run = calm.submit(script)
    assert finish(run) is State.COMPLETED
    script.write_text(script.read_text().replace("lower()", "upper()"))
    assert "add --again watch" in str(run.plan_retry())
    retried = run.retry()
    assert finish(retried) is State.COMPLETED
    assert "A B" in printed(retried)


JOINS_A_FAILURE = """
import os, time
from meshflow.models import Dag
from meshflow.tasks import PythonTask

def scan(data, store, signal, context):
    store.set("frames", [])
    data["names"] = [signal.start_dag("one", data=data) for data["frame"] in (1, 2)]

def summary(data, store, signal, context):
    store.set("is_waiting", True)
    {wait}
    print("frames", *sorted(store.get("frames")))

def handle(data, store, signal, context):
    while not store.get("is_waiting", False):
        time.sleep(0.01)
    assert data["frame"] == 1 or os.path.exists({mounted!r})
    store.push("frames", data["frame"])

main = Dag("main")
main.define({{PythonTask("scan", scan): PythonTask("summary", summary)}})
one = Dag("one", autostart=False)
one.define({{PythonTask("handle", handle): None}})
"""


@pytest.mark.parametrize(
    "wait", ["signal.join_dags()", "while not all(map(signal.is_completed, data['names'])): time.sleep(0.01)"]
)
def test_a_retry_repeats_a_task_that_has_waited_for_a_failed_sub_dag(calm, tmp_path, wait):
    script = tmp_path / "scan.py"
    script.write_text(JOINS_A_FAILURE.format(wait=wait, mounted=str(tmp_path / "mounted")))
    run = calm.submit(script)
    assert finish(run) is State.FAILED
    (tmp_path / "mounted").touch()
    retried = run.retry()
    assert finish(retried) is State.COMPLETED
    assert "frames 1 2" in printed(retried)


STOPS_ITS_TRIGGER = """
import time
from pathlib import Path
from meshflow.models import Dag
from meshflow.tasks import PythonTask

def watch(data, store, signal, context):
    store.set("is_watching", True)
    while not signal.is_stopped:
        time.sleep(0.01)

def scan(data, store, signal, context):
    name = signal.start_dag("trigger")
    while not store.get("is_watching", False):
        time.sleep(0.01)
    signal.stop_dag(name)
    signal.join_dags(name)

def analyse(*_):
    Path(__file__).with_name("mounted").read_text()

main = Dag("main")
main.define({PythonTask("scan", scan): PythonTask("analyse", analyse)})
trigger = Dag("trigger", autostart=False)
trigger.define({PythonTask("watch", watch): None})
"""


def test_a_retry_keeps_a_task_that_the_workflow_itself_has_stopped(calm, tmp_path):
    (tmp_path / "scan.py").write_text(STOPS_ITS_TRIGGER)
    run = calm.submit(tmp_path / "scan.py")
    assert finish(run) is State.FAILED
    assert [each.task for each in run.plan_retry().again] == ["analyse"]


def test_after_the_death_of_its_node_a_task_finds_data_whose_pickle_differs(mesh):
    mesh.environment["PYTHONHASHSEED"] = "1"
    mesh.start("first")
    mesh.await_ready()
    path = script(mesh.work, second="cb", more="set('abcdefgh')", trouble="time.sleep(600)", retries=0)
    run = mesh.submit(path, keep_data=True)
    eventually((mesh.work / "started").exists, "the sub-dags have ended")
    mesh.environment["PYTHONHASHSEED"] = "2"
    mesh.start("second")
    mesh.await_ready("second")
    mesh.await_nodes(2)
    mesh.kill("first")
    assert (outcome(run), run.notes) == (("c b", "bc"), [])


def test_after_an_upgrade_a_task_finds_the_sub_dags_that_were_numbered_by_position(mesh, tmp_path):
    with using(mesh, source_of(RELEASES["0.3.0"], tmp_path / "release")):
        mesh.start("old")
        mesh.await_ready()
        path = script(mesh.work, second="cb", trouble="time.sleep(600)", retries=0)
        assert mesh.cli("submit", path, "--keep-data").returncode == 0
    eventually((mesh.work / "started").exists, "the sub-dags have ended")
    mesh.kill("old")
    mesh.start("new")
    mesh.await_ready("new")
    run = mesh.client().run()
    assert (outcome(run), run.notes) == (("c b", "bc"), [])
