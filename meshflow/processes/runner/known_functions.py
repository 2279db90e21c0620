"""What the name of a library function says about its side effects. A name has the parts of `os.path.join`."""

import builtins
import math
import operator
from collections.abc import Sequence
from datetime import datetime
from pathlib import PurePath

from meshflow.processes.runner.elapsed_time import LOGGERS

_COMMANDS = frozenset(
    (
        *("run", "system", "call", "check_call", "check_output", "Popen"),
        *("create_subprocess_exec", "create_subprocess_shell", "open_connection", "to_thread"),
        *("post", "put", "patch", "delete", "request", "urlopen", "send", "sendall", "write", "query", "execute"),
        *("read_sql", "read_sql_query", "read_sql_table"),
        *("close", "disconnect", "release", "unlock", "stop", "shutdown"),
    )
)

_PURE_FUNCTIONS = frozenset(
    (
        *({*dir(builtins)} - {"eval", "exec", "setattr", "delattr", "next"}),
        *("Path", "Decimal", "Fraction", "Counter", "defaultdict", "deque", "date", "timedelta", "partial", "deepcopy"),
        *("product", "chain", "ExitStack", "suppress", "tqdm", "wait", "wait_for", "sleep", "find_files", "read_rows"),
    )
)
_PURE_MODULES = frozenset(
    (
        *("np", "numpy", "pd", "pandas", "scipy", "math", "statistics", "random", "itertools", "functools"),
        *("collections", "contextlib", "copy", "csv", "json", "yaml", "re", "glob", "time", "datetime", "logging"),
        *("asyncio", "meshflow"),
    )
)
_PURE_METHODS = frozenset(
    (
        *(name for kind in (str, list, PurePath, datetime, math, operator) for name in dir(kind)),
        *("items", "keys", "values", "setdefault", "result", "done", "time", "monotonic", "perf_counter", "getenv"),
        *("read", "readlines", "read_text", "read_bytes", "exists", "is_file", "is_dir", "iterdir", "glob", "resolve"),
        *("basename", "dirname", "abspath", "splitext", "cwd", "home"),
        *("sum", "min", "max", "mean", "std", "any", "all", "tolist", *LOGGERS),
    )
)


def is_command(name: Sequence[str]) -> bool:
    """Whether such a function usually acts on another system, although it returns a value."""
    return name[-1] in _COMMANDS and [*name] != ["asyncio", "run"]


def is_pure(name: Sequence[str]) -> bool:
    """Whether it only computes, reads or logs, if its result is used."""
    if is_command(name):
        return False
    if len(name) == 1 and name[0] in _PURE_FUNCTIONS:
        return True
    return name[0] in _PURE_MODULES or name[-1] in _PURE_METHODS
