"""Tells the user of `python script.py` that the script only defines a workflow, and how to run it."""

import atexit
import os
import shlex
import sys
from types import FunctionType


def remind_at_exit(function: FunctionType) -> None:
    """For the function of a workflow. A script that asks for its `__name__` is a program on purpose."""
    if function.__globals__.get("__name__") != "__main__" or "__file__" not in function.__globals__:
        return
    frame = sys._getframe()
    while frame.f_back is not None:
        frame = frame.f_back
    if frame.f_globals is function.__globals__ and "__name__" not in frame.f_code.co_names:
        atexit.unregister(_remind)
        atexit.register(_remind, function.__globals__["__file__"], os.getpid())


def _remind(script: str, pid: int) -> None:
    has_acted = "meshflow.session" in sys.modules or hasattr(sys, "last_value") or sys.flags.interactive
    if not has_acted and pid == os.getpid():
        command = shlex.join(["meshflow", "run", os.path.relpath(script)])
        print(f"this script has only defined a workflow; to run it: {command}", file=sys.stderr)
