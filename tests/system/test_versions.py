"""Kept results that were made with other versions of packages and programs than would run now."""

import logging
import shutil
import sys
from pathlib import Path

import pytest

from tests.system.real_mesh import RealMesh

pytestmark = pytest.mark.system

NOTE = "kept results were made with"

STEPS = """\
from pathlib import Path
from meshflow import workflow
from meshflow.tasks import ShellTask
from meshflow.volumes import Volume, find_files

step = ShellTask("step", "peakcall $raw > $out", inputs={"raw": "raw/$sample.txt"}, outputs={"out": "out/$sample"})

@workflow(volume=Volume("lab", str(Path(__file__).parent)), cache=True)
def flow():
    step.map(find_files("raw/$sample.txt"))
"""

FUNCTIONS = """\
import time
from meshflow import task, workflow
from fitter import version

@task(cache={cache})
def fit(x):
    return version()

@task(cache={cache})
def other():
    return time.time()

@workflow
def flow():
    return fit.map([1, 2, 3]), other()
"""
IMPORT = "from fitter import version"


def install(site: Path, version: str) -> None:
    """Make this the version of the package `fitter` in a folder."""
    shutil.rmtree(site, ignore_errors=True)
    (site / f"fitter-{version}.dist-info").mkdir(parents=True)
    (site / "fitter.py").write_text(f"def version():\n    return {version!r}\n")


def put_program(folder: Path, text: str) -> None:
    folder.mkdir(parents=True, exist_ok=True)
    (folder / "peakcall").write_text(text)
    (folder / "peakcall").chmod(0o755)


def said(mesh: RealMesh, *words: str) -> list[str]:
    """The notes of a command."""
    done = mesh.cli(*words)
    assert done.returncode == 0 or "nothing to retry" in done.stderr, done.stderr
    return [line for line in (done.stdout + done.stderr).splitlines() if NOTE in line]


def add_samples(mesh: RealMesh, names: str) -> None:
    mesh.write("flow.py", STEPS)
    (mesh.work / "raw").mkdir(exist_ok=True)
    for name in names:
        mesh.write(f"raw/{name}.txt", name)


@pytest.mark.parametrize("samples", ["a", "abcdefghijklmnopq"], ids=["one", "answered by the split"])
def test_receipts_of_another_program_are_named_and_made_again(mesh: RealMesh, samples: str) -> None:
    path, old, new = mesh.environment["PATH"], mesh.folder / "1.0", mesh.folder / "2.0"
    for folder in (old, new):
        put_program(folder, f"#!/bin/sh\necho {folder.name}\n")
    add_samples(mesh, samples)
    mesh.environment["PATH"] = f"{old}:{path}"
    assert said(mesh, "run", "flow.py") == []
    add_samples(mesh, "z")
    mesh.environment["PATH"] = f"{new}:{path}"
    for options in (["--dry-run"], []):
        (line,) = said(mesh, "run", "flow.py", *options)
        assert f"{old}/peakcall (now {new}/peakcall); to make them again, add --remake" in line
    assert (mesh.work / "out/a").read_text() == "1.0\n"
    assert f"1 kept, {len(samples)} would run" in mesh.cli("run", "flow.py", "--dry-run", "--remake").stdout
    made_at = (mesh.work / "out/z").stat().st_mtime_ns
    assert said(mesh, "run", "flow.py", "--remake") == said(mesh, "run", "flow.py", "--dry-run") == []
    assert ((mesh.work / "out/a").read_text(), (mesh.work / "out/z").stat().st_mtime_ns) == ("2.0\n", made_at)


@pytest.mark.parametrize(
    "command", ["$python $raw", f"$python -c '{IMPORT}; print(version())' $raw"], ids=["file", "text"]
)
def test_the_packages_of_a_command_for_the_python_of_the_task_count(mesh: RealMesh, command: str) -> None:
    site = mesh.folder / "site-packages"
    mesh.environment["PYTHONPATH"] += f":{site}"
    (mesh.work / "raw").mkdir()
    mesh.write("raw/a.py", f"{IMPORT}\nprint(version())\n")
    steps = STEPS.replace("peakcall $raw", command).replace(".txt", ".py")
    mesh.write("flow.py", steps.replace("inputs=", "inherit=['PYTHONPATH'], inputs="))
    for version in ("1.0", "2.0"):
        install(site, version)
        assert said(mesh, "run", "flow.py", "--remake") == []
        assert (mesh.work / "out/a").read_text() == f"{version}\n"


