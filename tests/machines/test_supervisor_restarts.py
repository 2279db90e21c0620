"""When the supervisor starts a node again. Processes, signals and the clock are simulated."""

import signal
from contextlib import contextmanager
from itertools import pairwise
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from meshflow.machines import node_process, node_supervisor

CRASH = -signal.SIGSEGV


class Host:
    def __init__(self, folder):
        self.folder = str(folder)
        self.now = 0.0
        self.handlers = {}
        self.nodes = []
        self.is_locked = False
        self.before_lock = lambda: None

    def supervise(self, *exit_codes):
        self.exit_codes = exit_codes
        self.note(pid=1, address="first")
        variables = {node_process.SUCCESSION_VARIABLE: node_process.restart_order({}, [])}
        launch = {"folder": self.folder, "command": [], "variables": variables, "cwd": "/"}
        node_supervisor.NodeSupervisor(launch, None).run()

    def note(self, **process):
        node_process.note_process(self.folder, process)

    def spawn(self, *_):
        assert self.is_locked or not self.nodes
        code = self.exit_codes[len(self.nodes)]
        self.nodes.append(Mock(pid=len(self.nodes) + 1, wait=lambda: code, started_at=self.now))
        return self.nodes[-1]

    def sleep(self, seconds):
        self.now += seconds

    @contextmanager
    def locked(self, _):
        self.before_lock()
        self.is_locked = True
        yield
        self.is_locked = False


@pytest.fixture
def host(tmp_path, monkeypatch):
    host = Host(tmp_path)
    signals = SimpleNamespace(**signal.Signals.__members__, signal=host.handlers.__setitem__)
    monkeypatch.setattr(node_supervisor, "signal", signals)
    monkeypatch.setattr(node_supervisor, "os", Mock(getpid=lambda: 100))  # The made-up pids must get no signal.
    monkeypatch.setattr(node_supervisor, "time", Mock(monotonic=lambda: host.now, sleep=host.sleep))
    monkeypatch.setattr(node_supervisor.roster, "read", lambda _: {})
    monkeypatch.setattr(node_process, "spawn", host.spawn)
    monkeypatch.setattr(node_process, "locked", host.locked)
    monkeypatch.setattr(node_process, "await_address", lambda *_: "next")
    monkeypatch.setattr(node_process, "_free_port", lambda _: 0)
    return host


@pytest.mark.parametrize("last_code", [0, 2, -signal.SIGTERM])
def test_a_node_is_restarted_with_growing_pauses_until_it_ends_on_purpose(host, last_code):
    host.supervise(CRASH, 1, CRASH, last_code)
    assert [round(later.started_at - earlier.started_at) for earlier, later in pairwise(host.nodes)] == [1, 2, 4]
    assert node_process.noted(host.folder)["pid"] == host.nodes[-1].pid


@pytest.mark.parametrize("process", [{"pid": 99, "address": "other"}, {}], ids=["up", "down"])
def test_the_supervisor_gives_way_to_a_command_that_had_the_lock(host, process):
    host.before_lock = lambda: host.note(**process)
    host.supervise(CRASH, 0)
    assert len(host.nodes) == 1


@pytest.mark.parametrize(("number", "is_passed_on"), [(signal.SIGUSR1, False), (signal.SIGTERM, True)])
def test_no_node_is_started_after_a_signal(host, number, is_passed_on):
    host.before_lock = lambda: host.handlers[number](number, None)
    host.supervise(CRASH, 0)
    assert [node.terminate.called for node in host.nodes] == [is_passed_on]
