"""What tasks of one process share: the next finds it as the first did, and what was printed is read before it begins.

All this is of a whole process, so each test is a program of its own, with pipes as its output as task processes have.
"""

import subprocess
import sys

import pytest

HEAD = """
import os, signal, sys
from meshflow.processes.runner import reset
from meshflow.processes.runner.reset import ProcessState

def found():
    umask = os.umask(0)
    os.umask(umask)
    handlers = signal.getsignal(signal.SIGTERM), signal.getsignal(signal.SIGINT)
    return os.getcwd(), dict(os.environ), list(sys.path), umask, signal.getitimer(signal.ITIMER_REAL)[0], handlers

ours = ProcessState()
first = found()
"""


def run(program: str, *, is_read: bool = True) -> tuple[str, str]:
    """What a program prints to both streams; unless it `is_read`, that stays in the pipes until it has ended."""
    command = [sys.executable, "-c", HEAD + program]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as process:
        if not is_read:
            process.wait()
        stdout, stderr = process.communicate()
    assert process.returncode == 0, stderr
    return stdout, stderr


def test_process_state_changed_by_task_is_restored() -> None:
    run("""
changes = [
    lambda: os.chdir("/"),
    lambda: os.environ.update(LEFT="here"),
    lambda: os.environ.pop("PATH"),
    lambda: os.environb.clear(),
    lambda: sys.path.append("/left"),
    lambda: os.umask(0o777),
    lambda: signal.setitimer(signal.ITIMER_REAL, 3600),
    lambda: signal.signal(signal.SIGTERM, signal.SIG_IGN),
    lambda: signal.signal(signal.SIGINT, lambda *_: None),
]
for number, change in enumerate(changes):
    change()
    assert found() != first, number
    ours.restore()
    assert found() == first, number
""")


def test_restore_tolerates_deleted_working_directory() -> None:
    run("""
import tempfile
home = tempfile.mkdtemp()
os.chdir(home)
ours = ProcessState()
os.chdir("/")
os.rmdir(home)
ours.restore()
assert os.getcwd() == "/"
""")


@pytest.mark.parametrize(
    "harm",
    [
        "sys.stdout.close(); sys.stderr.close()",
        "sys.stdout = sys.stderr = None",
        "sys.stdout = open(os.devnull, 'w'); sys.stderr = sys.stdout",
    ],
)
def test_stdout_and_stderr_are_restored_for_next_task(harm: str) -> None:
    printed = run(f"""
print("one", end=" ")
print("first", end=" ", file=sys.stderr)
{harm}
ours.flush()
ours.restore()
print("two")
print("second", file=sys.stderr)
""")
    assert printed == ("one two\n", "first second\n")


def test_what_was_printed_wait_for_output_once_the_node_has_read_it() -> None:
    printed, _ = run("""
print("x" * 1000)
ours.flush()
assert ours.wait_for_output()
""")
    assert len(printed) == 1001


@pytest.mark.parametrize(
    "harm",
    [
        "print('nobody reads this')",
        "os.close(1)",
        "os.close(2)",
        "os.dup2(os.open(os.devnull, os.O_WRONLY), 1)",
        "os.dup2(1, 2)",
    ],
)
def test_output_counts_as_undelivered_if_node_cannot_have_read_it(harm: str) -> None:
    run(
        f"reset._DRAIN_S = 0.01\n{harm}\nours.flush()\nassert not ours.wait_for_output()\nos._exit(0)",
        is_read=False,
    )


def test_undecodable_file_names_are_printed_as_raw_bytes() -> None:
    program = r"""
import logging
logging.basicConfig(format="%(message)s")
ProcessState()
name = os.fsdecode(b"gr\xfcn.dat")
print(name, "\ud800")
logging.warning(name)
"""
    done = subprocess.run([sys.executable, "-c", HEAD + program], capture_output=True, check=True)
    assert (done.stdout, done.stderr) == (b"gr\xfcn.dat \\ud800\n", b"gr\xfcn.dat\n")
