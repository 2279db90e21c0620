"""Tasks in real processes: input, results, reuse of processes, and what one task may not do to the next."""

import os
import sys
from collections.abc import Callable
from enum import StrEnum
from pathlib import Path
from typing import Any

import pytest

from meshflow.models.action import Action
from meshflow.models.task_data import MultiTaskData, TaskData
from meshflow.protocol.records import State
from meshflow.tasks.bash_task import BashTask
from meshflow.tasks.python_task import PythonTask
from tests.processes.queueing import pids_of, tell
from tests.processes.supervisor_bench import NODE_NAME, OTHER_RUN, RUN, WORKFLOW, SupervisorBench, data_of, is_alive

# Tasks are called with data, store, signal and context.
Given = Any
MakeBench = Callable[..., SupervisorBench]


def pid_of(bench: SupervisorBench, **options: Any) -> int:
    """The process that runs the next task."""

    def tell(data: Given, *_: Given) -> None:
        data["pid"] = os.getpid()

    pid: int = data_of(bench.run(tell, **options))["pid"]
    return pid


# --- input and result ---


def test_task_returns_its_modified_data_with_size_and_times(bench: SupervisorBench) -> None:
    def double(data: Given, *_: Given) -> None:
        data["x"] *= 2

    ended = bench.run(double, inputs=[("parent", None, {"x": 21})])

    assert ended.state is State.COMPLETED
    assert data_of(ended) == {"x": 42}
    assert ended.limit is None
    assert ended.value.size_bytes == len(ended.value.inline)
    assert 0 < ended.started_at <= ended.ended_at


def test_the_limit_of_an_action_comes_back_as_names(bench: SupervisorBench) -> None:
    class Side(StrEnum):
        MIDDLE = "middle"

    def choose(data: Given, *_: Given) -> Action:
        return Action(data, limit=["left", PythonTask("right"), Side.MIDDLE])

    assert bench.run(choose).limit == ("left", "right", "middle")


def test_inputs_are_composed_in_order_with_their_slots(bench: SupervisorBench) -> None:
    def join(data: Given, *_: Given) -> None:
        data["seen"] = [data["x"], data("b")["x"], data("slot")["x"]]

    ended = bench.run(join, inputs=[("a", None, {"x": 1}), ("b", "slot", {"x": 2})])

    assert data_of(ended)["seen"] == [1, 2, 2]


def test_the_first_task_of_a_sub_dag_gets_the_data_it_was_started_with(bench: SupervisorBench) -> None:
    def read(data: Given, *_: Given) -> None:
        data["seen"] = data("origin")["x"]

    initial = MultiTaskData(dataset=TaskData({"x": 7}), aliases=["origin"])

    assert data_of(bench.run(read, initial=initial))["seen"] == 7


def test_task_without_input_gets_empty_dataset_and_context(bench: SupervisorBench) -> None:
    def probe(data: Given, _store: Given, _signal: Given, context: Given) -> None:
        data["context"] = context.to_dict()
        data["own name"] = "work" in data._aliases

    assert data_of(bench.run(probe)) == {
        "own name": True,
        "context": {
            "task_name": "work",
            "dag_name": "main:1",
            "workflow_name": "flow",
            "workflow_id": WORKFLOW,
            "worker_hostname": NODE_NAME,
        },
    }


def test_multi_megabyte_input_and_result_round_trip(bench: SupervisorBench) -> None:
    def turn(data: Given, *_: Given) -> None:
        data["blob"] = data["blob"][::-1]

    blob = bytes(range(256)) * 40_000

    assert data_of(bench.run(turn, inputs=[("a", None, {"blob": blob})]))["blob"] == blob[::-1]


def test_every_attempt_gets_a_task_object_of_its_own(bench: SupervisorBench) -> None:
    seen: list[int] = []

    def count(data: Given, *_: Given) -> None:
        seen.append(1)
        data["count"] = len(seen)

    task = PythonTask("count", count)

    assert [data_of(bench.run(task))["count"] for _ in range(3)] == [1, 1, 1]


# --- processes ---


def test_a_process_is_used_again(bench: SupervisorBench) -> None:
    assert pid_of(bench) == pid_of(bench)


def test_tasks_at_the_same_time_have_processes_of_their_own(bench: SupervisorBench) -> None:
    def meet(data: Given, store: Given, signal: Given, context: Given) -> None:
        data["pid"] = os.getpid()
        signal.join_dags([])

    attempts = [bench.start(meet) for _ in range(3)]
    bench.until(lambda: len({each.attempt for each in bench.signals} & set(attempts)) == 3)
    assert not set(attempts) & set(bench.ends)
    for each in bench.signals:
        bench.supervisor.answer(each.attempt, each.call, None)

    pids = {data_of(bench.end(attempt))["pid"] for attempt in attempts}
    assert len(pids) == 3
    assert pids <= set(bench.supervisor.process_ids)


