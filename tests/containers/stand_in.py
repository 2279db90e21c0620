"""A program that can be called like podman, docker and apptainer, and keeps their promises without their rights.

Run under one of these names. It knows one image, `box`, which has the programs of this machine. A container is a
process in a session of its own, which outlives the program that asked for it, and the node. It starts in the source of
the mount that holds its working directory, and is told the sources of others where its arguments begin with them. It
sees the variables it was given and no others, and is killed above its memory limit.

An option that the real program does not have, or that is not known to be needed, is refused.
"""

import argparse
import contextlib
import fcntl
import json
import os
import resource
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import NoReturn

IMAGES = ("box", "docker://box")
FOLDER = Path(__file__).parent
LOOK_S = 0.01


class Parser(argparse.ArgumentParser):
    """Fails with the code of the runtime that it plays."""

    def error(self, message: str) -> NoReturn:
        fail(message)


def fail(message: str, code: int | None = None) -> NoReturn:
    print(f"{ME}: {message}", file=sys.stderr)
    sys.exit(code if code is not None else 255 if ME == "apptainer" else 125)


ME = Path(sys.argv[0]).name
VERSION = os.environ.get("STAND_IN_VERSION", "4")
"""`3`: podman's, which knows less; `stuck`: one that removes nothing."""
RECORDS = Path(os.environ.get("STAND_IN_RECORDS", "/nonexistent"))


def main() -> None:
    verb, arguments = sys.argv[1], sys.argv[2:]
    if ME == "apptainer":
        assert (verb, arguments[0]) == ("--silent", "exec")
        run_apptainer(arguments[1:])
    elif verb == "run":
        run_container(arguments)
    elif verb == "container":
        inspect(arguments)
    elif verb == "ps":
        assert arguments == ["--all", "--filter=name=meshflow-", "--format={{.Names}}"]
        print(*(each.name for each in RECORDS.iterdir()), sep="\n")
    elif verb == "info":
        print()
    elif verb == "rm":
        remove(arguments)
    elif verb == "kill":
        for name in arguments:
            kill(name)
    else:
        fail(f"unknown command {verb}")


def run_container(arguments: list[str]) -> None:
    parser = Parser(allow_abbrev=False)
    for option in ("--name", "--workdir", "--user", "--log-driver", "--entrypoint", "--network", "--cpus"):
        parser.add_argument(option)
    for option in ("--memory", "--memory-swap"):
        parser.add_argument(option, type=int)
    parser.add_argument("--shm-size", type=int)
    for option in ("--mount", "--env", "--group-add"):
        parser.add_argument(option, action="append", default=[])
    parser.add_argument("--userns", choices=["keep-id" if ME == "podman" else "host"])
    parser.add_argument("--security-opt", choices=["label=disable"], required=True)
    if ME == "podman":
        parser.add_argument("--quiet", action="store_true")
    parser.add_argument("image")
    parser.add_argument("rest", nargs=argparse.REMAINDER)
    given = parser.parse_args(arguments)
    mounts = [dict(part.partition("=")[::2] for part in mount.split(",")) for mount in given.mount]
    env = dict(each.partition("=")[::2] if "=" in each else (each, os.environ[each]) for each in given.env)
    uid, gid = map(int, given.user.split(":"))
    assert (uid, gid) == (os.geteuid(), os.getegid())
    folders = {mount["target"]: mount["source"] for mount in mounts}
    start(given.name, given.image, [given.entrypoint, *given.rest], folders, given.workdir, env, given.memory)


def run_apptainer(arguments: list[str]) -> None:
    parser = Parser(allow_abbrev=False)
    for option in ("--pwd", "--workdir", "--network", "--cpus"):
        parser.add_argument(option)
    for option in ("--memory", "--memory-swap"):
        parser.add_argument(option, type=int)
    for option in ("--containall", "--cleanenv", "--no-home", "--no-eval", "--net"):
        parser.add_argument(option, action="store_true")
    parser.add_argument("--bind", action="append", default=[])
    parser.add_argument("image")
    parser.add_argument("rest", nargs=argparse.REMAINDER)
    given = parser.parse_args(arguments)
    assert given.containall
    assert given.cleanenv
    folders = {target: source for source, target, _ in (bind.split(":") for bind in given.bind)}
    prefix = "APPTAINERENV_"
    env = {key.removeprefix(prefix): value for key, value in os.environ.items() if key.startswith(prefix)}
    start(None, given.image, given.rest, folders, given.pwd, env, given.memory)


