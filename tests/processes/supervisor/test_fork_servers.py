"""When the fork servers of a node end, and what happens to their tasks."""

import os
import signal
import subprocess
import sys
import time
from pathlib import Path

import pytest

from meshflow.ids import RunId
from meshflow.processes.supervisor import allocation
from meshflow.protocol.outcomes import Cause, Outcome
from meshflow.protocol.profile import Profile
from meshflow.protocol.records import State
from meshflow.system import out_of_memory
from tests.processes.supervisor_bench import OTHER_RUN, data_of, is_alive


def parent_in(bench, run, profile):
    def probe(data, *_):
        data["parent"] = os.getppid()

    return data_of(bench.run(probe, run=RunId(f"{run}/main:1"), profile=profile))["parent"]


def with_module(name, **more):
    return Profile((name,), **more)


def test_idle_fork_server_exits_and_spares_background_programs(make_bench):
    def leave(data, *_):
        data["pids"] = os.getppid(), subprocess.Popen(["sleep", "60"]).pid

    bench = make_bench(keep_s=0.05, idle_s=0.01)
    bench.supervisor.warm(1)
    server, program = data_of(bench.run(leave, profile=with_module("yaml")))["pids"]
    bench.until_gone(server)
    assert parent_in(bench, "later", with_module("yaml")) != server
    assert is_alive(program)
    bench.close()
    assert not is_alive(program)


def test_least_recently_used_fork_server_is_evicted_over_limit(make_bench):
    bench = make_bench(templates=2, idle_s=0.01)
    first, second = (parent_in(bench, name, with_module(name)) for name in ("yaml", "click"))
    assert parent_in(bench, "again", with_module("yaml")) == first
    parent_in(bench, "third", with_module("rich"))
    bench.until_gone(second)
    assert parent_in(bench, "once more", with_module("yaml")) == first


def test_fork_servers_with_warm_processes_exit_when_memory_is_short(make_bench, monkeypatch):
    bench = make_bench()
    server = parent_in(bench, "run", with_module("yaml", warm="code"))
    monkeypatch.setattr(out_of_memory, "is_short", lambda: True)
    bench.until_gone(server)
    assert bench.still_works()


def test_no_extra_fork_server_is_started_when_setting_is_zero(make_bench):
    bench = make_bench(templates=0)
    assert parent_in(bench, "one", with_module("yaml")) == parent_in(bench, "other", Profile())


def test_task_of_killed_fork_server_fails_and_next_task_gets_new_one(make_bench):
    def wait(*_):
        print(os.getppid(), os.getpid(), sep="\n")
        signal.pause()

    bench = make_bench()
    attempt = bench.start(wait, profile=with_module("yaml"))
    server, process = map(int, bench.until_printed(attempt, 2))
    os.kill(server, signal.SIGKILL)
    assert bench.end(attempt).state is State.FAILED
    bench.until_gone(process)
    assert parent_in(bench, "next", with_module("yaml")) != server


def test_an_import_that_hangs_delays_neither_other_runs_nor_a_kill(make_bench, tmp_path, monkeypatch):
    (site := tmp_path / "site-packages").mkdir()
    (site / "endless.py").write_text(f"import os, signal\nos.mkdir({str(tmp_path / 'hangs')!r})\nsignal.pause()")
    monkeypatch.syspath_prepend(site)
    bench = make_bench()
    attempt = bench.start(lambda *_: None, profile=with_module("endless"))
    assert parent_in(bench, "other", with_module("yaml"))
    bench.until_seen((tmp_path / "hangs").exists)
    bench.supervisor.kill(attempt, Outcome(Cause.KILLED, "cancelled"), 60.0)
    assert bench.end(attempt).reason == "cancelled"
    (site / "endless.py").write_text("")
    assert parent_in(bench, "later", with_module("endless"))


@pytest.mark.parametrize("name", ["no_such_package", "yaml.no_such_module", "", "a b"])
def test_a_module_that_this_node_lacks_is_left_out(make_bench, name):
    def probe(data, *_):
        data["found"] = "click" in sys.modules

    assert data_of(make_bench().run(probe, profile=Profile((name, "click"))))["found"]


def test_short_tasks_share_a_process_with_packages_and_long_ones_do_not(make_bench, monkeypatch, tmp_path):
    def probe(data, *_):
        data["pid"] = os.getpid()

    def meeting(mode):
        return lambda *_: os.close(os.open(pipe, mode))

    os.mkfifo(pipe := tmp_path / "pipe")
    bench, profile = make_bench(), with_module("yaml")
    bench.supervisor.resize(2)
    with monkeypatch.context() as patch:
        for name in ("_SECOND_PROCESS_S", "_SHORT_S"):
            patch.setattr(allocation, name, 600.0)
        attempts = [bench.start(probe, profile=profile) for _ in range(2)]
        assert len({data_of(bench.end(each))["pid"] for each in attempts}) == 1
    attempts = [bench.start(meeting(mode), profile=profile, run=OTHER_RUN) for mode in (os.O_RDONLY, os.O_WRONLY)]
    assert [bench.end(each).state for each in attempts] == [State.COMPLETED] * 2


def test_waiting_for_a_cpu_is_no_reason_for_a_second_process(make_bench, monkeypatch):
    def probe(data, *_):
        time.sleep(0.2)
        data["pid"] = os.getpid()

    monkeypatch.setattr(allocation.ProcessClock, "passed_s", lambda *_: 0.0)
    bench = make_bench()
    bench.supervisor.resize(2)
    attempts = [bench.start(probe, profile=with_module("yaml")) for _ in range(2)]
    assert len({data_of(bench.end(each))["pid"] for each in attempts}) == 1


@pytest.mark.parametrize("profile", [Profile(), with_module("yaml")], ids=["plain", "with a package"])
def test_the_process_for_the_next_run_is_forked_while_a_long_task_has_the_only_slot(make_bench, profile):
    def wait(*_):
        print(os.getppid(), flush=True)
        signal.pause()

    def children():
        return Path(f"/proc/{server}/task/{server}/children").read_text().split()

    bench = make_bench()
    bench.supervisor.warm(1)
    (server,) = bench.until_printed(bench.start(wait, profile=profile))
    bench.until_seen(lambda: len(children()) == 2)
