"""With `trace`, all that commands open and start counts.

A traced Python gets `-S`. Otherwise it searches the checkout for modules, and a new folder there, such as that of
`make docs`, rightly repeats its step.
"""

import os
import shutil
import sys

import pytest

from meshflow.errors import UsageError
from tests.skips import needs_program
from tests.system.real_mesh import RealMesh

pytestmark = [pytest.mark.system, needs_program("strace")]

HEAD = """\
import os, subprocess
from pathlib import Path
from meshflow import ShellTask, Volume, task, workflow

HERE = Path(__file__).parent
"""

WORKFLOW = '@workflow(volume=Volume("lab", str(HERE)), cache=True)\ndef flow():\n'

FLOW = f"""{HEAD}
def step(name, command, **options):
    command = f"echo {{name}} >> {{HERE}}/ran; {{command}} > out/{{name}}"
    return ShellTask(name, command, outputs=[f"out/{{name}}"], **options)

@task(outputs=["out/function"])
def function():
    command = f"echo function >> {{HERE}}/ran; cat $(echo {{HERE}}/cal/b | tr b c)"
    Path("out/function").write_bytes(subprocess.check_output(command, shell=True))

{WORKFLOW}\
    step("computed", f"$python -S {{HERE}}/gain.py")()
    step("moved", f"(cd $$(echo {{HERE}}/cal) && ./tool)")()
    step("listed", f"sh {{HERE}}/list.sh")()
    step("optional", f"sh {{HERE}}/optional.sh")()
    step("declared", "cat raw", inputs=["raw"])()
    function()
"""

FILES = {
    "gain.py": "import near, pathlib\nprint((pathlib.Path(__file__).parent / ('ca' + 'l') / chr(97)).read_text())",
    "near.py": "",
    "cal/tool": "#!/bin/sh\ncat $(echo é | tr -d x)\n",
    "list.sh": "ls $(dirname $0)/$(echo fra)mes",
    "optional.sh": "f=$(dirname $0)/$(echo ma)sk; [ ! -f $f ] || cat $f",
    **dict.fromkeys(("cal/a", "cal/c", "cal/é", "frames/1", "raw"), "old"),
}


def ran(mesh: RealMesh, *flags: str) -> tuple[list[str], str]:
    """The tasks that a run has started, and what it has said."""
    (mesh.work / "ran").write_text("")
    done = mesh.cli("run", "flow.py", *flags)
    assert done.returncode == 0, done.stderr
    return sorted((mesh.work / "ran").read_text().split()), done.stdout + done.stderr


def test_all_that_a_command_opens_counts_and_nothing_else(mesh: RealMesh) -> None:
    for name, text in {**FILES, "flow.py": FLOW}.items():
        (mesh.work / name).parent.mkdir(exist_ok=True)
        mesh.write(name, text)
    (mesh.work / "cal/tool").chmod(0o755)
    everything = ["computed", "declared", "function", "listed", "moved", "optional"]
    assert ran(mesh)[0] == everything
    assert "it was not traced" in mesh.cli("run", "flow.py", "--dry-run", "--trace").stdout
    tasks, said = ran(mesh, "--trace")
    (note,) = [line for line in said.splitlines() if "undeclared files" in line]
    assert tasks == everything
    assert f"{mesh.work}/cal/é" in note
    assert f"{mesh.work}/raw" not in note
    mesh.write("another.py", "")
    assert ran(mesh, "--trace")[0] == []
    for name in ("cal/a", "cal/c", "cal/é", "frames/2", "mask"):
        mesh.write(name, "new")
    assert ran(mesh)[0] == [each for each in everything if each != "declared"]  # The traced results were offered.
    made = [(mesh.work / "out" / name).read_text().split() for name in ("computed", "moved", "listed", "optional")]
    assert made == [["new"], ["new"], ["1", "2"], ["new"]]