def test_warm_processes_are_prestarted_and_replenished(make_bench: MakeBench) -> None:
    bench = make_bench(idle_s=3600.0)

    def die(*_: Given) -> None:
        os._exit(1)

    bench.supervisor.warm(2)
    bench.until_seen(lambda: len(bench.supervisor.process_ids) == 2)
    before = set(bench.supervisor.process_ids)

    assert pid_of(bench) in before
    bench.until_seen(lambda: len(bench.supervisor.process_ids) == 3)
    bench.run(die, run=OTHER_RUN)
    bench.until_seen(lambda: len(bench.supervisor.process_ids) == 3)


def test_used_processes_exit_after_idle_timeout(make_bench: MakeBench) -> None:
    bench = make_bench(idle_s=0.01)
    bench.supervisor.warm(1)

    used = [pid_of(bench, run=run) for run in (RUN, OTHER_RUN)]

    assert used[0] != used[1]
    bench.until_seen(lambda: [process.run for process in bench.supervisor._pool.processes] == [""])


# --- runs ---


def test_no_process_serves_two_runs(make_bench: MakeBench) -> None:
    """Nor do tasks wait behind those of another run, which may take long."""
    bench = make_bench()
    bench.supervisor.resize(1)
    bench.supervisor.warm(1)
    attempts = [bench.start(tell, run=run) for run in (RUN, RUN, OTHER_RUN, OTHER_RUN, RUN)]

    first, second, *others, last = pids_of(bench, attempts)

    assert first == second != others[0] == others[1] != last


def test_idle_process_of_one_run_exits_when_another_run_needs_the_slot(make_bench: MakeBench) -> None:
    bench = make_bench(idle_s=3600.0)
    bench.supervisor.resize(1)
    bench.supervisor.warm(1)
    pid = pid_of(bench)

    pid_of(bench, run=OTHER_RUN)

    bench.until_gone(pid)


def test_exiting_task_process_flushes_files_and_runs_finalizers(make_bench: MakeBench, tmp_path: Path) -> None:
    """As at the end of a program."""
    bench = make_bench(idle_s=0.01)

    def leave(_data: Given, _store: Given, _signal: Given, context: Given) -> None:
        import atexit

        class Shutter:
            def __del__(self) -> None:
                (tmp_path / "closed").touch()

        context.to_dict.__globals__["left"] = Shutter(), (tmp_path / "lines").open("w")
        context.to_dict.__globals__["left"][1].write("one")
        atexit.register((tmp_path / "told").touch)

    assert bench.run(leave).reason == ""
    bench.until_seen(lambda: not bench.supervisor._pool.processes)

    assert sorted(path.name for path in tmp_path.iterdir()) == ["closed", "lines", "told"]
    assert (tmp_path / "lines").read_text() == "one"


def test_process_is_replaced_after_max_tasks(make_bench: MakeBench) -> None:
    bench = make_bench(max_tasks_per_process=2)

    pids = [pid_of(bench) for _ in range(4)]

    assert pids[0] == pids[1] != pids[2] == pids[3]


def test_code_beyond_the_limit_is_forgotten_and_sent_again(make_bench: MakeBench) -> None:
    bench = make_bench(max_code_bytes=3000)
    ballast = "x" * 2000

    def one(data: Given, *_: Given) -> None:
        data["is"] = len(ballast) + 1

    def two(data: Given, *_: Given) -> None:
        data["is"] = len(ballast) + 2

    tasks = [PythonTask("one", one), PythonTask("two", two)]

    assert [data_of(bench.run(task))["is"] for task in tasks * 3] == [2001, 2002] * 3


def test_a_task_process_takes_less_than_30_megabytes(make_bench: MakeBench) -> None:
    pid = pid_of(make_bench())

    with open(f"/proc/{pid}/status") as file:
        resident = next(line for line in file if line.startswith("VmRSS:"))

    assert int(resident.split()[1]) < 30 * 1024


