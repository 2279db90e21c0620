"""Logging: Lightflow's `get_logger` for user code, and the handlers that the command line installs.

Only the command line installs handlers. In a program, this module changes nothing by itself.
"""

import json
import logging
import os
import re
from collections.abc import Mapping
from contextlib import suppress
from datetime import UTC, datetime
from importlib.util import find_spec
from typing import Any

_LINE = "%(asctime)s %(levelname)-7s %(message)s"

MAX_LOG_BYTES = 10 << 20

_COLORS = re.compile(
    r"%\((?:\w*log_color|reset|bold|thin|(?:[fb]g_)?(?:black|red|green|yellow|blue|purple|cyan|white))\)s"
)
"""Fields that only colorlog has."""


def get_logger(name: str) -> logging.Logger:
    """The logger with this name, for workflows and tasks. Log messages of a task are kept with its output."""
    return logging.getLogger(name)


class JsonFormatter(logging.Formatter):
    """Writes each message as a line of JSON, for programs that collect logs."""

    def format(self, record: logging.LogRecord) -> str:
        """The line for a message."""
        at = datetime.fromtimestamp(record.created, UTC).isoformat(timespec="milliseconds")
        line = {"at": at, "level": record.levelname.lower(), "logger": record.name, "message": record.getMessage()}
        if record.exc_info:
            line["exception"] = self.formatException(record.exc_info)
        return json.dumps(line, ensure_ascii=False)


class _RotatingStream(logging.StreamHandler):  # type: ignore[type-arg]
    """Writes to stderr, which appends to the file at `path`. Other processes have it open too, so a full file is copied
    to `path.1` and emptied. A thread writes, so that a node whose disk hangs can still say so."""

    def __init__(self, path: str) -> None:
        from concurrent.futures import ThreadPoolExecutor  # Tasks import this module, and do not need it.

        super().__init__()
        self._path, self._writer = path, ThreadPoolExecutor(1, "meshflow-log")

    def emit(self, record: logging.LogRecord) -> None:
        try:
            self._writer.submit(self._write, record)
        except RuntimeError:  # The process is ending.
            self._write(record)

    def _write(self, record: logging.LogRecord) -> None:
        with suppress(OSError):
            if os.fstat(self.stream.fileno()).st_size > MAX_LOG_BYTES:
                import shutil

                with suppress(OSError):  # The disk may be full.
                    shutil.copy(self._path, f"{self._path}.1")
                os.ftruncate(self.stream.fileno(), 0)
        with suppress(OSError):  # Not `emit`, whose flush takes the lock that the callers need.
            os.write(self.stream.fileno(), f"{self.format(record)}\n".encode(errors="backslashreplace"))


def install(settings: Mapping[str, Any], level: int = logging.INFO, form: str = "text") -> None:
    """Configure log messages by the section `logging` of the configuration (`dictConfig` form). If it is empty,
    messages from `level` on are written to stderr, as lines of text or JSON (`form`: `text` or `json`).

    Raises:
        ValueError: the section is not in that form.
    """
    path = os.environ.pop("_MESHFLOW_LOG", "")  # `up` names the file of stderr.
    if settings:
        from logging.config import dictConfig  # most nodes have no such section, and need not import this

        plain = {**settings, "formatters": _without_colorlog(settings.get("formatters", {}))}
        before = os.umask(0o077)  # for the files in the section, because only the user of the node should read the log
        try:
            dictConfig({"version": 1, "disable_existing_loggers": False, **plain})
        finally:
            os.umask(before)
        return
    stream = _RotatingStream(path) if path else logging.StreamHandler()
    logging.basicConfig(level=level, format=_LINE, datefmt="%Y-%m-%d %H:%M:%S", handlers=[stream])
    if form == "json":
        for handler in logging.getLogger().handlers:
            handler.setFormatter(JsonFormatter())


def _without_colorlog(formatters: Mapping[str, Any]) -> dict[str, Any]:
    """Replace the formatters of the package colorlog in Lightflow's default section if this package is not installed.
    The plain formatters have no fields for colours."""
    if find_spec("colorlog") is not None:
        return dict(formatters)
    return {
        name: {
            key: _COLORS.sub("", value) if key == "format" else value
            for key, value in formatter.items()
            if key not in ("()", "class", "log_colors", "secondary_log_colors", "reset")
        }
        if "colorlog" in str(formatter.get("()", formatter.get("class", "")))
        else formatter
        for name, formatter in formatters.items()
    }
