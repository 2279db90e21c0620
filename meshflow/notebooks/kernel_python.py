"""Finds the Python of a notebook's kernel, which may belong to another environment than MeshFlow.

Source: "Kernel specs" in the documentation of jupyter_client.
"""

import json
import os
import sys
from contextlib import suppress
from pathlib import Path

from meshflow.config.texts import read_text
from meshflow.errors import MeshflowError
from meshflow.interpreter.misfit import python_for_programs

_DEFAULT_KERNEL = "python3"
_UNREADABLE = (OSError, MeshflowError, ValueError, LookupError, TypeError, AttributeError)


def other_python(kernel: str, notebook: Path) -> str:
    """The Python that starts a kernel, or without its name, that of the notebook. Empty: it is the usual one."""
    if python_for_programs() != sys.executable:  # A declared environment has its own kernels.
        return ""
    try:
        from jupyter_core.paths import jupyter_path
    except ImportError:
        return ""
    name = (kernel or _kernel_of(notebook)).lower()
    for folder in jupyter_path("kernels"):
        with suppress(*_UNREADABLE):
            program: str = json.loads(read_text(Path(folder, name, "kernel.json")))["argv"][0]
            programs, file = os.path.split(program)
            is_other = os.path.isabs(program) and programs != os.path.dirname(sys.executable)
            return program if is_other and file.startswith("python") else ""
    return ""


def _kernel_of(notebook: Path) -> str:
    with suppress(*_UNREADABLE):
        return str(json.loads(read_text(notebook))["metadata"]["kernelspec"]["name"])
    return _DEFAULT_KERNEL
