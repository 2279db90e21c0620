"""From locks to environments on a host, and their removal."""

import os
import shutil
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from meshflow.environments import upkeep
from meshflow.environments.builds import Built, find, make, make_command
from meshflow.environments.locks import lock
from meshflow.errors import UsageError
from meshflow.interpreter.python_version import PYTHON
from meshflow.machines import environment as host_environment
from meshflow.machines.packages import archive
from meshflow.protocol.environment import Environment
from meshflow.protocol.structs import replace
from tests.environments.packages import conda_package, requirements_file, task_wheels, wheel
from tests.patience import PATIENCE_S
from tests.skips import STRESS, needs_program

pytestmark = pytest.mark.slow


def tiny(project: Path, version: str = "1.0", code: str = "") -> Environment:
    wheel(project / "wheels", "tiny", version, code)
    return lock(requirements_file(project / "r.txt", f"tiny=={version}").name, str(project), runs_functions=False)


def output(built: Built, command: str, **base: str) -> str:
    return subprocess.check_output(command, shell=True, text=True, env=built.activated(base)).strip()


def builds(root: Path) -> list[Path]:
    return [*root.glob(f"{upkeep.BUILDS}/*"), *upkeep.local_folder().path.glob("*-*-*")]


def start(environment: Environment, root: Path) -> "subprocess.Popen[bytes]":
    command, stdin = make_command(environment, root)
    (path := root.with_name("stdin")).write_bytes(stdin)
    with path.open("rb") as file:
        return subprocess.Popen(command, stdin=file, stdout=subprocess.PIPE, stderr=subprocess.PIPE, process_group=0)


def test_an_environment_is_made_once(project: Path, root: Path) -> None:
    environment = tiny(project)
    assert find(environment, root) is None
    process = start(environment, root)
    built = make(environment, root)
    assert Built.from_json(process.communicate()[0]) == built == find(environment, root)
    assert output(built, "tiny") == "1.0"
    assert len(builds(root)) == 1


def test_the_first_link_wins(project: Path, root: Path) -> None:
    environment, others = tiny(project), []

    def build_on_another_host(line: str) -> None:
        if not others:
            with pytest.MonkeyPatch.context() as patch:
                patch.setenv("TMPDIR", str(project))
                others.append(Built.from_json(start(environment, root).communicate()[0]))

    assert [make(environment, root, build_on_another_host)] == others
    assert len(builds(root)) == 1


def test_functions_find_what_a_task_process_imports(project: Path, root: Path) -> None:
    task_wheels(project / "wheels")
    built = make(lock(requirements_file(project / "r.txt"), "", runs_functions=True), root)
    program = "import meshflow.processes.runner.fork_server, meshflow.processes.runner.runner, meshflow.tasks"
    subprocess.run([built.python, "-c", program], cwd=Path(__file__).parents[2], check=True)


