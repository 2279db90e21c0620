"""Turns a new fork server into one of another Python (`protocol/profile.py`), with the MeshFlow of its node.

A declared environment need not have the packages that MeshFlow uses itself. It borrows those that it lacks from the
node, by links in a folder that the programs of its tasks search too.
"""

import json
import os
import sys
from contextlib import suppress
from importlib.machinery import PathFinder
from typing import TYPE_CHECKING, NoReturn

from meshflow.interpreter.loaded_modules import INSTALLED

if TYPE_CHECKING:  # The other Python may not have its packages yet.
    from meshflow.protocol.profile import Interpreter

_BORROWED = ("cloudpickle", "msgpack", "msgspec", "networkx", "pyyaml", "pyzmq", "fsspec", "s3fs", "paramiko", "redis")

_START = """\
import gc
gc.disable()
from meshflow.processes.runner import other_python
arguments = other_python.prepare()
from meshflow.processes.runner import fork_server
fork_server.main(*arguments)
"""


def enter(interpreter: "Interpreter", node_name: str, filenos: tuple[int, int]) -> NoReturn:
    """Replace this process. `filenos` are the control socket and the `Imports`."""
    from meshflow.interpreter.installed_packages import files_of

    borrowed = {"meshflow": sys.modules["meshflow"].__path__[0], **files_of(_BORROWED)} if interpreter.links else {}
    setup = [node_name, filenos, interpreter.folders, interpreter.links, borrowed]
    for fileno in filenos:
        os.set_inheritable(fileno, True)
    try:
        os.execv(interpreter.python, [interpreter.python, "-P", "-c", interpreter.prelude + _START, json.dumps(setup)])
    except OSError as problem:
        print(f"{interpreter.python} cannot be started: {problem}", file=sys.stderr, flush=True)
        os._exit(1)


def prepare() -> tuple[int, int, str]:
    """In the other Python: set its module path. Returns the arguments of `fork_server.main`."""
    node_name, filenos, folders, links, borrowed = json.loads(sys.argv[1])
    for fileno in filenos:
        os.set_inheritable(fileno, False)
    own = [entry for entry in sys.path if entry.endswith(INSTALLED)]
    sys.path[:] = dict.fromkeys([*(entry for entry in sys.path if entry not in own), *folders, *own])
    if links:
        os.makedirs(links, exist_ok=True)
        for name, target in borrowed.items():
            if PathFinder.find_spec(name) is None:
                with suppress(FileExistsError):
                    os.symlink(target, os.path.join(links, os.path.basename(target)))
        sys.path.append(links)
        os.environ["PYTHONPATH"] = links
    return filenos[0], filenos[1], node_name