def start(
    name: str | None,
    image: str,
    command: list[str],
    folders: dict[str, str],
    workdir: str,
    env: dict[str, str],
    memory_bytes: int | None,
) -> NoReturn:
    if image not in IMAGES:
        fail(f"{image}: no such image")
    for source in folders.values():
        if not Path(source).exists():
            fail(f"{source}: no such file or directory")
    for target, source in folders.items():
        command = [
            f"{source}{each.removeprefix(target)}" if each.startswith(f"{target}/") else each for each in command
        ]
    # Real containers are below a daemon, or a process of podman's, where no node finds them. This mark is as good.
    env = {"PATH": os.defpath} | ({} if name is None else {"MESHFLOW_TASK_PROCESS": "afterwards"}) | env
    # A container is known before it runs: no stop comes between the two.
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
    try:
        process = subprocess.Popen(
            command,
            cwd=folders[workdir],
            env=env,
            start_new_session=name is not None,
            preexec_fn=lambda: signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGTERM]),
        )
    except FileNotFoundError:
        fail(f"{command[0]}: not found", 255 if ME == "apptainer" else 127)
    except PermissionError:
        fail(f"{command[0]}: permission denied", 255 if ME == "apptainer" else 126)
    signal.signal(signal.SIGTERM, lambda *_: process.terminate())
    note(name, process.pid, "running", False)
    signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGTERM])
    is_out_of_memory = False
    while process.poll() is None:
        for pid in (process.pid, *children(process.pid)):
            if memory_bytes is not None and resident_bytes(pid) > memory_bytes:
                is_out_of_memory = True
                os.kill(pid, signal.SIGKILL)
        time.sleep(LOOK_S)
    if name is not None:  # A container ends with its first process.
        with contextlib.suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
    note(name, process.pid, "exited", is_out_of_memory)
    sys.exit(process.returncode if process.returncode >= 0 else 128 - process.returncode)


def children(pid: int) -> list[int]:
    try:
        return [int(each) for each in Path(f"/proc/{pid}/task/{pid}/children").read_text().split()]
    except OSError:
        return []


def resident_bytes(pid: int) -> int:
    try:
        return int(Path(f"/proc/{pid}/statm").read_text().split()[1]) * resource.getpagesize()
    except (OSError, IndexError):
        return 0


def note(name: str | None, pid: int, status: str, is_out_of_memory: bool) -> None:
    if name is None:
        return
    with alone():
        if status == "exited" and not (RECORDS / name).exists():
            return  # It was removed, and nothing brings it back.
        unfinished = FOLDER / f"{name}.{os.getpid()}"
        unfinished.write_text(json.dumps([pid, status, is_out_of_memory]))
        unfinished.rename(RECORDS / name)  # This program may be killed at any time, and others read what it has noted.


@contextlib.contextmanager
def alone() -> Iterator[None]:
    """While no other program changes the records."""
    folder = os.open(RECORDS, os.O_RDONLY)
    fcntl.flock(folder, fcntl.LOCK_EX)
    try:
        yield
    finally:
        os.close(folder)


def inspect(arguments: list[str]) -> None:
    assert arguments[:3] == ["inspect", "--format", "{{.State.OOMKilled}} {{.State.Status}}"]
    if not (RECORDS / arguments[3]).exists():
        fail("no such container")
    _, status, is_out_of_memory = json.loads((RECORDS / arguments[3]).read_text())
    print("true" if is_out_of_memory else "false", status)


def remove(arguments: list[str]) -> None:
    if VERSION == "3" and "--time=0" in arguments:
        fail("unknown flag: --time")
    options = ["--force", *(["--time=0"] if ME == "podman" and VERSION != "3" else []), "--volumes"]
    if arguments[: len(options)] != options or VERSION == "stuck":
        fail("cannot be removed")
    for name in arguments[len(options) :]:
        remove_one(name)


def kill(name: str) -> None:
    pid, status, _ = json.loads((RECORDS / name).read_text())
    if status == "running":
        with contextlib.suppress(ProcessLookupError):
            os.killpg(pid, signal.SIGKILL)


def remove_one(name: str) -> None:
    if not (RECORDS / name).exists():
        fail("no such container", 1)
    if VERSION != "3":  # That one would take ten seconds.
        kill(name)
    with alone():
        (RECORDS / name).unlink()


if __name__ == "__main__":
    main()