def test_an_upgrade_of_an_installed_tool_is_named(mesh: RealMesh) -> None:
    prefix = mesh.folder / "home/.local"
    install(site := prefix / "lib/python3/site-packages", "1.0")
    text = f"#!{prefix}/bin/python\nimport sys; sys.path.append({str(site)!r})\n{IMPORT}\nprint(version(), 1)\n"
    put_program(prefix / "bin", text)
    (prefix / "bin/python").symlink_to(sys.executable)
    mesh.environment["PATH"] += f":{prefix}/bin"
    add_samples(mesh, "a")
    assert said(mesh, "run", "flow.py") == []
    install(site, "2.0")
    put_program(prefix / "bin", text.replace(", 1)", ", 2)"))
    (line,) = said(mesh, "run", "flow.py")
    assert f"{prefix}/bin/peakcall (whose file has changed) and fitter 1.0 (now 2.0)" in line


@pytest.fixture
def site(mesh: RealMesh) -> Path:
    """A folder with version 1.0, for the node of the mesh and for commands."""
    install(site := mesh.folder / "site-packages", "1.0")
    mesh.environment["PYTHONPATH"] += f":{site}"
    mesh.start("a")
    mesh.await_ready()
    return site


def upgrade(mesh: RealMesh, site: Path) -> None:
    mesh.stop("a")
    install(site, "2.0")
    mesh.start("a")
    mesh.await_ready()


@pytest.mark.parametrize(("cache", "again"), [(True, ("submit", "flow.py")), (False, ("retry", "@last"))])
def test_results_of_another_package_are_named_and_made_again(
    mesh: RealMesh, site: Path, cache: bool, again: tuple[str, str]
) -> None:
    def result() -> tuple[list[str], float]:
        with mesh.connect() as client:
            return tuple(client.run().result())

    mesh.write("flow.py", FUNCTIONS.format(cache=cache))
    assert said(mesh, "submit", "flow.py", "--wait", "-k") == said(mesh, *again, "--wait") == []
    other = result()[1]
    upgrade(mesh, site)
    (line,) = said(mesh, *again, "--wait")
    assert "fitter 1.0 (now 2.0)" in line
    assert result() == (["1.0"] * 3, other)
    assert said(mesh, *again, "--remake", "--wait") == []
    assert result() == (["2.0"] * 3, other)


def test_cached_calls_of_another_package_are_named_and_made_again(
    mesh: RealMesh, site: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    def fit(x: int) -> str:
        return str(__import__("fitter").version())

    def results(**options: bool) -> list[str]:
        with mesh.connect() as client:
            return client.gather(client.options(cache=True, **options).map(fit, [1, 2]))

    monkeypatch.syspath_prepend(site)
    with caplog.at_level(logging.WARNING):
        assert results() == results() == ["1.0"] * 2
        upgrade(mesh, site)
        assert (results(), results(remake=True), results()) == (["1.0"] * 2, ["2.0"] * 2, ["2.0"] * 2)
    assert caplog.text.count(NOTE) == caplog.text.count("fitter 1.0 (now 2.0)") == 1


@pytest.mark.parametrize(("name", "text", "named"), [("TZ", "XXX-5", "time zone"), ("LC_ALL", "C", "locale")])
def test_results_of_another_time_zone_or_locale_are_named(mesh: RealMesh, name: str, text: str, named: str) -> None:
    mesh.environment |= {"TZ": "UTC0", "LC_ALL": "C.UTF-8"}
    add_samples(mesh, "a")
    mesh.write("flow.py", STEPS.replace("peakcall $raw", f"echo $${name}"))
    assert said(mesh, "run", "flow.py") == said(mesh, "run", "flow.py", "--dry-run") == []
    mesh.environment[name] = text
    for options in (["--dry-run"], []):
        (line,) = said(mesh, "run", "flow.py", *options)
        assert named in line
    assert said(mesh, "run", "flow.py", "--remake") == said(mesh, "run", "flow.py") == []
    assert (mesh.work / "out/a").read_text() == f"{text}\n"
