"""Projects of uv, their locks, and requirements files within them."""

import base64
import hashlib
import shutil
import subprocess
import sys
import threading
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest

from meshflow.environments import solver
from meshflow.environments.builds import make
from meshflow.environments.installer import find_uv
from meshflow.environments.locks import LOCK_ENDING, lock
from meshflow.errors import UsageError
from tests.environments.packages import requirements_file, task_wheels, wheel
from tests.skips import STRESS

pytestmark = pytest.mark.slow


def publish(index, name, version):
    wheel(index / name, name, version, f"# from {index.name}")
    links = (f'<a href="{each.name}#sha256={sha256(each)}">file</a>' for each in (index / name).glob("*.whl"))
    (index / name / "index.html").write_text("".join(links))


def sha256(path):
    return hashlib.sha256(path.read_bytes()).hexdigest()


def pyproject(folder, dependencies, more="", name="study", python=">=3.11"):
    folder.mkdir(exist_ok=True)
    head = f"[project]\nname = '{name}'\nversion = '1'\nrequires-python = '{python}'\ndependencies = {dependencies}\n"
    (folder / "pyproject.toml").write_text(head + more)


def uv(project, *arguments):
    subprocess.run([find_uv(), *arguments, "-q", "--python", sys.executable], cwd=project, check=True)


def installed(path, root, *, functions=False):
    """The version and the index of each package in the build."""
    built = make(lock(path, "", runs_functions=functions), root)
    texts = {each.stem: each.read_text() for each in Path(built.prefix).glob("lib/*/site-packages/[a-z]*.py")}
    return {name: (text.split("'")[1] + text.partition("# from")[2]).strip() for name, text in texts.items()}


@pytest.fixture(autouse=True)
def public(project, monkeypatch):
    for name in ("tiny", "below", "tool"):
        publish(project.parent / "public", name, "1.0")
    publish(project / "lab", "tiny", "1.0")
    monkeypatch.setenv("UV_DEFAULT_INDEX", (project.parent / "public").as_uri())
    return project.parent / "public"


@pytest.mark.parametrize("name", ["unlocked", "pyproject.toml", "uv.lock", "pylock.toml"])
def test_a_project_gives_the_packages_of_uv_sync(project, root, public, name, monkeypatch, caplog):
    direct = wheel(project / "wheels", "direct", "3.0").relative_to(project)
    settings = f"""
        [dependency-groups]
        dev = ["tool"]
        docs = ["unused"]
        [tool.uv]
        workspace.members = ["member"]
        index = [{{name = "lab", url = "./lab", explicit = true}}]
        sources = {{tiny.index = "lab", member.workspace = true, direct.path = "{direct}"}}
    """
    publish(public, "unused", "1.0")
    pyproject(project, ["tiny", "member", "direct", "unused; os_name == 'nt'"], settings)
    pyproject(project / "member", ["below"], name="member")
    if name != "unlocked":
        uv(project, "export", "-o", "pylock.toml")
        publish(public, "below", "2.0")
    path = project / name.replace("unlocked", "pyproject.toml")

    def contents():
        return {each: each.read_bytes() for each in project.rglob("*") if each.is_file() and each.suffix != LOCK_ENDING}

    before = contents()
    expected = {"tiny": "1.0 lab", "below": "1.0 public", "tool": "1.0 public", "direct": "3.0"}
    assert installed(path, root, functions=True) == expected
    assert f"only the dependencies of {project / 'member'}" in caplog.text
    assert installed(project / "member/pyproject.toml", root) == {"below": "1.0 public"}
    assert contents() == before
    monkeypatch.delattr(solver, "solve")
    assert installed(path, root, functions=True) == expected


def test_a_stale_lock_is_refused(project, root):
    pyproject(project, ["tiny"])
    uv(project, "lock")
    lock(project / "uv.lock", "", runs_functions=False)
    pyproject(project, ["below"])
    with pytest.raises(UsageError, match="uv lock"):
        lock(project / "uv.lock", "", runs_functions=False)
    uv(project, "lock")
    assert installed(project / "uv.lock", root) == {"below": "1.0 public"}


@pytest.mark.parametrize("functions", [True, False])
def test_requires_python_counts(project, functions):
    pyproject(project, [], python=">=3.99")
    with pytest.raises(UsageError, match=r"Python >=3\.99"):
        lock(project / "pyproject.toml", "", runs_functions=functions)


