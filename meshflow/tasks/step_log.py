"""The `log` of a step: a file with all that it prints. It is saved however the step ends, and is in no key."""

import logging
import sys
from collections.abc import Iterator
from contextlib import contextmanager, redirect_stderr, redirect_stdout
from dataclasses import dataclass
from pathlib import Path
from typing import Any, BinaryIO, TextIO

from meshflow.errors import MeshflowError
from meshflow.tasks.file_names import FileName
from meshflow.volumes.volume import Volume

_log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class Log:
    """The declaration of a log. Nodes that lack this class refuse the step."""

    name: FileName


@contextmanager
def writing_log(task: str, volume: Volume, folder: Path, key: str) -> Iterator[BinaryIO]:
    """The log in the working folder, to which the step may write too. Afterwards it is moved to the volume."""
    path = folder / key
    path.parent.mkdir(parents=True, exist_ok=True)
    try:
        with path.open("ab", buffering=0) as file:
            yield file
    finally:
        try:
            _save(volume, path, key)
        except (MeshflowError, OSError) as problem:
            _log.warning("the log %r of task %r was not kept: %s", key, task, problem)


def _save(volume: Volume, path: Path, key: str) -> None:
    from meshflow.dependencies.observer import observer  # Few steps need these.
    from meshflow.volumes.file_types import type_of_name
    from meshflow.volumes.storage import Storage

    with observer.paused():
        storage = Storage(volume)
        storage.publish(storage.upload(path, key, type_of_name(key)))
        path.unlink(missing_ok=True)


@contextmanager
def printing_to(log: BinaryIO | None) -> Iterator[None]:
    """Within the block, what Python prints goes to the log too, and so does an error that ends the block."""
    if log is None:
        yield
        return
    with redirect_stdout(_Tee(sys.stdout, log)), redirect_stderr(_Tee(sys.stderr, log)):
        try:
            yield
        except Exception as exc:
            log.write(f"{type(exc).__name__}: {exc}\n".encode(errors="backslashreplace"))
            raise


class _Tee:
    def __init__(self, stream: TextIO, log: BinaryIO) -> None:
        self._stream, self._log = stream, log

    def write(self, text: str) -> int:
        if not self._log.closed:  # A handler of `logging` may outlive the step.
            self._log.write(text.encode(errors="backslashreplace"))
        return self._stream.write(text)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._stream, name)