def test_a_traced_command_ends_as_any_other_and_may_leave_a_process(mesh: RealMesh) -> None:
    waits = f"(while [ -d {mesh.work} ] && [ ! -e {mesh.work}/over ]; do sleep 0.2; done) >/dev/null 2>&1 &"
    mesh.write(
        "flow.py",
        f"{HEAD}\n@workflow(trace=True)\ndef flow():\n"
        f"    ShellTask('a', [{waits!r}, 'cat; echo on-stderr >&2; (exit 3) | cat'])()",
    )
    done = mesh.cli("run", "flow.py")
    mesh.write("over", "")
    assert done.returncode == 3
    assert "on-stderr" in done.stdout + done.stderr
    assert "ended with code 3" in done.stderr


@pytest.mark.parametrize("obstacle", ["ssh", "setuid", "no strace"])
def test_what_cannot_be_traced_is_not_started(mesh: RealMesh, obstacle: str) -> None:
    (programs := mesh.work / "bin").mkdir()
    tool = shutil.copy("/bin/true", programs / ("ssh" if obstacle == "ssh" else "tool"))
    if obstacle == "setuid":
        if os.geteuid():
            pytest.skip("only root can give a file away")
        os.chown(tool, 12345, -1)
        os.chmod(tool, 0o4755)
    if obstacle == "no strace":
        mesh.environment["PATH"] = f"{programs}:{os.path.dirname(sys.executable)}"
    command = f"echo > {mesh.work}/started; {tool}"
    mesh.write("flow.py", f"{HEAD}\n@workflow\ndef flow():\n    ShellTask('a', {command!r}, trace=True)()")
    done = mesh.cli("run", "flow.py")
    assert (done.returncode, (mesh.work / "started").exists()) == (3, False)
    assert "the command was not started" in done.stderr
    assert obstacle.removeprefix("no ") in done.stderr


def test_a_program_that_escapes_the_trace_is_named_and_not_kept(mesh: RealMesh) -> None:
    body = "os.system(f'echo a >> {HERE}/ran; echo > o')"
    mesh.write("flow.py", f"{HEAD}\n@task(trace=True, outputs=['o'])\ndef a():\n    {body}\n{WORKFLOW}    a()")
    for _ in range(2):
        tasks, said = ran(mesh)
        assert (tasks, "some results cannot be kept" in said) == (["a"], True)


def test_a_container_cannot_be_traced() -> None:
    from meshflow import ContainerTask

    with pytest.raises(UsageError, match="cannot be traced"):
        ContainerTask("a", image="debian", commands="true", trace=True)


def test_a_module_of_the_run_that_a_traced_program_imports_holds_until_it_is_edited(mesh: RealMesh) -> None:
    body = "subprocess.run([sys.executable, '-S', near.__file__], check=True)"
    mesh.write("flow.py", f"{HEAD}import near, sys\n@task(outputs=['o'])\ndef a():\n    {body}\n{WORKFLOW}    a()")
    source = f"import far\nif __name__ == '__main__': open('o', 'w'); open('{mesh.work}/ran', 'a').write('a')"
    mesh.write("near.py", source)
    mesh.write("far.py", "")
    assert [ran(mesh, "--trace")[0] for _ in range(2)] == [["a"], []]
    mesh.write("far.py", "GAIN = 2")
    assert "far.py has changed" in mesh.cli("run", "flow.py", "--dry-run").stdout


def test_a_link_that_a_traced_command_follows_counts(mesh: RealMesh) -> None:
    ways = [
        "(cd {}/current; cat f)",
        "realpath {}/current",
        "tar -C {}/current -c f",
        "cat {}/current/a/../f",
    ]
    steps = [f"ShellTask('s{n}', '{way.format(mesh.work)} > {n}', outputs=['{n}'])()" for n, way in enumerate(ways)]
    mesh.write("flow.py", HEAD + WORKFLOW + "".join(f"    {step}\n" for step in steps))
    for version in ("v1", "v2"):
        (mesh.work / version / "a").mkdir(parents=True)
        mesh.write(f"{version}/f", version)
    (mesh.work / "current").symlink_to("v1")
    ran(mesh, "--trace")
    assert "4 kept" in mesh.cli("run", "flow.py", "--dry-run").stdout
    (mesh.work / "current").unlink()
    (mesh.work / "current").symlink_to("v2")
    assert "4 would run" in mesh.cli("run", "flow.py", "--dry-run").stdout