def test_a_wheel_that_is_built_again_is_installed(project: Path, root: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("UV_CACHE_DIR", str(project / "cache"))
    for value in "12":
        assert output(make(tiny(project, code=f"x = {value}"), root), "python -c 'import tiny; print(tiny.x)'") == value


def test_a_failure_has_the_words_of_the_installer_and_leaves_nothing(project: Path, root: Path) -> None:
    environment = tiny(project)
    next((project / "wheels").iterdir()).unlink()
    process = start(environment, root)
    stdout, stderr = process.communicate()
    assert (process.returncode, stdout) == (1, b"")
    assert b"tiny was not found" in stderr.partition(b"the environment 'r.txt' cannot be made on")[2]
    assert not builds(root)


def test_the_hashes_of_a_file_are_checked(project: Path, root: Path) -> None:
    wheel(project / "wheels", "tiny", "1.0")
    file = requirements_file(project / "r.txt", "tiny==1.0 \\", f"  --hash=sha256:{'0' * 64}")
    with pytest.raises(UsageError, match="Hash mismatch"):
        make(lock(file, "", runs_functions=False), root)


@contextmanager
def stuck_build(project: Path, root: Path) -> Iterator["subprocess.Popen[bytes]"]:
    """Its installer waits for the answer of an index."""
    with socket.create_server(("127.0.0.1", 0)) as index, pytest.MonkeyPatch.context() as patch:
        patch.delenv("UV_OFFLINE")
        index.settimeout(PATIENCE_S)
        text = f"--index-url http://127.0.0.1:{index.getsockname()[1]}/\ntiny==1.0"
        with start(replace(tiny(project), lock=text), root) as process:
            try:
                with index.accept()[0]:
                    yield process
            finally:
                process.kill()


def test_sigterm_leaves_nothing(project: Path, root: Path) -> None:
    with stuck_build(project, root) as process:
        upkeep.remove_unfinished(root)
        assert len(builds(root)) == 2
        process.terminate()
        assert b"stopped by SIGTERM" in process.communicate()[1]
    assert not builds(root)


def test_the_next_build_removes_what_sigkill_has_left(project: Path, root: Path) -> None:
    with stuck_build(project, root) as process:
        os.killpg(process.pid, signal.SIGKILL)
    assert find(tiny(project), root) is None
    assert output(make(tiny(project), root), "tiny") == "1.0"
    assert len(builds(root)) == 1


def test_other_platforms_and_missing_folders_are_refused(project: Path, root: Path) -> None:
    make(tiny(project), root)
    with pytest.raises(UsageError, match="its lock is for darwin-arm64"):
        make(replace(tiny(project), platform="darwin-arm64"), root)
    with pytest.raises(UsageError, match="this host has no environment in"):
        make(lock(project / "elsewhere", "", runs_functions=True), root)


def test_a_host_that_lacks_the_python_of_a_build_makes_its_own(project: Path, root: Path) -> None:
    first = make(tiny(project), root)
    os.unlink(first.python)
    assert output(make(tiny(project), root), "tiny") == "1.0"
    assert os.path.isdir(first.prefix)
    shutil.rmtree(root / upkeep.BUILDS)
    assert output(make(tiny(project), root), "tiny") == "1.0"


def test_a_folder_is_used_as_it_is_and_never_removed(project: Path, root: Path) -> None:
    prefix = Path(make(tiny(project), project / "own").prefix)
    environment, lines = lock(prefix, "", runs_functions=True), []
    assert output(make(environment, root, lines.append), "tiny") == "1.0"
    assert not lines
    (prefix / f"lib/python{PYTHON}/site-packages/more-1.dist-info").mkdir()
    make(environment, root, lines.append)
    assert "has other packages" in lines[0]
    for each in upkeep.unused(root, 0):
        upkeep.remove(each)
    assert not builds(root)
    assert (prefix / "bin/tiny").exists()


def test_here_leaves_out_what_no_index_has(project: Path, root: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("UV_FIND_LINKS", wheel(project, "first", "1").parent.as_uri())
    wheel(project, "tiny", "1.0")
    here, lines = lock("here", "", runs_functions=True), []
    assert output(make(replace(here, lock="first==1\nabsent==1\ntiny==1.0"), root, lines.append), "tiny") == "1.0"
    assert lines[-1].endswith("are left out: absent==1")


@STRESS
def test_pip_stands_in_for_uv(project: Path, root: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    environment = tiny(project)
    monkeypatch.setitem(sys.modules, "uv", None)
    monkeypatch.setenv("PATH", str(project))
    assert output(make(environment, root), "tiny") == "1.0"


def test_up_takes_another_release_of_a_minor_version(project: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("UV_FIND_LINKS", wheel(project, "first", "1").parent.as_uri())
    wheel(project, "tiny", "2.5.1")
    host_environment.install(str(project / "node"), "", PYTHON, ["first==1", "absent==1", "tiny==2.5.4"], archive())
    assert subprocess.check_output([project / "node/environment/bin/tiny"]) == b"2.5.1\n"


@needs_program("micromamba")
def test_conda_environments_are_activated(project: Path, root: Path) -> None:
    script = 'export TOOL_HOME="$CONDA_PREFIX/tool" MORE="/own${MORE:+:$MORE}" PATH="$PATH:/last"; echo hello'
    files = {"bin/tool": "#!/bin/sh\necho $GAIN $MORE $TOOL_HOME", "etc/conda/activate.d/tool.sh": script}
    conda_package(project / "channel", "tool", "1.0", files)
    (project / "e.yml").write_text("channels: [./channel]\ndependencies: [tool]\nvariables: {GAIN: 1.10}\n")
    built = make(lock("e.yml", str(project), runs_functions=False), root)
    assert built.python == ""
    assert output(built, "tool") == f"1.10 /own {built.prefix}/tool"
    assert output(built, "tool", MORE="/task", TOOL_HOME="/old") == f"1.10 /own:/task {built.prefix}/tool"
    assert built.activated({"PATH": "/task"})["PATH"] == f"{built.prefix}/bin:/task:/last"
    assert output(make(lock(built.prefix, "", runs_functions=False), root), "tool") == f"/own {built.prefix}/tool"


def test_a_build_removes_what_was_long_unused(project: Path, root: Path) -> None:
    old, recent = make(tiny(project, "1.0"), root), make(tiny(project, "2.0"), root)
    os.utime(next(Path(old.prefix).parent.glob("used-*")), (0, 0))
    make(tiny(project, "3.0"), root)
    assert [os.path.exists(each.prefix) for each in (old, recent)] == [False, True]


def test_what_is_in_use_is_not_unused(project: Path, root: Path) -> None:
    built = make(tiny(project), root)
    (kept,) = upkeep.unused(root, 0)
    assert not upkeep.unused(root, 3600)
    with subprocess.Popen(["sh", "-c", "echo; read _"], stdin=-1, stdout=-1, env=built.activated({})) as task:
        task.stdout.readline()
        assert not upkeep.unused(root, 0)
    (kept.link / "used-another-host").touch()
    assert not upkeep.unused(root, 0)
    for mark in kept.link.glob("used-*"):
        os.utime(mark, (0, time.time() - upkeep.UNUSED_S - 1))
    (listed,) = upkeep.unused(root, upkeep.UNUSED_S)
    find(tiny(project), root)
    upkeep.remove(listed)
    assert not upkeep.unused(root, upkeep.UNUSED_S)
    assert os.path.exists(built.python)
