"""`wait_for` and `send` with real nodes."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from meshflow import NotFound, RunHandle, State
from meshflow.errors import UsageError
from tests.system.real_mesh import PATIENCE_S, RealMesh, eventually, finish

pytestmark = pytest.mark.system

RELEASE = """
from meshflow import task, wait_for, workflow

@task
def build(version):
    assert version
    return version

@task
def publish(built, approved, works):
    assert works
    return built, approved

@workflow
def release(version: int = 1, works: bool = True, timeout: str = "3d", ordered: bool = True):
    built = build(version)
    return publish(built, wait_for("approval", timeout=timeout, after=built if ordered else None), works)
"""


def release(mesh: RealMesh, **arguments: object) -> RunHandle:
    return mesh.submit(mesh.write("release.py", RELEASE), arguments)


def waiting(run: RunHandle) -> RunHandle:
    eventually(lambda: run.explain().code == "waiting_for_value", "the run waits")
    return run


def test_a_run_says_what_it_waits_for_and_gets_the_typed_value(calm_pair: RealMesh) -> None:
    run = waiting(release(calm_pair))
    assert f"meshflow send {run.id} approval VALUE" in calm_pair.cli("status", run.id).stdout
    with pytest.raises(NotFound, match="did you mean 'approval'"):
        run.send("aproval", True)
    assert "only for 'approval'" in calm_pair.cli("send", run.id, "offset", "-3").stderr
    assert calm_pair.cli("send", run.id, "approval", "no").stdout == f"{run.id}  release  approval = False\n"
    assert run.result(timeout=PATIENCE_S) == (1, False)
    with pytest.raises(UsageError, match="has ended"):
        run.send("approval", True)


def test_a_timeout_fails_the_run_and_a_retry_waits_again(calm_pair: RealMesh) -> None:
    run = release(calm_pair, timeout="10ms")
    with pytest.raises(TimeoutError, match="no value for 'approval' was sent"):
        run.result(timeout=PATIENCE_S)
    (again := run.retry({"timeout": "1h"})).send("approval", [1])
    assert again.result(timeout=PATIENCE_S) == (1, [1])


@pytest.mark.parametrize("ordered", [True, False])
def test_a_retry_keeps_an_approval_only_for_the_same_results(calm_pair: RealMesh, ordered: bool) -> None:
    (run := waiting(release(calm_pair, works=False, ordered=ordered))).send("approval", "first")
    assert finish(run) is State.FAILED
    assert run.retry({"works": True}).result(timeout=PATIENCE_S) == (1, "first")
    (changed := waiting(run.retry({"works": True, "version": 2}))).send("approval", "second")
    assert changed.result(timeout=PATIENCE_S) == (2, "second")


def test_a_retry_gets_an_unused_value_or_says_why_not(calm_pair: RealMesh) -> None:
    (run := waiting(release(calm_pair))).pause()
    run.send("approval", True)
    assert (run.cancel(), finish(run)) == (True, State.CANCELLED)
    assert run.retry().result(timeout=PATIENCE_S) == (1, True)
    with pytest.warns(UserWarning, match="value for 'approval' is dropped"):
        waiting(run.retry({"version": 2})).cancel()


def test_a_wait_survives_the_whole_mesh_and_takes_a_value_meanwhile(mesh: RealMesh) -> None:
    mesh.start("a")
    mesh.await_ready()
    run = waiting(release(mesh))
    mesh.kill("a")
    assert mesh.cli("send", "release", "approval", "3").returncode == 0
    mesh.start("b")
    mesh.await_ready("b")
    assert run.result(timeout=PATIENCE_S) == (1, 3)


def test_a_second_terminal_reaches_a_foreground_run(mesh: RealMesh) -> None:
    mesh.write("release.py", RELEASE)
    assert "waits until a value" in mesh.cli("run", "release.py", "ordered=no", "--dry-run").stdout
    with ThreadPoolExecutor(1) as pool:
        command = pool.submit(mesh.cli, "run", "release.py")
        eventually(lambda: "meshflow send" in mesh.cli("explain", "@last").stdout, "the run waits")
        for words in (("pause", "@last"), ("send", "@last", "approval", "yes"), ("resume", "@last")):
            assert mesh.cli(*words).stderr == ""
    assert (command.result().returncode, "approval VALUE" in command.result().stderr) == (0, True)


ROUNDS = """
from meshflow import task, wait_for, workflow

@task
def ask():
    wait_for("never read")
    try:
        wait_for("hurry", timeout=0).result()
    except TimeoutError:
        values = ["late"]
    while value := wait_for("next").result():
        values.append(value)
        print(value)
    return values

@workflow
def rounds():
    return ask()
"""


def test_a_loop_in_a_task_gets_the_values_in_order_through_a_takeover(mesh: RealMesh) -> None:
    mesh.start("a", slots=1)
    mesh.await_ready()
    run = mesh.submit(mesh.write("rounds.py", ROUNDS))
    for value in (1, 2):
        run.send("next", value)
    eventually(lambda: len([*run.logs()]) == 2, "two rounds are over")
    eventually(lambda: f"meshflow send {run.id} next VALUE" in "".join(run.explain().lines()), "the third waits")
    mesh.kill("a")
    mesh.start("b", slots=1)
    mesh.await_ready("b")
    for value in (3, 0):
        run.send("next", value)
    assert run.result(timeout=PATIENCE_S) == ["late", 1, 2, 3]


REVIEW = """
from meshflow import task, wait_for, workflow

@task
def draft(number):
    return number * {factor}

@task
def publish(verdicts):
    return verdicts{bug}

@task
def review():
    return publish([(draft(number).result(), wait_for("verdict").result()) for number in (1, 2)])

@workflow
def reviewed():
    return review()
"""


def test_a_retry_repeats_the_values_of_called_waits_only_for_the_same_results(calm_pair: RealMesh) -> None:
    run = calm_pair.submit(calm_pair.write("review.py", REVIEW.format(factor=1, bug=".bug")))
    for verdict in "ab":
        run.send("verdict", verdict)
    assert finish(run) is State.FAILED
    run = run.retry()
    assert finish(run) is State.FAILED
    calm_pair.write("review.py", REVIEW.format(factor=1, bug=""))
    assert run.retry().result(timeout=PATIENCE_S) == [(1, "a"), (2, "b")]
    calm_pair.write("review.py", REVIEW.format(factor=10, bug=""))
    changed = run.retry()
    for verdict in "cd":
        changed.send("verdict", verdict)
    assert changed.result(timeout=PATIENCE_S) == [(10, "c"), (20, "d")]
