"""Where does the time of one small workflow go? `python -m benchmarks.trace_run [WORKFLOW]`

It runs the workflow on a mesh as in `mesh.py`, some times to warm up and once more, and prints every message, commit,
wake-up and task of that run with its time, in all processes. What a line says is over at that time; a duration in
brackets is what it has taken. The product knows nothing of this: each process that is started finds a `sitecustomize`
module, which puts functions that take notes around those in `WATCHED`, once their modules are imported.
"""

import argparse
import os
import sys
import tempfile
import time
from collections.abc import Callable, Iterable, Sequence
from functools import partial, wraps
from importlib.abc import MetaPathFinder
from importlib.machinery import ModuleSpec, PathFinder
from pathlib import Path
from types import ModuleType
from typing import Any

_NOTES = "TRACE_RUN_NOTES"
"""The variable that names the file of the notes."""

_SITE = "from benchmarks.trace_run import watch\nwatch()\n"
_ROOT = Path(__file__).resolve().parent.parent
_QUIET_S = 0.5
"""What goes on after the client has seen the end belongs to the run, too."""

_SHORT_ID = 6

_SHORTEST_WAIT_S = 0.0002
"""Who has waited for less was not asleep."""


def _names(things: Iterable[object]) -> str:
    """How many of each kind."""
    kinds = [type(thing).__name__ for thing in things]
    return ", ".join(f"{kinds.count(kind)} {kind}" if kinds.count(kind) > 1 else kind for kind in dict.fromkeys(kinds))


def _told(message: Any) -> str:
    """A message, with what it is about."""
    parts = getattr(message, "requests", None) or getattr(message, "reports", None) or getattr(message, "jobs", ())
    batch = getattr(message, "batch", None)
    inside = _names(parts or (batch.entries if batch is not None else ()))
    action = getattr(message, "action", "")
    return type(message).__name__ + (f" ({action or inside})" if action or inside else "")


def _asked(requests: Iterable[Any]) -> str:
    return ", ".join(
        f"Append({_names(each.batch.entries)})" if hasattr(each, "batch") else _names([each]) for each in requests
    )


_IS_ABOUT_LIFE = ("Probe", "ProbeAck", "ProbeRequest", "ProbeNack", "Gossip", "Sync")

WATCHED: dict[str, dict[str, Callable[[Sequence[Any], Any], list[str]]]] = {
    "meshflow.network.client_connection": {
        "ClientConnection.send": lambda given, _: [f"sends {_told(given[1])}"],
        "ClientConnection.receive": lambda _, got: [f"hears {_told(got)}"] if got is not None else [],
    },
    "meshflow.network.transport": {
        "Transport.send": lambda given, _: [f"sends {_told(given[2])} to {given[1][:_SHORT_ID]}"],
        "Transport.receive": lambda _, got: [
            f"hears {_told(message)} of {sender[:_SHORT_ID]}" for sender, message in got
        ],
    },
    "meshflow.store.store_thread": {
        "StoreThread._commit": lambda given, _: [f"store: {_asked([r for asked in given[1] for r in asked.requests])}"]
    },
    "meshflow.node.loop": {"NodeLoop._turn": lambda *_: ["turn"]},
    "meshflow.processes.runner.fork_server": {"ForkServer._fork": lambda _, is_new: ["is born" if is_new else "forks"]},
    "meshflow.processes.runner.runner": {"TaskRunner._run": lambda given, _: [f"ran {given[2]}"]},
    "meshflow.client.resolver": {"find_and_pack": lambda *_: ["packed the workflow"]},
    "selectors": {"EpollSelector.select": lambda _, ready: [f"wakes up for {len(ready)}"]},
}
"""Functions by module, and what is noted when they have returned, from their arguments and result."""


def watch() -> None:
    """Take notes in this process, if it belongs to a run that is traced."""
    if _NOTES in os.environ:
        notes = os.open(os.environ[_NOTES], os.O_WRONLY | os.O_APPEND)
        for name in [name for name in WATCHED if name in sys.modules]:
            _wrap(sys.modules[name], notes)
        sys.meta_path.insert(0, _Finder(notes))


