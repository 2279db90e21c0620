"""Runs a notebook in its own kernel. Only this module uses nbclient and nbformat.

`session` starts this program in a separate process, so that nothing of a kernel remains in the process of the task:

    python kernel_session.py NOTEBOOK OUTPUT FOLDER VALUES KERNEL [NAME ...]

The kernel works in FOLDER. It is KERNEL, or that of the notebook if KERNEL is empty. At the end, the values of the
variables NAME are written to the file VALUES, as a pickle of a dictionary. If a cell fails, the file `error` beside it
tells why.

Invariants:
1. The notebook is written to OUTPUT after each cell, so the completed cells are saved however the program ends. It
   is also written back to NOTEBOOK, because another run may have the same OUTPUT.
2. The output of a cell is printed at once, and the traceback of an error goes to stderr. Exit code 1 means an error in
   a cell, and 2 that the notebook could not run.
3. Two sessions share nothing. The sockets of a kernel are in its own folder; with port numbers, two kernels could
   choose the same ones.
"""

import os
import re
import sys
import tempfile
from collections.abc import Mapping
from pathlib import Path
from typing import Any

CELL_FAILED = 1
CANNOT_RUN = 2

_MAX_PATH_BYTES = 107 - len("/meshflow-kernel-12345678/kernel-12345")
"""The limit for the folder above the folder of a session, because the path of a socket can have at most 107 bytes."""

_MAX_ERROR_CHARS = 1000

_COLOUR = re.compile(r"\x1b\[[0-9;]*m")

_SAVE_VALUES = """
def _save_values(path, names):
    try:
        from cloudpickle import dumps
    except ImportError:
        from pickle import dumps
    missing = [name for name in names if name not in globals()]
    if missing:
        raise NameError(f"the notebook has no variable {missing[0]!r}, which is a result of its task")
    with open(path, "wb") as file:
        file.write(dumps({name: globals()[name] for name in names}))

_save_values(%r, %r)
"""


def main(notebook: str, output: str, folder: str, values: str, kernel: str, *names: str) -> int:
    """Run the notebook, and return the exit code."""
    try:
        import nbformat
        from nbclient import NotebookClient
        from nbclient.exceptions import CellExecutionError, DeadKernelError
    except ImportError as exc:
        print(f"{exc}; a notebook needs the extra 'notebook' on the node that runs it", file=sys.stderr)
        return CANNOT_RUN
    book = nbformat.read(notebook, as_version=4)
    for cell in book.cells:
        if cell.cell_type == "code":  # Cells after one that fails must not show the results of an earlier execution.
            cell.outputs, cell.execution_count = [], None
    if names:
        book.cells.append(nbformat.v4.new_code_cell(_SAVE_VALUES % (values, names)))
    cells = book.cells[: len(book.cells) - bool(names)]

    def save(**_: Any) -> None:
        text = nbformat.writes(nbformat.from_dict({**book, "cells": cells}))
        for path in (Path(output), Path(notebook)):
            draft = path.with_name(f".{path.name}.{os.getpid()}")
            draft.write_text(f"{text}\n", encoding="utf-8")
            draft.replace(path)

    class Client(NotebookClient):  # type: ignore[misc]  # nbclient is not there when types are checked.
        def output(self, outs: Any, msg: Any, display_id: Any, cell_index: int) -> Any:
            print_output(msg["msg_type"], msg["content"])
            return super().output(outs, msg, display_id, cell_index)

    options = {"kernel_name": kernel} if kernel else {}
    client = Client(book, timeout=None, resources={"metadata": {"path": folder}}, **options)
    client.on_cell_executed = save
    with tempfile.TemporaryDirectory(prefix="meshflow-kernel-", dir=folder_for_sockets()) as sockets:
        manager = client.create_kernel_manager()
        manager.transport = "ipc"
        manager.connection_file = f"{sockets}/kernel.json"
        manager.ip = f"{sockets}/kernel"
        known = manager.kernel_spec_manager.find_kernel_specs()
        if manager.kernel_name not in known:
            available = ", ".join(map(repr, known)) or "none"
            print(f"this node has no kernel {manager.kernel_name!r}; choose by kernel=: {available}", file=sys.stderr)
            return CANNOT_RUN
        try:
            client.execute()
        except CellExecutionError as exc:
            is_ours = bool(names) and book.cells[-1].outputs
            place = "reading its results" if is_ours else f"cell {client.code_cells_executed}"
            error = ": ".join(filter(None, (exc.ename, exc.evalue)))[:_MAX_ERROR_CHARS]
            Path(values).with_name("error").write_text(f"{place} raised {error}", encoding="utf-8", errors="replace")
            return CELL_FAILED
        except DeadKernelError:
            place = f"code cell {client.code_cells_executed}"
            print(f"the kernel died in {place}, as it does if memory runs out", file=sys.stderr)
            return CELL_FAILED
        except (RuntimeError, FileNotFoundError) as exc:
            client.km = manager  # nbclient no longer has this reference, but misses it at the end of this process.
            print(f"the kernel {manager.kernel_name!r} does not start; are its packages there? {exc}", file=sys.stderr)
            return CANNOT_RUN
        finally:
            save()
    return 0


def folder_for_sockets() -> str:
    """The folder for temporary files; another one if the path of a socket in it would be too long."""
    own = tempfile.gettempdir()
    candidates = (own, os.environ.get("XDG_RUNTIME_DIR", ""), "/tmp", "/dev/shm")
    short = [each for each in candidates if each and len(os.fsencode(each)) <= _MAX_PATH_BYTES]
    return next((each for each in short if os.access(each, os.W_OK | os.X_OK)), own)


def print_output(kind: str, content: Mapping[str, Any]) -> None:
    """Print the output of a cell, or the traceback of its error."""
    if kind == "stream":
        print(content["text"], end="", file=sys.stderr if content["name"] == "stderr" else sys.stdout, flush=True)
    elif kind == "error":
        print(_COLOUR.sub("", "\n".join(content["traceback"])), file=sys.stderr)


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
