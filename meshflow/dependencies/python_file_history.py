"""What the calls in Python code do to files (`file_history.py`)."""

import ast
import posixpath
import re
from collections.abc import Callable

from meshflow.dependencies.file_history import EXTENDS_TABLE, FileHistory
from meshflow.dependencies.scripts import UNKNOWN

_TESTING = ("exists", "lexists", "isfile", "is_file")
_REMOVING = ("remove", "unlink")
_LISTING = ("listdir", "scandir", "iterdir", "glob")
_OPENING = ("open", "File", "ZipFile", "Dataset", "HDFStore", "ExcelWriter")
_QUERYING = ("execute", "executescript", "to_sql")
_OF_PATHS = ("read_text", "read_bytes", "write_text", "write_bytes")
_READING_STARTS = ("read", "load")
_WRITING_STARTS = ("write", "save", "to_")
_MODE = re.compile(r"[rwxa][bt+]{0,2}")


class FileCalls:
    """Adds calls to a history. `value_of` gives the path for which an expression stands."""

    def __init__(self, history: FileHistory, value_of: Callable[[ast.AST], str]) -> None:
        self._history = history
        self._value_of = value_of
        self._database: ast.expr | None = None
        """The last one to which the code has connected."""

    def add(self, name: str, call: ast.Call) -> None:
        """A call of the function or method with this name."""
        if name == "connect" and call.args:
            self._database = call.args[0]
        elif name in _LISTING and (call.args or isinstance(call.func, ast.Attribute)):
            self._add_listing(name, call)
        elif name in _QUERYING:
            self._add_query(call)
        elif name in (*_TESTING, *_REMOVING, *_OPENING) or name.startswith((*_READING_STARTS, *_WRITING_STARTS)):
            self._add_use(name, call)

    def _add_listing(self, name: str, call: ast.Call) -> None:
        first = self._value_of(call.args[0]) if call.args else ""
        self._history.look_into(posixpath.dirname(first) if name == "glob" else first)
        if isinstance(call.func, ast.Attribute):
            self._history.look_into(self._value_of(call.func.value))

    def _add_query(self, call: ast.Call) -> None:
        for inner in ast.walk(call):
            match inner:
                case ast.Call(func=ast.Attribute(attr="connect") | ast.Name(id="connect"), args=[database, *_]):
                    self._database = database
        if self._database is not None and EXTENDS_TABLE.search(ast.unparse(call)):
            self._history.append(self._value_of(self._database), ast.unparse(self._database))

    def _add_use(self, name: str, call: ast.Call) -> None:
        arguments = [*call.args]
        has_mode_first = name == "open" and bool(arguments and _MODE.fullmatch(self._value_of(arguments[0])))
        if isinstance(call.func, ast.Attribute) and (name in _OF_PATHS or has_mode_first or not arguments):
            arguments.insert(0, call.func.value)
        if not arguments:
            return
        modes = [*(each.value for each in call.keywords if each.arg == "mode"), *arguments[1:2] * (name in _OPENING)]
        mode = self._value_of(modes[0]) if modes else ""
        path = self._value_of(arguments[0])
        expression = ast.unparse(arguments[0]) if UNKNOWN in path else ""
        if name in _REMOVING:
            self._history.remove(path, expression)
        elif _MODE.fullmatch(mode) and mode.startswith("a"):
            self._history.append(path, expression)
        elif name.startswith(_WRITING_STARTS) or mode.startswith(("w", "x")):
            self._history.write(path, expression)
        elif name in _TESTING or UNKNOWN not in path:  # Functions that read and write often both call it `path`.
            self._history.look_for(path, expression)
