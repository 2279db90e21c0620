"""How commands are found, helped with and reported on."""

import codecs
import json
import os
import signal
import subprocess
import sys
import types
from pathlib import Path

import click
import pytest

from meshflow.cli import _encode_error
from meshflow.cli.app import COMMANDS
from meshflow.client.exit_codes import MEANINGS, ExitCode, exit_code_for_error, exit_code_for_state
from meshflow.config.settings import Settings
from meshflow.core.reasons import CODES
from meshflow.errors import (
    ConfigLoadError,
    StoreUnavailable,
    WorkflowArgumentError,
    WorkflowImportError,
    WorkflowNotFound,
)
from meshflow.network.problems import WrongKey
from meshflow.protocol.records import State
from meshflow.session.connection.mesh import Mesh, NoMesh
from meshflow.views.references import NotFound, WaitTimeout
from tests.cli.conftest import Run
from tests.client.fake_mesh import FakeMesh
from tests.patience import PATIENCE_S


def test_help_lists_all_commands_except_lightflow_aliases(run: Run) -> None:
    result = run("--help")
    assert result.exit_code == 0
    for name, entry in COMMANDS.items():
        assert (f"  {name} " in result.stdout) == bool(entry.section), name
    assert run("-h").stdout == result.stdout


@pytest.mark.parametrize("name", list(COMMANDS))
def test_every_command_has_help(run: Run, name: str) -> None:
    result = run(name, "-h")
    assert result.exit_code == 0
    assert result.stdout.startswith(f"Usage: meshflow {name}")


@pytest.mark.parametrize("module", ["meshflow.cli.app", "meshflow.cli.commands.status"])
def test_ctrl_c_during_command_import_exits_without_traceback(module: str) -> None:
    script = (
        "import os, signal, sys\n"
        "signal.signal(signal.SIGINT, signal.default_int_handler)\n"  # Who runs the tests may ignore it.
        "from meshflow.cli import main\n"
        "class Interrupting:\n"
        "    def find_spec(self, name, *_):\n"
        f"        if name == {module!r}: os.kill(os.getpid(), signal.SIGINT)\n"
        "sys.meta_path.insert(0, Interrupting())\n"
        "sys.argv = ['meshflow', 'status']\n"
        "main()"
    )
    ended = subprocess.run([sys.executable, "-c", script], capture_output=True, timeout=PATIENCE_S)
    assert (ended.returncode, ended.stdout, ended.stderr) == (-signal.SIGINT, b"", b"")


def test_help_imports_nothing_but_click() -> None:
    """Start-up time is felt; measuring it here would be flaky, so what costs the time is looked for instead."""
    heavy = ("zmq", "yaml", "msgpack", "cloudpickle", "pymongo", "networkx", "asyncio", "multiprocessing", "rich")
    script = (
        "import sys\nfrom meshflow.cli import main\nsys.argv = ['meshflow', '--help']\n"
        "try:\n    main()\nexcept SystemExit:\n    pass\n"
        f"print([name for name in {heavy!r} if name in sys.modules], file=sys.stderr)\n"
    )
    result = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=True)
    assert result.stderr.strip() == "[]"


def test_submit_does_not_import_flows_or_node_only_modules(tmp_path: Path) -> None:
    """The same, up to where it talks to a node; here it finds none at the address."""
    heavy = ("asyncio", "ssl", "yaml", "msgpack", "pymongo", "networkx", "multiprocessing", "meshflow.flows")
    script = (
        "import socket, sys\nfrom meshflow.cli import main\n"
        "with socket.socket() as nobody:\n"
        "    nobody.bind(('127.0.0.1', 0))\n"
        "    sys.argv = ['meshflow', 'submit', 'simple', '--connect', f'127.0.0.1:{nobody.getsockname()[1]}']\n"
        "    try:\n        main()\n    except SystemExit as end:\n        print(end.code)\n"
        f"print([name for name in {heavy!r} if name in sys.modules], 'zmq' in sys.modules)\n"
    )
    folders = {"MESHFLOW_RUNTIME_DIR": str(tmp_path / "run"), "MESHFLOW_STATE_DIR": str(tmp_path / "state")}
    result = subprocess.run(
        [sys.executable, "-c", script],
        capture_output=True,
        text=True,
        check=True,
        cwd=tmp_path,
        env={**os.environ, **folders},
    )
    assert result.stdout == f"{ExitCode.NO_MESH:d}\n[] True\n", result.stderr


def test_mistyped_command_suggests_closest_match(run: Run) -> None:
    result = run("staus")
    assert result.exit_code == ExitCode.USAGE
    assert "did you mean 'status'?" in result.stderr


def test_without_a_command_help_is_shown(run: Run) -> None:
    assert "Start here:" in run().output


def test_errors_are_one_sentence_on_stderr_with_the_next_step(run: Run, mesh: FakeMesh) -> None:
    mesh.nodes.clear()
    result = run("nodes")
    assert result.exit_code == ExitCode.NO_MESH
    assert result.stdout == ""
    first, second = result.stderr.splitlines()
    assert first == "error: no mesh found: no node runs on this host"
    assert "meshflow node" in second