def test_a_requirements_file_uses_the_index_of_its_project(project, root, public):
    (project / "envs").mkdir()
    (path := project / "envs/r.txt").write_text("tiny\nbelow\n")
    assert installed(path, root)["tiny"] == "1.0 public"
    publish(public, "below", "2.0")
    output = "[tool.uv.pip]\ngenerate-hashes = true\nemit-index-url = true\noutput-file = 'mine.txt'"
    pyproject(project, [], f"[[tool.uv.index]]\nurl = './lab'\n{output}")
    assert installed(path, root) == {"tiny": "1.0 lab", "below": "1.0 public"}
    assert not (project / "mine.txt").exists()
    environment = lock(path, "", runs_functions=False)
    moved = shutil.copytree(project, project.with_name("moved"))
    assert lock(moved / "envs/r.txt", "", runs_functions=False).digest == environment.digest
    (root / "r.txt").write_text(environment.lock)  # Older nodes hand the whole lock to their installer.
    uv(root, "pip", "install", "--no-deps", "--target", "old", "-r", "r.txt")
    assert "from lab" in (root / "old/tiny.py").read_text()


def test_a_folder_gives_its_dependencies(project, root):
    (project / "r.txt").write_text("-e .\n")
    for name in ("tiny", "below"):
        pyproject(project, [name])
        assert installed(project / "r.txt", root) == {name: "1.0 public"}


def test_the_index_strategy_is_named_and_reaches_the_nodes(project, root, public, monkeypatch):
    publish(public, "tiny", "2.0")
    (path := project / "r.txt").write_text("--extra-index-url ./lab\ntiny==2.0\n")
    with pytest.raises(UsageError, match="UV_INDEX_STRATEGY"):
        lock(path, "", runs_functions=False)
    with monkeypatch.context() as patch:
        patch.setenv("UV_INDEX_STRATEGY", "unsafe-best-match")
        lock(path, "", runs_functions=False)
    assert installed(path, root) == {"tiny": "2.0 public"}


@pytest.mark.parametrize("installer", ["uv", pytest.param("pip", marks=STRESS)])
def test_hashes_belong_to_versions(project, root, installer, monkeypatch):
    task_wheels(wheels := project / "wheels")
    lines = [
        f"tiny=={version} ; python_version {sign} '3.99' --hash=sha256:{sha256(wheel(wheels, 'tiny', version))}"
        for version, sign in (("1.0", "<"), ("2.0", ">="))
    ]
    lock(path := requirements_file(project / "r.txt", "--require-hashes", *lines), "", runs_functions=True)
    if installer == "pip":
        monkeypatch.setitem(sys.modules, "uv", None)
        monkeypatch.setenv("PATH", str(project))
    assert installed(path, root, functions=True) == {"tiny": "1.0"}


def test_a_hash_mismatch_names_the_package(project, root):
    (project / "r.txt").write_text("tiny==1.0" + "".join(f" --hash=sha256:{each:064}" for each in range(30)))
    with pytest.raises(UsageError, match="Hash mismatch for `tiny"):
        installed(project / "r.txt", root)


def test_a_replaced_file_of_a_pylock_is_refused(project, root, public):
    pyproject(project, ["tiny"])
    uv(project, "export", "-o", "pylock.toml")
    wheel(public / "tiny", "tiny", "1.0", "other = True")
    with pytest.raises(UsageError, match="Hash mismatch"):
        installed(project / "pylock.toml", root)


class PrivateIndex(SimpleHTTPRequestHandler):
    def send_head(self):
        if self.headers["Authorization"] == f"Basic {base64.b64encode(b'me:s3cret').decode()}":
            return super().send_head()
        return self.send_error(401)


def test_nodes_use_their_own_credentials(project, root, monkeypatch):
    monkeypatch.delenv("UV_OFFLINE")
    with ThreadingHTTPServer(("127.0.0.1", 0), partial(PrivateIndex, directory=project)) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        try:
            index = f"name = 'lab'\nexplicit = true\nurl = 'http://me:s3cret@127.0.0.1:{server.server_port}/lab'"
            pyproject(project, ["tiny"], f"[tool.uv.sources]\ntiny.index = 'lab'\n[[tool.uv.index]]\n{index}")
            environment = lock(path := project / "pyproject.toml", "", runs_functions=False)
            assert "s3cret" not in repr(environment) + Path(f"{path}{LOCK_ENDING}").read_text()
            with pytest.raises(UsageError, match="Passwords are not sent"):
                make(environment, root)
            monkeypatch.setenv("UV_INDEX_LAB_USERNAME", "me")
            monkeypatch.setenv("UV_INDEX_LAB_PASSWORD", "s3cret")
            assert installed(path, root) == {"tiny": "1.0 lab"}
        finally:
            server.shutdown()


@pytest.mark.parametrize("folder", [".", "./library"])
def test_a_folder_keeps_the_sources_of_its_dependencies(project, root, folder):
    index = f"name = 'lab'\nexplicit = true\nurl = '{(project / 'lab').as_uri()}'"
    pyproject(project / folder, ["tiny"], f"[tool.uv.sources]\ntiny.index = 'lab'\n[[tool.uv.index]]\n{index}")
    (project / "r.txt").write_text(f"-e {folder}\ntiny==1.0\n")
    assert installed(project / "r.txt", root) == {"tiny": "1.0 lab"}