def test_task_process_inherits_no_descriptors_arguments_or_handlers(make_bench: MakeBench) -> None:
    def probe(data: Given, *_: Given) -> None:
        import signal

        links = [f"/proc/self/fd/{fileno}" for fileno in range(100)]
        kinds = [os.readlink(link).partition(":")[0] for link in links if os.path.lexists(link)]
        data["descriptors"] = sorted(kinds)
        data["arguments"] = sys.argv
        data["handler"] = signal.getsignal(signal.SIGCHLD) is signal.SIG_DFL
        with open("/proc/self/oom_score_adj") as file:
            data["is first to go for want of memory"] = int(file.read()) > 0

    assert data_of(make_bench().run(probe)) == {
        "descriptors": ["/dev/null", "/memfd", "pipe", "pipe", "socket", "socket"],
        "arguments": ["meshflow-task"],
        "handler": True,
        "is first to go for want of memory": True,
    }


def test_a_process_that_can_never_be_started_fails_its_task_with_the_reason(
    make_bench: MakeBench, monkeypatch: Any
) -> None:
    bench = make_bench()

    def refuse(*_: object) -> None:
        raise OSError(13, "Permission denied")

    monkeypatch.setattr("socket.socketpair", refuse)

    ended = bench.run(lambda *_: None, timeout_s=60.0)

    assert ended.state is State.FAILED
    assert ended.reason == "the task process could not be started: [Errno 13] Permission denied"


# --- one task and the next ---


def test_next_task_sees_restored_process_state(bench: SupervisorBench) -> None:
    def probe(data: Given, *_: Given) -> None:
        import signal

        os.umask(umask := os.umask(0))
        data["seen"] = (
            os.getcwd(),
            dict(os.environ),
            list(sys.path),
            umask,
            str(signal.getsignal(signal.SIGTERM)),
            str(signal.getsignal(signal.SIGINT)),
            signal.getitimer(signal.ITIMER_REAL),
            os.getpid(),
        )
        print("heard")

    def disturb(*_: Given) -> None:
        import io
        import signal

        os.chdir("/")
        os.environ["MESHFLOW_TEST"] = "was here"
        del os.environ["PATH"]
        sys.path.insert(0, "/nowhere")
        os.umask(0o777)
        signal.signal(signal.SIGTERM, signal.SIG_IGN)
        signal.signal(signal.SIGINT, signal.SIG_IGN)
        signal.setitimer(signal.ITIMER_REAL, 100.0)
        sys.stdout.close()
        sys.stderr = io.StringIO()

    first = bench.run(probe)
    assert bench.run(disturb).reason == ""
    attempt = bench.start(probe)

    assert data_of(bench.end(attempt)) == data_of(first)
    assert bench.printed(attempt) == "heard\n"


def test_a_folder_that_was_removed_does_not_hurt_the_next_task(bench: SupervisorBench) -> None:
    def saw(*_: Given) -> None:
        import tempfile

        os.chdir(folder := tempfile.mkdtemp())
        os.rmdir(folder)

    assert bench.run(saw).reason == ""
    assert bench.run(lambda *_: None).reason == ""


def test_background_program_survives_task_and_its_process_is_not_reused(bench: SupervisorBench) -> None:
    attempt = bench.start(BashTask("serve", "sleep 60 >/dev/null 2>&1 & echo $!; echo $PPID"))
    assert bench.end(attempt).state is State.COMPLETED
    left, task_process = map(int, bench.printed(attempt).split())

    bench.until_gone(task_process)
    bench.run(lambda *_: os._exit(9))  # Another process that dies takes its own along, and nothing else.

    assert pid_of(bench) != task_process
    assert is_alive(left)


def test_background_programs_are_killed_when_supervisor_closes(make_bench: MakeBench) -> None:
    bench = make_bench()
    attempt = bench.start(BashTask("serve", "setsid sleep 60 >/dev/null 2>&1 & echo $!"))
    bench.end(attempt)
    left = int(bench.printed(attempt))
    assert is_alive(left)

    bench.close()

    assert not is_alive(left)


def test_next_task_output_is_captured_after_a_task_closes_stdout(bench: SupervisorBench) -> None:
    def hush(*_: Given) -> None:
        os.close(1)

    assert bench.run(hush).reason == ""
    attempt = bench.start(lambda *_: print("heard"))

    bench.end(attempt)
    assert bench.printed(attempt) == "heard\n"


@pytest.mark.parametrize("grace_s", [0.0, 5.0])
def test_close_kills_and_reports_running_tasks(make_bench: MakeBench, grace_s: float) -> None:
    bench = make_bench()

    def wait(*_: Given) -> None:
        import threading

        print(os.getpid())
        threading.Event().wait()

    attempt = bench.start(wait)
    (pid,) = map(int, bench.until_printed(attempt))

    bench.close(grace_s)

    assert bench.ends[attempt].reason == "the node was stopped"
    assert not is_alive(pid)
    assert bench.supervisor.process_ids == ()
