"""The parts of `up` and of `ssh://` that need no other host."""

import ast
import inspect
import json
import os
import socket
import subprocess
import sys
import threading
import zipfile
from collections.abc import Iterator
from contextlib import closing, suppress
from pathlib import Path
from types import ModuleType

import pytest
from click.testing import CliRunner, Result

from meshflow.cli.app import cli
from meshflow.config.settings import Settings
from meshflow.environments import installer
from meshflow.interpreter.python_version import PYTHON
from meshflow.machines import environment, node_process, packages, roster, succession, user_service
from meshflow.machines.job_script import write_addresses
from meshflow.machines.kept_node import changed
from meshflow.machines.pools import put_pool
from meshflow.network import relay, remote_host
from meshflow.network.folder import ADDRESSES_FILE, pool_folder, runtime_folder, state_path
from meshflow.network.key_files import create_key_file
from meshflow.network.mesh_key import make_key
from meshflow.protocol.pools import JobTemplate, Pace, Pool, PoolJob
from meshflow.session.connection.connect import open_mesh
from meshflow.store.sqlite import SqliteStore
from meshflow.volumes import file_cache
from tests.patience import PATIENCE_S
from tests.skips import STRESS


@pytest.fixture(autouse=True)
def home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    for name in [name for name in os.environ if name.startswith(("MESHFLOW_", "XDG_"))]:
        monkeypatch.delenv(name)
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("MESHFLOW_RUNTIME_DIR", str(tmp_path / "run"))
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    monkeypatch.chdir(tmp_path)
    return tmp_path


def meshflow(*words: str) -> Result:
    return CliRunner().invoke(cli, words)


@pytest.mark.parametrize(
    "module", [installer, remote_host, relay, environment, node_process, roster, succession, user_service]
)
def test_modules_for_other_hosts_need_only_python_3_7(module: ModuleType) -> None:
    tree = ast.parse(inspect.getsource(module), feature_version=(3, 7))
    imported = {node.module for node in ast.walk(tree) if isinstance(node, ast.ImportFrom)}
    imported |= {name.name for node in ast.walk(tree) if isinstance(node, ast.Import) for name in node.names}
    assert "__future__" in imported
    assert {name for name in imported if name.partition(".")[0] not in sys.stdlib_module_names} <= {
        remote_host.__name__,
        installer.__name__,
        user_service.__name__,
        node_process.__name__,
        "uv",  # if the host has it
    }


