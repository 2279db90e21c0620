"""Tells for whom a frame works: for the task, for a library, for Python or for MeshFlow."""

import os
import re
from collections.abc import Iterator
from itertools import takewhile
from types import FrameType

from meshflow.interpreter.loaded_modules import LOADING_PARTS, is_installed

_READERS, _WRITERS = re.compile("read|load|scan_|open_"), re.compile("write|save|dump|export|sink_|^to_")
_STANDARD = (os.path.join(os.path.dirname(os.__file__), ""), "<frozen ")
_OBSERVER = f"{os.path.dirname(__file__)}/observer.py"
_CONVERTERS = frozenset(("fsdecode", "as_posix", "normpath", "normcase", "realpath", "relpath", "expandvars"))
"""The functions of Python that return a `Path` as text."""
_FINDING_MESH = ("meshflow.network.", "meshflow.session.runs.session")
"""No result depends on how a client finds its mesh."""
_UNOBSERVED = (
    *LOADING_PARTS,
    *("meshflow.volumes.", "meshflow.notebooks.", "meshflow.containers.", "meshflow.dependencies.states"),
    *("meshflow.system.git_ignore", "meshflow.system.project_folder", "meshflow.system.folder_identity"),
    "meshflow.session.connection.call_projects",
    *_FINDING_MESH,
)
"""These modules note their dependencies themselves, or have none."""
_USER_CODE_CALLERS = frozenset(("_from_file", "loads", "run", "_call", "__call__"))
"""Except in these functions, which run code of the user."""
_IMPORT_MACHINERY = ("importlib._bootstrap", "importlib.metadata", "importlib_metadata", "zipimport", "linecache")
"""What these look at does not reach the task."""


def stack(frame: FrameType | None) -> Iterator[FrameType]:
    """The frame and its callers."""
    while frame is not None:
        yield frame
        frame = frame.f_back


def module_of(frame: FrameType | None) -> str:
    """The name of the module of its code."""
    return "" if frame is None else str(frame.f_globals.get("__name__", ""))


def is_standard(frame: FrameType) -> bool:
    """Whether the code belongs to Python itself, or to the observer."""
    file = frame.f_code.co_filename
    return file == _OBSERVER or (file.startswith(_STANDARD) and "-packages/" not in file)


def receiver_of_text(frame: FrameType) -> FrameType | None:
    """The frame for which this one turns a `Path` into text; None: Python uses the text itself."""
    code = frame.f_code
    if code.co_name in _CONVERTERS and is_standard(frame):
        return frame.f_back and receiver_of_text(frame.f_back)
    file = code.co_filename  # As `is_standard`, which would cost two more calls for each path.
    return None if file == _OBSERVER or (file.startswith(_STANDARD) and "-packages/" not in file) else frame


def is_library(frame: FrameType | None) -> bool:
    """Whether the code is not the user's."""
    return frame is None or is_standard(frame) or is_installed(frame.f_code.co_filename)


def importing_frame(frame: FrameType | None) -> FrameType | None:
    """The frame that has asked for the import in which this one runs."""
    return next((each for each in stack(frame) if not module_of(each).startswith("importlib")), None)


def is_importing(frame: FrameType | None) -> bool:
    """Whether it runs within an import."""
    return any(each.f_code.co_name == "_find_and_load" for each in stack(frame))


def is_importing_library(frame: FrameType | None) -> bool:
    """Whether the innermost module that is being imported is installed."""
    top = next((each for each in stack(frame) if each.f_code.co_name == "<module>"), None)
    return top is not None and is_library(top) and is_importing(top)


def is_reading(frame: FrameType | None) -> bool | None:
    """Whether the function of a library that the task has called only reads, by its name; None: it is unknown."""
    inner = [*takewhile(lambda each: is_library(each) and not module_of(each).startswith("meshflow."), stack(frame))]
    if not inner:
        return None
    if module_of(inner[-1]).startswith("h5py.") and "mode" in inner[-1].f_locals:
        return bool(inner[-1].f_locals["mode"] == "r")
    name = inner[-1].f_code.co_name
    return False if _WRITERS.search(name) else True if _READERS.search(name) else None


def is_observed(frame: FrameType | None) -> bool:
    """Whether this frame works for the task, and not for Python or MeshFlow."""
    for each in stack(frame):
        module = module_of(each)
        if module.startswith(_IMPORT_MACHINERY) or (module.startswith(_UNOBSERVED) and not _calls_user_code(each)):
            return False
        if module in ("pdb", "inspect") and is_standard(each):  # They look for settings and for source code.
            return False
        if module.startswith("meshflow.config."):  # It reads for its caller.
            return not _reader_of(each).startswith(_FINDING_MESH)
        if module.startswith("meshflow.") or not is_library(each) or each.f_code.co_name == "<module>":
            break
    return True


def _reader_of(frame: FrameType) -> str:
    """The module that has called `meshflow.config`."""
    modules = (module_of(each) for each in stack(frame))
    return next((name for name in modules if not name.startswith(("meshflow.config.", "contextlib"))), "")


def _calls_user_code(frame: FrameType) -> bool:
    return module_of(frame).startswith(LOADING_PARTS) and frame.f_code.co_name in _USER_CODE_CALLERS