def test_errors_are_json_with_json_output(run: Run, mesh: FakeMesh) -> None:
    mesh.nodes.clear()
    result = run("nodes", "-o", "json")
    problem = json.loads(result.stderr)
    assert (problem["kind"], problem["code"], problem["exit_code"]) == ("error", "no_mesh", 5)
    assert (problem["v"], problem["id"]) == (1, None)
    assert result.exit_code == 5


@pytest.mark.parametrize(
    ("error", "code"),
    [
        (NoMesh("x"), 5),
        (WrongKey("tcp://192.0.2.1:1"), 9),
        (NotFound("x"), 4),
        (WorkflowNotFound("x"), 4),
        (WaitTimeout("x"), 6),
        (WorkflowImportError("x"), 8),
        (WorkflowArgumentError("x"), 8),
        (ConfigLoadError("x"), 2),
        (StoreUnavailable("x"), 1),
    ],
)
def test_each_error_has_its_exit_code(error: Exception, code: int) -> None:
    assert exit_code_for_error(error) == code


def test_the_exit_code_of_a_run_is_zero_only_if_it_completed() -> None:
    assert {state: int(exit_code_for_state(state)) for state in State if state.is_final} == {
        State.COMPLETED: 0,
        State.SKIPPED: 3,
        State.STOPPED: 7,
        State.CANCELLED: 7,
        State.ABORTED: 3,
        State.FAILED: 3,
        State.LOST: 3,
    }


def test_every_exit_code_is_explained(run: Run) -> None:
    assert list(MEANINGS) == list(ExitCode)
    text = run("help", "exit-codes").stdout
    assert all(f"{code.value}  {code.name.lower()}" in text for code in ExitCode)


def test_every_code_of_a_reason_is_explained(run: Run) -> None:
    assert dict(line.split(maxsplit=1) for line in run("help", "reasons").stdout.splitlines()) == CODES


@pytest.mark.parametrize("topic", [("json",), ("refs",), ("submit",), ("config", "show")])
def test_help_has_topics(run: Run, topic: tuple[str, ...]) -> None:
    assert run("help", *topic).exit_code == 0


def test_help_on_an_unknown_topic_is_a_usage_error(run: Run) -> None:
    assert run("help", "moon").exit_code == ExitCode.USAGE


def test_version_option_and_command_print_version(run: Run) -> None:
    assert run("--version").stdout.startswith("MeshFlow, version ")
    assert run("version").stdout.startswith("MeshFlow, version ")
    assert json.loads(run("version", "-o", "json").stdout)["kind"] == "version"


def test_global_options_are_accepted_before_and_after_the_command(run: Run) -> None:
    for arguments in (("-c", "gone.yml", "nodes"), ("nodes", "-c", "gone.yml")):
        result = run(*arguments)
        assert result.exit_code == ExitCode.USAGE
        assert "'gone.yml' cannot be read" in result.stderr


def test_connect_option_is_accepted_at_any_position(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    asked: list[str] = []

    def open_mesh(settings: Settings, connect: str | None) -> Mesh:
        asked.append(connect or settings.mesh.connect)
        raise NoMesh("nobody")

    monkeypatch.setattr("meshflow.session.connection.connect.open_mesh", open_mesh)
    for arguments in (
        ("--connect", "a:1", "nodes"),
        ("nodes", "--connect", "a:1"),
        ("worker", "status", "--connect", "a:1"),
    ):
        assert run(*arguments).exit_code == ExitCode.NO_MESH
    assert asked == ["a:1"] * 3


def test_extension_can_add_command(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    @click.command()
    def greet() -> None:
        click.echo("hello")

    point = types.SimpleNamespace(name="greet", load=lambda: greet)
    monkeypatch.setattr("importlib.metadata.entry_points", lambda group, name: [point] if name == "greet" else [])
    assert run("greet").stdout == "hello\n"


def test_obsolete_config_sections_warn_once(run: Run) -> None:
    from pathlib import Path

    Path("lightflow.cfg").write_text("celery: {x: 1}\nsignal: {y: 1}\n")
    result = run("nodes")
    assert result.exit_code == 0
    assert result.stderr.count("celery, signal have no effect here") == 1


def test_unencodable_characters_are_replaced_and_raw_bytes_kept() -> None:
    codecs.register_error("shown", _encode_error)
    assert "50%|█| é Probe\udce4".encode("latin-1", "shown") == b"50%|?| \xe9 Probe\xe4"
    assert "█ Probe\udce4".encode("utf-8", "shown") == b"\xe2\x96\x88 Probe\xe4"


def test_full_disk_is_reported_in_one_line() -> None:
    with open("/dev/full", "w") as full:
        command = [sys.executable, "-m", "meshflow", "version"]
        told = subprocess.run(command, stdout=full, stderr=subprocess.PIPE, text=True, timeout=PATIENCE_S)
    assert (told.returncode, told.stderr) == (1, "Error: the disk is full: [Errno 28] No space left on device\n")
