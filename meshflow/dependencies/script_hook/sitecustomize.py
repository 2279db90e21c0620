"""Runs at the start of a step's Python scripts, and logs the files that they miss in its working folder.

Any Python may load it, so it imports nothing of MeshFlow, and uses no new syntax.
"""

import functools
import os
import sys

_MAX_PATHS = 1000
_WRITE_FLAGS = os.O_WRONLY | os.O_CREAT
_LOG = os.environ.get("MESHFLOW_LOOKUP_LOG", "")
_FOLDER = os.environ.get("MESHFLOW_LOOKUP_FOLDER", "")
_logged = set()  # type: set[str]


def _log(kind, path):  # type: (bytes, str) -> None
    with open(_LOG, "ab") as log:
        log.write(kind + os.fsencode(path) + b"\0")


def _note(path, is_written=False):  # type: (object, bool) -> None
    """A missed file that the script writes afterwards is its own."""
    if (is_written and not _logged) or not isinstance(path, (str, bytes, os.PathLike)):
        return
    try:
        absolute = os.path.abspath(os.fsdecode(path))
        if is_written and absolute in _logged:
            _log(b"w", absolute)
        is_new = absolute.startswith(_FOLDER) and absolute not in _logged and len(_logged) < _MAX_PATHS
        if is_new and not is_written and not os.access(absolute, os.F_OK):
            _logged.add(absolute)
            _log(b"m", absolute)
    except (OSError, ValueError):  # The script gets its own error.
        pass


def _on_event(event, arguments):  # type: (str, tuple[object, ...]) -> None
    if event == "open" and isinstance(arguments[2], int):
        _note(arguments[0], bool(arguments[2] & _WRITE_FLAGS))


def _watch(owner, name):  # type: (object, str) -> None
    """The function of this name tests whether a file exists."""
    test = getattr(owner, name)

    @functools.wraps(test)
    def watched(*arguments, **keywords):  # type: (object, object) -> object
        found = test(*arguments, **keywords)
        if not found and arguments:
            _note(arguments[0])
        return found

    setattr(owner, name, watched)


def _start():  # type: () -> None
    import genericpath
    import pathlib

    for name in ("exists", "isfile", "isdir"):
        _watch(genericpath, name)
        setattr(os.path, name, getattr(genericpath, name))
    for name in ("exists", "is_file", "is_dir"):
        _watch(pathlib.Path, name)
    sys.addaudithook(_on_event)


def _load_hidden_module():  # type: () -> None
    """The environment may have its own module of this name."""
    here = os.path.dirname(__file__)
    sys.path[:] = [each for each in sys.path if each != here]
    own = sys.modules.pop(__name__)
    try:
        __import__(__name__)
    except ImportError as error:
        if getattr(error, "name", __name__) != __name__:
            raise
    finally:
        sys.modules.setdefault(__name__, own)


if __name__ == "sitecustomize":
    if _LOG and hasattr(sys, "addaudithook"):
        _start()
    _load_hidden_module()