@pytest.mark.parametrize("variable", ["HOME", "XDG_STATE_HOME", "MESHFLOW_STATE_DIR"])
def test_a_host_without_meshflow_finds_its_folders_nodes_and_key(
    variable: str, home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv(variable, str(home / "other"))
    assert remote_host.state_folder("beam") == state_path("beam", os.environ)
    runtime = runtime_folder("beam", os.environ)
    runtime.register("0" * 16, "a", "tcp://127.0.0.1:1", 1.0)
    key = runtime.keys()[0].text()
    assert remote_host.find_mesh("beam") == (["tcp://127.0.0.1:1"], [key])
    assert remote_host.find_mesh("default") == ([], [])

    runtime.unregister("0" * 16)
    (pool := pool_folder(state := state_path("beam", os.environ), "gpu")).mkdir(parents=True)
    (pool / ADDRESSES_FILE).write_text("0.0.0.0 tcp://a:1,tcp://b:2\n")
    assert remote_host.find_mesh("beam")[0] == remote_host.pool_addresses(state) == ["tcp://a:1", "tcp://b:2"]


@pytest.mark.parametrize("host", ["-oProxyCommand=x", "me@-x", "", "two words", "me@", "lab\n2"])
def test_a_text_that_is_no_host_is_refused_before_ssh_runs(host: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", "")
    for words in (["down", "--", host], ["status", "--connect", f"ssh://{host}"]):
        result = meshflow(*words)
        assert (result.exit_code, "is not a host" in result.stderr) == (2, True), result.stderr
    assert meshflow("up", host).exit_code == 2


@pytest.mark.parametrize(
    ("words", "message"),
    [
        ("status --connect ssh://me:secret@login", "without a path or a password"),
        ("up lab2 --connect ssh://login", "type it there"),
        ("down --connect 127.0.0.1:1", "type it there"),
        ("status --connect me@login", "--connect ssh://me@login"),
        ("nodes --mesh beam", "MESHFLOW_MESH__NAME"),
        ("submit simple --mesh beam", "MESHFLOW_MESH__NAME"),
        ("--mesh beam nodes", "MESHFLOW_MESH__NAME"),
        ("up --install", "name them"),
        ("up lab2 --memory 8", "--memory"),
        ("up lab2 --bind a:b:c", "is not the address of a node"),
    ],
)
def test_bad_input_is_refused_at_once(words: str, message: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", "")
    result = meshflow(*words.split())
    assert (result.exit_code, message in result.stderr, "secret" in result.output) == (2, True, False), result.stderr


def test_a_dry_run_divides_the_options_and_writes_no_file(home: Path) -> None:
    options = "--dry-run --name gpu --memory 2GB --offers a=1 --offers b=2 --bind 127.0.0.1:4700 --preset wan"
    result = meshflow("up", "me@lab2", "lab3", "lab3", "--python", "/my env/python", *options.split())
    here, lab2, lab3 = result.stdout.splitlines()
    assert here.endswith("--bind 127.0.0.1:4700 --preset wan")
    assert lab2.startswith("ssh me@lab2 ")
    assert "/my env/python" in lab2
    assert ("--name gpu-lab2" in lab2, "--name gpu-lab3" in lab3) == (True, True)
    assert all(text in lab3 for text in ("--memory 2GB", "--offers a=1 --offers b=2", "--preset wan"))
    assert not [path for path in home.rglob("*") if path.is_file()]


@pytest.mark.parametrize(
    ("main", "part", "kills"),
    [
        ("#KillUserProcesses=no\n#KillExcludeUsers=root", "", False),
        ("#KillUserProcesses=yes", "", True),
        ("#KillUserProcesses=no", "KillUserProcesses = yes", True),
        ("KillUserProcesses=yes", "KillUserProcesses=no", False),
        ("KillUserProcesses=yes\nKillExcludeUsers=root ada", "", False),
        ("KillOnlyUsers=ada", "", True),
    ],
)
def test_logind_settings_tell_whether_logout_ends_a_node(
    main: str, part: str, kills: bool, home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("LOGNAME", "ada")
    (home / "etc/systemd/logind.conf.d").mkdir(parents=True)
    (home / "etc/systemd/logind.conf").write_text(f"[Login]\n{main}")
    (home / "etc/systemd/logind.conf.d/site.conf").write_text(f"[Login]\n{part}")
    assert node_process.kills_at_logout(str(home)) is kills


def test_differences_of_packages_are_named() -> None:
    here = dict.fromkeys("abcdefg", "1") | {"numpy": "2.1", "torch": "2.5+cpu"}
    assert packages.differences(here, here | {"more": "1"}) == []
    assert packages.differences(here, {"numpy": "1.26", "torch": "2.5"}) == [
        "lacks packages that are here: a, b, c, d, e and 2 more",
        "has other versions: numpy 1.26 (here 2.1), torch 2.5 (here 2.5+cpu)",
    ]


def test_only_packages_of_an_index_or_of_conda_are_requested(home: Path) -> None:
    built = {"url": "file:///build", "dir_info": {}}
    for name, tool, origin in (("Of_Conda", "conda", built), ("private", "pip", built), ("plain", "pip", None)):
        (folder := home / f"{name}-1.dist-info").mkdir()
        (folder / "METADATA").write_text(f"Name: {name}\nVersion: 1+local\n")
        (folder / "INSTALLER").write_text(f"{tool}\n")
        if origin:
            (folder / "direct_url.json").write_text(json.dumps(origin))
    program = "from meshflow.environments.packages import builds; print(*builds())"
    first, *others = subprocess.check_output([sys.executable, "-c", program], text=True).split()
    assert first.startswith("cloudpickle==")
    assert {"of-conda==1+local", "plain==1+local"} <= {*others}
    assert not [each for each in others if each.startswith(("private=", "meshflow", "pip="))]


@STRESS
def test_an_environment_gets_meshflow_and_the_packages_that_exist(home: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("first", "last", "torch", "cuda"):
        needs = "Requires-Dist: cuda\n" if name == "torch" else ""
        with zipfile.ZipFile(home / f"{name}-1-py3-none-any.whl", "w") as wheel:
            wheel.writestr(f"{name}-1.dist-info/METADATA", f"Metadata-Version: 2.1\nName: {name}\nVersion: 1\n{needs}")
            wheel.writestr(f"{name}-1.dist-info/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\n")
            wheel.writestr(f"{name}-1.dist-info/RECORD", "")
    variables = {"PIP_NO_INDEX": "1", "UV_OFFLINE": "1", "PIP_FIND_LINKS": str(home), "UV_FIND_LINKS": str(home)}
    for name, value in (variables | {"PYTHONPATH": ""}).items():
        monkeypatch.setenv(name, value)
    folder = str(home / "a node")
    environment.install(
        folder, sys.executable, PYTHON, ["first==1", "absent==1", "last==1", "torch==1+cpu"], packages.archive()
    )
    found = environment.find("", [environment.python_in(folder)], PYTHON)
    assert found["python"] == environment.python_in(folder)
    assert {"first", "absent", "last", "torch", "cuda"} - found["packages"].keys() == {"absent"}


@pytest.fixture
def near_end() -> Iterator[relay.Relay]:
    ends = socket.socketpair()
    streams = [(each.makefile("rb"), each.makefile("wb")) for each in ends]
    relays = [relay.Relay(*streams[0]), relay.Relay(*streams[1], connects=True)]
    threads = [threading.Thread(target=each.run) for each in relays]
    for thread in threads:
        thread.start()
    yield relays[0]
    ends[0].shutdown(socket.SHUT_RDWR)
    for thread in threads:
        thread.join()
    for each in (*streams[0], *streams[1], *ends):
        with suppress(BrokenPipeError):  # The last frame may be on its way.
            each.close()


def channel(near_end: relay.Relay, port: int) -> socket.socket:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        own = socket.create_connection(listener.getsockname(), PATIENCE_S)
        near_end.open(listener.accept()[0], ["127.0.0.1", port])
    return own


def test_a_relay_keeps_connections_apart_and_passes_on_their_ends(near_end: relay.Relay) -> None:
    with socket.create_server(("127.0.0.1", 0)) as server, socket.socket() as deaf:
        deaf.bind(("127.0.0.1", 0))
        pairs = [(channel(near_end, server.getsockname()[1]), server.accept()[0]) for _ in range(3)]
        with channel(near_end, deaf.getsockname()[1]) as refused:
            assert refused.recv(1) == b""
    for number, (own, _) in enumerate(pairs):
        own.sendall(bytes([number]))
    for number, (own, far) in reversed([*enumerate(pairs)]):
        with own, own.makefile("rb") as answer:
            with far:
                far.sendall(far.recv(1) * 100_000)
            assert answer.read() == bytes([number]) * 100_000


def test_down_on_another_login_node_leaves_the_key_of_the_mesh(home: Path) -> None:
    state = state_path("default", os.environ)
    node_process.create(node_process.folder_of("default", "@other-login"))
    for path in (key := state / "mesh.key", node_process.key_note("default")):
        path.touch()
    result = meshflow("down")
    assert (result.exit_code, key.exists(), "other-login" in result.stderr) == (0, True, True), result.stderr


def note_node(name: str, **facts: object) -> str:
    """The folder of a node of `up` that has ended."""
    node_process.create(folder := node_process.folder_of("default", name))
    own = {"host": socket.gethostname(), "origin": socket.gethostname(), "address": "tcp://127.0.0.1:1"}
    Path(folder, "process.json").write_text(json.dumps(own | facts))
    return folder


def test_a_host_with_a_node_of_up_is_told_to_start_it_again() -> None:
    assert "start a node: meshflow node" in meshflow("nodes").stderr
    note_node("me%40lab3", host="lab3")
    assert meshflow("nodes").stderr.endswith("lab3 again, there: meshflow up\n")
    note_node("me%40lab2", origin="lab1")
    assert meshflow("nodes").stderr.endswith(" again: meshflow up\n")


def test_commands_use_the_key_of_the_node_that_was_added_here_and_make_no_other(home: Path) -> None:
    path = Path(note_node("lab2", origin="lab1"), "mesh.key")
    (key,) = create_key_file(path, (make_key(),))
    assert meshflow("key", "make").stdout == f"{path}\n"
    assert meshflow("key", "show", "--secret").stdout.split() == remote_host.find_mesh("default")[1] == [key.text()]
    assert "is on another host" in meshflow("store", "restore", "file").stderr
    assert [*home.rglob("*.key"), *home.rglob("*.sqlite")] == [path]


def test_a_host_that_only_shares_the_folder_of_an_added_one_begins_no_mesh(home: Path) -> None:
    note_node("lab2", host="lab2", origin="lab1")
    result = meshflow("up", "--bind", "127.0.0.1")
    meshflow("down", "--now")
    assert (result.exit_code, f"meshflow up {socket.gethostname()}" in result.stderr) == (2, True), result.stderr


@pytest.mark.parametrize(
    ("typed", "expected"),
    [
        ("", "--bind a:1 --store s --slots 3 --offers a=1 --offers b=2"),
        ("--bind b --web 80", "--bind b --store s --slots 3 --offers a=1 --offers b=2 --web 80"),
        ("--queues gpu --quiet", "--bind a:1 --store s --queues gpu --quiet"),
    ],
)
def test_new_options_leave_the_place_of_a_node(typed: str, expected: str) -> None:
    earlier = ["--bind", "a:1", "--store", "s", "--slots", "3", "--offers", "a=1", "--offers", "b=2"]
    assert changed(earlier, typed.split()) == expected.split()


def test_a_host_that_version_0_2_0_has_added_starts_its_node_with_a_seed(home: Path) -> None:
    folder = note_node("me%40lab2", origin="127.0.0.2", address="tcp://127.0.0.1:4700", options=["--slots", "3"])
    here, first = meshflow("up", "--dry-run").stdout.splitlines()
    assert here.endswith(f"lab2 --bind 127.0.0.1 --join tcp://127.0.0.2:4700 --key-file {folder}/mesh.key --slots 3")
    assert first.startswith("# on 127.0.0.2")


def test_another_login_node_finds_the_node_of_up_without_a_pool() -> None:
    note_node("@login1", host="login1", origin="login1")
    assert open_mesh(Settings()).addresses() == remote_host.find_mesh("default")[0] == ["tcp://127.0.0.1:1"]


def test_up_begins_no_second_store_beside_that_of_another_login_node() -> None:
    node_process.create(str(state := state_path("default", os.environ)))
    (state / "store.sqlite").touch()
    (state / "store.sqlite.host").symlink_to("login1")
    result = meshflow("up", "--bind", "127.0.0.1")
    meshflow("down", "--now")
    assert (result.exit_code, "the runs of this mesh are on login1" in result.stderr) == (2, True), result.stderr


def test_down_names_what_it_knows_if_a_name_is_neither_pool_nor_host(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", "")
    node_process.create(str(pool_folder(state_path("default", os.environ), "gpu")))
    assert "the pools of up are: gpu\n" in meshflow("down", "gup").stderr


def test_down_leaves_the_node_while_jobs_cannot_be_cancelled() -> None:
    folder, state = note_node(f"@{socket.gethostname()}"), state_path("default", os.environ)
    template = JobTemplate(60, 60.0, commands=("", "echo 7 p-1", "false"))
    place = socket.gethostname(), str(pool_folder(state, "p"))
    pool = Pool("p", "p-", "default", *place, 1, template, Pace(30, 10, 60, 60, 4), (PoolJob(1),))
    with closing(SqliteStore(state / "store.sqlite")) as store:
        write_addresses(put_pool(store, pool), "127.0.0.1 tcp://127.0.0.1:1\n")
    result = meshflow("down")
    assert (result.exit_code, "down --now" in result.stderr, os.path.isdir(folder)) == (1, True, True), result.stderr


@pytest.mark.parametrize("has_other_mesh", [False, True])
def test_copies_of_volume_files_go_with_the_last_node_of_a_host(has_other_mesh: bool, home: Path) -> None:
    (copies := file_cache.private_folder("files", home)).joinpath("0" * 64).touch()
    runtime_folder("default", os.environ).ready()
    if has_other_mesh:
        runtime_folder("beam", os.environ).register("0" * 16, "a", "tcp://127.0.0.1:1", 1.0)
    node_process.remove(note_node("lab2", temporary=str(home)), "default")
    assert copies.exists() == has_other_mesh


def test_the_log_of_a_node_is_bounded(home: Path) -> None:
    program = (
        "import logging, meshflow.logger as own; own.MAX_LOG_BYTES = 1000; own.install({})\n"
        "for number in range(500): logging.info('line %s', number)"
    )
    with pytest.raises(RuntimeError, match="line 499"):
        node_process.start(str(home), "default", [sys.executable, "-c", program], {}, [])
    logs = [(home / name).read_text() for name in ("node.log.1", "node.log")]
    numbers = [int(line.split()[-1]) for line in "".join(logs).splitlines()]
    assert (max(map(len, logs)) < 1100, numbers) == (True, [*range(numbers[0], 500)])


@pytest.mark.parametrize("host", [socket.gethostname(), "another-host"])
def test_a_runtime_folder_stays_while_another_host_has_a_node_in_it(host: str, home: Path) -> None:
    (entry := home / "run/beam/nodes/a.json").parent.mkdir(parents=True)
    entry.write_text(json.dumps({"host": host, "pid": os.getpid(), "born": "earlier"}))
    node_process.create(folder := node_process.folder_of("beam", "lab2"))
    node_process.remove(folder, "beam")
    assert entry.exists() == (host == "another-host")


@pytest.mark.unforked
def test_the_password_of_a_store_is_not_among_the_arguments_of_the_node(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "executable", os.path.abspath("python"))
    Path("python").write_text('#!/bin/sh\necho "$*" >arguments\necho "$MESHFLOW_STORE__URL" >url\n')
    Path("python").chmod(0o700)
    url = "mongodb://me:secret@127.0.0.1:1/runs"
    assert meshflow("up", "--bind", "127.0.0.1", "--store", url).exit_code == 1
    assert ("secret" in Path("arguments").read_text(), Path("url").read_text()) == (False, f"{url}\n")


def test_a_node_whose_earlier_folder_cannot_be_entered_starts_in_the_present_one(home: Path) -> None:
    (barred := home / "barred").mkdir(0o000)
    folder = note_node("lab2", working_folder=str(barred))
    start = f"from meshflow.machines.node_process import start; start({folder!r}, 'default', ['pwd'], {{}}, [])"
    as_user = ["setpriv", "--bounding-set=-dac_override,-dac_read_search"] if os.geteuid() == 0 else []
    ended = subprocess.run([*as_user, sys.executable, "-c", start], capture_output=True, text=True, timeout=PATIENCE_S)
    barred.rmdir()
    assert ended.stderr.endswith(f"the node has not started: {home}\n")


def test_the_log_of_a_node_cannot_control_the_terminal(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "executable", os.path.abspath("python"))
    Path("python").write_text("#!/bin/sh\nprintf 'no \\033]0;title\\007module\\b'\n")
    Path("python").chmod(0o700)
    assert meshflow("up", "--bind", "127.0.0.1").stderr.strip().isprintable()
