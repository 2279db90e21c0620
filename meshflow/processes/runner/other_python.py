"""Turns a new fork server into one of another Python (`protocol/profile.py`), with the MeshFlow of its node.

The submitter's Python *borrows* what a task imports, and only the node has. Its own packages see none of this during
their import, or pandas would take up the node's pyarrow. A declared environment borrows only what MeshFlow itself
needs, by links in a folder that the programs of its tasks search too.
"""

import json
import os
import shlex
import sys
from collections.abc import Iterable
from contextlib import suppress
from importlib.machinery import ModuleSpec, PathFinder
from pathlib import Path
from types import FrameType
from typing import TYPE_CHECKING, Any, NoReturn

from meshflow.interpreter.loaded_modules import INSTALLED
from meshflow.processes.ipc.hash_seed import with_hash_seed

if TYPE_CHECKING:  # The other Python may not have its packages yet.
    from meshflow.protocol.profile import Interpreter

_LINKED = (
    *("cloudpickle", "cryptography", "msgpack", "msgspec", "networkx", "pyyaml", "pyzmq", "redis"),
    *("fsspec", "s3fs", "paramiko", "nbclient", "ipykernel", "joblib", "dask"),
)

_START = """\
import gc
gc.disable()
from meshflow.processes.runner import other_python
arguments = other_python.prepare()
import os
for fileno in arguments[:2]:
    os.set_inheritable(fileno, False)
from meshflow.processes.runner import fork_server
fork_server.main(*arguments)
"""


def enter(interpreter: "Interpreter", node_name: str, filenos: tuple[int, int]) -> NoReturn:
    """Replace this process. `filenos` are the control socket and the `Imports`."""
    for fileno in filenos:
        os.set_inheritable(fileno, True)
    try:
        arguments = command(interpreter, _START, [*filenos, node_name])
        os.execve(interpreter.python, arguments, with_hash_seed({**os.environ}))
    except OSError as problem:
        print(f"{interpreter.python} cannot be started: {problem}", file=sys.stderr, flush=True)
        os._exit(1)


def command(interpreter: "Interpreter", program: str, arguments: list[object]) -> list[str]:
    """Runs a program in the other Python. It must begin with `prepare`."""
    from meshflow.interpreter.installed_packages import files_of

    linked = {} if interpreter.folders else {"meshflow": sys.modules["meshflow"].__path__[0], **files_of(_LINKED)}
    setup = [arguments, interpreter.folders, interpreter.lent, interpreter.folder, linked]
    return [interpreter.python, "-P", "-c", interpreter.prelude + program, json.dumps(setup)]


def prepare() -> Any:
    """In the other Python: set its module path. Returns the arguments of `command`."""
    arguments, folders, lent, folder, linked = json.loads(sys.argv[1])
    own = [entry for entry in sys.path if entry.endswith(INSTALLED)]
    sys.path[:] = dict.fromkeys([*(entry for entry in sys.path if entry not in own), *folders, *own])
    if lent:
        sys.meta_path.append(_Lender(lent, folders))
    try:
        _link(linked, os.path.join(folder, INSTALLED[0]))
        _write_command([*folders, *lent] if lent else [], os.path.join(folder, "python"))
    except OSError as problem:
        print(f"programs on {sys.executable} can borrow no packages: {problem}", file=sys.stderr, flush=True)
    return arguments


def _link(linked: dict[str, str], links: str) -> None:
    for name, target in linked.items():
        if PathFinder.find_spec(name) is None:
            os.makedirs(links, exist_ok=True)
            with suppress(FileExistsError):
                os.symlink(target, os.path.join(links, os.path.basename(target)))
    if linked and os.path.isdir(links):
        sys.path.append(links)
        os.environ["PYTHONPATH"] = links


def _write_command(folders: list[str], path: str) -> None:
    """Give `$python` and notebooks a Python that searches all these folders."""
    if folders:
        from meshflow.protocol.profile import ACTIVATED_PYTHON
        from meshflow.system.durable_files import replace_file

        search = f'"${{PYTHONPATH:+$PYTHONPATH:}}"{shlex.quote(os.pathsep.join(folders))}'
        if not os.access(path, os.X_OK):
            os.makedirs(os.path.dirname(path), exist_ok=True)
            replace_file(
                Path(path), f'#!/bin/sh\nPYTHONPATH={search} exec {shlex.quote(sys.executable)} "$@"\n'.encode()
            )
            os.chmod(path, 0o700)
        os.environ[ACTIVATED_PYTHON] = path


class _Lender:
    """Finds modules in the `lent` folders, unless a package of the `own` ones is being imported."""

    def __init__(self, lent: list[str], own: list[str]) -> None:
        self._lent, self._own = lent, tuple(os.path.join(folder, "") for folder in own)

    def find_spec(self, name: str, path: object = None, target: object = None) -> ModuleSpec | None:
        return PathFinder.find_spec(name, self._lent) if path is None and self._may_borrow() else None

    def find_distributions(self, context: Any) -> Iterable[object]:
        """Only by name, because a package may ask for its own version."""
        if not context.name or not self._may_borrow():
            return ()
        return PathFinder.find_distributions(type(context)(name=context.name, path=self._lent))

    def _may_borrow(self) -> bool:
        frame: FrameType | None = sys._getframe()
        while frame is not None:
            code, name = frame.f_code, str(frame.f_globals.get("__name__"))
            if code.co_name == "<module>" and "." not in name and code.co_filename.startswith(self._own):
                return False
            frame = frame.f_back
        return True