class _Finder(MetaPathFinder):
    """Finds the modules that are watched, and wraps what is in them."""

    def __init__(self, notes: int) -> None:
        self._notes = notes

    def find_spec(
        self, fullname: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        spec = PathFinder.find_spec(fullname, path, target) if fullname in WATCHED else None
        if spec is not None and spec.loader is not None:
            spec.loader.exec_module = partial(self._execute, spec.loader.exec_module)  # type: ignore[method-assign]
        return spec

    def _execute(self, execute: Callable[[ModuleType], None], module: ModuleType) -> None:
        execute(module)
        _wrap(module, self._notes)


def _wrap(module: ModuleType, notes: int) -> None:
    for path, tell in WATCHED[module.__name__].items():
        *owners, name = path.split(".")
        owner: Any = getattr(module, owners[0]) if owners else module
        setattr(owner, name, _noting(getattr(owner, name), tell, notes))


def _noting(function: Callable[..., Any], tell: Callable[[Sequence[Any], Any], list[str]], notes: int) -> Any:
    is_wait = function.__name__ == "select"

    @wraps(function)
    def noting(*given: Any, **named: Any) -> Any:
        began_at = time.monotonic()
        result = function(*given, **named)
        now = time.monotonic()
        if is_wait and now - began_at < _SHORTEST_WAIT_S:
            return result
        for line in tell(given, result):
            os.write(notes, f"{now} {now - began_at} {os.getpid()} {line}\n".encode())
        return result

    return noting


def _shown(lines: Iterable[str], names: dict[str, str], began_at: float, until: float) -> Iterable[str]:
    """The notes of a time, in order, without those on who is alive. `names` are those of processes and nodes."""
    for line in sorted(lines, key=lambda each: float(each.split(maxsplit=1)[0])):
        at, took, pid, what = line.split(maxsplit=3)
        if began_at <= float(at) <= until and not any(kind in what.split() for kind in _IS_ABOUT_LIFE):
            for id_, name in names.items():
                what = what.replace(id_, name)
            who = names.get(pid, f"task {pid}")
            yield f"{1000 * (float(at) - began_at):8.2f}  {who:12} {what} [{1000 * float(took):.2f}]"


def main() -> None:
    """Print what happens in one run."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.trace_run", description="Trace one small workflow.")
    parser.add_argument("workflow", nargs="?", type=Path, help="a script; `simple` if none is given")
    parser.add_argument("--warm-up", type=int, default=5, metavar="RUNS", help="runs before it (default: 5)")
    given = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder:
        notes = Path(folder, "notes")
        notes.touch()
        Path(folder, "sitecustomize.py").write_text(_SITE, encoding="utf-8")
        os.environ |= {_NOTES: str(notes), "PYTHONPATH": os.pathsep.join([folder, str(_ROOT)])}
        watch()
        from benchmarks.mesh import PLANS, run_once
        from meshflow.client.client import Client
        from meshflow.client.private_mesh import PrivateMesh
        from meshflow.config.config import EXAMPLES, Config

        workflow = given.workflow or EXAMPLES / "simple.py"
        with PrivateMesh(Config(), PLANS) as mesh, Client(Config(), mesh=mesh.connect()) as client:
            for _ in range(given.warm_up):
                run_once(client, workflow)
            time.sleep(_QUIET_S)
            began_at = time.monotonic()
            run_once(client, workflow)
            ended_at = time.monotonic()
            time.sleep(_QUIET_S)
            names = {str(os.getpid()): "client", **{str(mesh.pid(plan.name)): plan.name for plan in PLANS}}
            names |= {member.id[:_SHORT_ID]: member.name for member in client.mesh.living()}
        for line in _shown(notes.read_text(encoding="utf-8").splitlines(), names, began_at, ended_at + _QUIET_S):
            print(line)
        print(f"the client knew of the end after {1000 * (ended_at - began_at):.1f} ms")


if __name__ == "__main__":
    main()
