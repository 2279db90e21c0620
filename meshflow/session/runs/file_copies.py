"""Copies the output files of a run to this computer (`meshflow files --to`)."""

import os
import shutil
from collections.abc import Sequence
from pathlib import Path

from meshflow.errors import UsageError
from meshflow.volumes.file_access import FileReader
from meshflow.volumes.file_ref import FileRef
from meshflow.volumes.file_states import size_and_checksum
from meshflow.volumes.keys import format_keys, validate_key


def copy_files(files: Sequence[FileRef], folder: Path) -> int:
    """Copy each file to its key below the folder, and return how many were not there yet. With several volumes, each
    gets a folder of its name.

    Raises:
        UsageError: the folder has other files of these names, or cannot be written. And as `load_file`.
    """
    has_several = len({file.volume.url for file in files}) > 1
    wanted = {folder / validate_key(f"{file.volume.name}/" * has_several + file.key): file for file in files}
    try:
        present = {path: size_and_checksum(path)[1] for path in wanted if path.exists()}
        if other := [str(path) for path, sha256 in present.items() if sha256 != wanted[path].sha256]:
            raise UsageError(f"this would replace {format_keys(other, 3)}; remove such files, or name another folder")
        absent = {path: file for path, file in wanted.items() if path not in present}
        with FileReader(absent.values()) as reader:
            for path, file in absent.items():
                _copy(reader, file, path)
    except OSError as problem:
        raise UsageError(f"the files cannot be copied to {folder}: {problem}") from None
    return len(wanted) - len(present)


def _copy(reader: FileReader, file: FileRef, path: Path) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    draft = path.with_name(f".meshflow-{os.urandom(8).hex()}")
    try:
        with draft.open("wb") as target, reader.opened(file) as source:
            shutil.copyfileobj(source, target)
        if (file.mode or 0) & 0o100:
            draft.chmod(draft.stat().st_mode | 0o100)
        draft.replace(path)
    finally:
        draft.unlink(missing_ok=True)
