"""From the files that people write to locks."""

import os
import shutil
import subprocess
import sys
from importlib.metadata import version
from pathlib import Path

import pytest

from meshflow.environments import locks, solver
from meshflow.environments.locks import LOCK_ENDING, lock
from meshflow.errors import UsageError
from meshflow.interpreter.python_version import PYTHON
from meshflow.protocol.environment import Environment
from tests.environments.packages import conda_package, requirements_file, task_wheels, wheel
from tests.skips import needs_program

pytestmark = pytest.mark.slow
HEAD = "--no-index\n--find-links wheels\n"


def locked(project: Path, name: str = "r.txt", *, functions: bool = False) -> Environment:
    return lock(name, str(project), runs_functions=functions)


def pins(environment: Environment) -> list[str]:
    return [line for line in environment.lock.splitlines() if not line.startswith("-")]


@pytest.fixture(autouse=True)
def wheels(project: Path) -> Path:
    wheel(project / "wheels", "tiny", "1.0", requires=["below"])
    return wheel(project / "wheels", "below", "1.0").parent


def test_a_lock_stays_until_the_wishes_change(project: Path, wheels: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (project / "more.txt").write_text("tiny\n")
    requirements_file(project / "r.txt", "-r more.txt")
    first = locked(project)
    assert pins(first) == ["below==1.0", "tiny==1.0"]
    wheel(wheels, "tiny", "2.0")
    with monkeypatch.context() as patch:
        patch.delattr(solver, "solve")
        (project / "more.txt").write_text("# why\n\ntiny  # this\n")
        assert locked(project) == first
        moved = shutil.copytree(project, project.with_name("moved"))
        assert locked(moved).digest == first.digest
        assert "/moved/wheels" in locked(moved).lock
    (project / "more.txt").write_text("tiny<2\n")
    assert locked(project).digest == first.digest
    (project / "more.txt").write_text("tiny>=1\n")
    assert pins(locked(project)) == ["tiny==2.0"]
    assert locked(project).digest != first.digest


@pytest.mark.parametrize(
    "content",
    [
        f"{HEAD}tiny\n".replace("\n", "\r\n").encode("utf-16"),
        f"{HEAD}tiny".replace("\n", "\r\n").encode("utf-8-sig"),
        f"# Müller\n{HEAD}Tiny \\\n  ==1.0 ; python_version > '3'\n".encode("cp1252"),
        b"--no-index\n--find-links='./wheels/'\ntiny\nother; os_name == 'nt'\nmeshflow==0.1\n",
        b"--requirement=sub/more.txt\n",
    ],
    ids=["powershell", "bom", "windows", "options", "included"],
)
def test_files_as_people_save_them(project: Path, content: bytes) -> None:
    requirements_file(project / "clean.txt", "tiny")
    requirements_file(project / "sub/more.txt", "tiny", wheels="../wheels")
    (project / "r.txt").write_bytes(content)
    assert locked(project).digest == locked(project, "clean.txt").digest


def test_folder_of_a_project_stands_for_its_file(project: Path) -> None:
    (project / "pyproject.toml").write_text(
        "[project]\nname = 'p'\nversion = '1'\ndependencies = ['below']\n"
        "[tool.uv]\nno-index = true\nfind-links = ['wheels']\n"
    )
    assert locked(project, ".").digest == locked(project, "pyproject.toml").digest


def test_constraints_install_nothing(project: Path, wheels: Path) -> None:
    wheel(wheels, "below", "2.0")
    (project / "c.txt").write_text("below<2\nabsent==1\n")
    requirements_file(project / "r.txt", "-c c.txt", "tiny")
    assert pins(locked(project)) == ["below==1.0", "tiny==1.0"]


@pytest.mark.parametrize("line", ["below", "./wheels/{}", "wheels/{}; os_name == 'posix'", "below @ file:wheels/{}"])
def test_a_local_wheel_counts_by_its_content(project: Path, wheels: Path, line: str) -> None:
    requirements_file(project / "r.txt", line.format("below-1.0-py3-none-any.whl"))
    first = locked(project).digest
    assert locked(shutil.copytree(project, project.with_name("moved"))).digest == first
    assert project.name[:3] + "%20" not in (project / f"r.txt{LOCK_ENDING}").read_text()
    wheel(wheels, "below", "1.0", "mended = True")
    assert locked(project).digest != first


def test_one_file_for_commands_and_functions(project: Path, wheels: Path) -> None:
    task_wheels(wheels)
    wheel(wheels, "msgspec", "99.0")
    requirements_file(project / "r.txt", "below")
    commands = locked(project)
    wheel(wheels, "below", "2.0")
    own = [f"{name}=={version(name)}" for name in ("cloudpickle", "msgpack", "msgspec")]
    assert pins(locked(project, functions=True)) == ["below==1.0", *own]
    assert locked(project) == commands


def test_functions_need_no_wheels_of_their_own_but_refuse_old_ones(project: Path, wheels: Path) -> None:
    requirements_file(project / "r.txt", "below")
    assert pins(locked(project, functions=True)) == ["below==1.0"]
    wheel(wheels, "msgspec", "0.1")
    requirements_file(project / "r.txt", "msgspec==0.1")
    with pytest.raises(UsageError, match=r"it has msgspec==0\.1, but MeshFlow needs msgspec>=0\.20"):
        locked(project, functions=True)


@pytest.mark.parametrize(
    ("name", "content", "words"),
    [
        ("r.txt", None, "r.txt: No such file"),
        ("venv", None, "venv does not exist"),
        ("wheels", None, "a folder without one"),
        ("poetry.lock", "", "another kind of file"),
        ("pyproject.toml", "", "declares no dependencies"),
        ("pyproject.toml", "[project", "not valid TOML"),
        ("uv.lock", "", "pyproject.toml: No such file"),
        ("pylock.toml", "", "lock-version 1"),
        ("pylock.toml", "lock-version = '1.0'\npackages = [{}]", "no valid pylock.toml"),
        ("r.txt", "-r gone.txt", "gone.txt: No such file"),
        ("r.txt", "-r r.txt", "does not include this one"),
        ("r.txt", "-e .", "does not appear to be a Python project"),
        ("r.txt", f"{HEAD}tiny==7", "no version of tiny==7"),
        ("r.txt", f"{HEAD}tiny = 7", "tiny = 7"),
        ("e.yml", "steps: []", "no list `dependencies`"),
        ("e.yml", "dependencies: [", "not valid YAML"),
        ("e.yml", "dependencies: [{pipp: [a]}]", "neither a package nor"),
    ],
)
def test_refusals_name_the_cause(project: Path, name: str, content: str | None, words: str) -> None:
    if content is not None:
        (project / name).write_text(content)
    with pytest.raises(UsageError, match=f"(?s)the environment '{name}' .*{words}"):
        locked(project, name)
    assert not [*project.glob(f"*{LOCK_ENDING}")]


def test_passwords_stay_out(project: Path) -> None:
    indexes = ["-i https://me:s3cret@127.0.0.1:9/simple", "--extra-index-url https://me:${WORD}@127.0.0.1:9/more"]
    (project / "r.txt").write_text("\n".join([*indexes, "./wheels/below-1.0-py3-none-any.whl"]))
    text = repr(locked(project)) + (project / f"r.txt{LOCK_ENDING}").read_text()
    assert "s3cret" not in text
    assert "me:${WORD}@" in text
    (project / "r.txt").write_text("below @ https://me:s3cret@127.0.0.1:9/below.whl oops")
    with pytest.raises(UsageError) as refusal:
        locked(project)
    assert "s3cret" not in str(refusal.value)


def test_a_lock_that_cannot_be_written_is_kept_in_the_cache(project: Path, wheels: Path) -> None:
    requirements_file(project / "r.txt", "below")
    (project / f"r.txt{LOCK_ENDING}").mkdir()  # root may write to any folder
    first = locked(project)
    wheel(wheels, "below", "2.0")
    assert locked(project) == first


def test_a_damaged_lock_is_not_replaced_in_silence(project: Path) -> None:
    requirements_file(project / "r.txt", "below")
    (project / f"r.txt{LOCK_ENDING}").write_text("<<<<<<< HEAD\n")
    with pytest.raises(UsageError, match="restore or remove"):
        locked(project)


def test_missing_installers_are_named(project: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "uv", None)
    monkeypatch.setenv("PATH", str(project))
    for name, content, remedy in (("r.txt", "tiny", "pip install uv"), ("e.yml", "dependencies: [a]", "micromamba")):
        (project / name).write_text(content)
        with pytest.raises(UsageError, match=remedy):
            locked(project, name)


def test_here_is_this_process_without_meshflow(project: Path) -> None:
    found = pins(locked(project, "here"))
    assert f"msgspec=={version('msgspec')}" in found
    assert not [each for each in found if each.startswith("meshflow")]


def test_a_folder_counts_by_its_packages_and_needs_this_python_for_functions(project: Path) -> None:
    venv = Path(os.environ["HOME"], "venv")
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", venv], check=True)
    first = locked(project, "~/venv", functions=True)
    assert (first.kind, first.lock) == ("folder", str(venv))
    (venv / f"lib/python{PYTHON}/site-packages/tiny-1.0.dist-info").mkdir()
    assert locked(project, "~/venv").digest != first.digest
    (venv / f"lib/python{PYTHON}").rename(venv / "lib/python2.7")
    assert locked(project, "~/venv").python == ""
    with pytest.raises(UsageError, match=f"has Python 2.7, but functions need Python {PYTHON}"):
        locked(project, "~/venv", functions=True)


@needs_program("micromamba")
def test_conda_files(project: Path) -> None:
    conda_package(project / "channel", "tool", "1.0", {"bin/tool": ""})
    (project / "e.yml").write_text("channels: [./channel]\ndependencies: [tool]\n")
    export = "name: mine\nchannels:\n- ./channel\n- nodefaults\ndependencies:\n- tool=1.0=0\nprefix: /home/me/mine\n"
    (project / "export.yaml").write_bytes(export.replace("\n", "\r\n").encode("utf-16"))
    first = locked(project, "e.yml")
    assert locked(project, "export.yaml").digest == first.digest
    (project / "e.yml").write_text("channels: [./channel]\ndependencies: [tool]\nvariables: {A: 1}\n")
    assert locked(project, "e.yml").digest != first.digest
    (project / "e.yml").write_text("channels: [./channel]\ndependencies: [tool>7, python=2.7]\n")
    with pytest.raises(UsageError, match=r"tool >7.* does not exist"):
        locked(project, "e.yml")
    with pytest.raises(UsageError, match=f"asks for Python 2.7, but functions need Python {PYTHON}"):
        locked(project, "e.yml", functions=True)


def test_commit_of_a_repository_counts() -> None:
    pins = [f"gauge @ git+file:///{place}@{commit}" for place, commit in (("a", "1"), ("a", "2"), ("b", "1"))]
    assert len({locks._digest("3.11", [], [], [pin]) for pin in pins}) == 3
