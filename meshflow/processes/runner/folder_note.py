"""Tells the user that a task or a call has used a folder of its node, and not theirs."""

import os
import posix
import re
import sys
from collections.abc import Callable, Sequence
from contextlib import suppress
from json.encoder import encode_basestring_ascii
from types import FrameType
from typing import Any

from meshflow.attempts.attempt import AttemptEnd
from meshflow.dependencies import frames
from meshflow.dependencies.literals import paths_in
from meshflow.dependencies.paths import WORKING_FOLDER
from meshflow.dependencies.states import file_state_like
from meshflow.errors import MeshflowError
from meshflow.ids import RunId
from meshflow.packing.calls import Result, remote_folder_of
from meshflow.protocol import wire
from meshflow.protocol.dependencies import INCIDENTAL, POSSIBLE, Dependency, Kind, decode, may_have
from meshflow.protocol.graph import WorkflowSpec
from meshflow.protocol.outcomes import Cause, ErrorInfo, Note, Outcome, Topic
from meshflow.protocol.requests import Answer, GetBlob, Request
from meshflow.protocol.structs import replace
from meshflow.volumes.run_folders import is_used_path

NOTE_S = 2.0
"""The longest time for which `own_file_notes` may keep a result waiting for the store."""

_MISSING = re.compile(r"FileNotFound|No ?such ?file|not found|does not exist|with (exit )?code", re.IGNORECASE)
"""The `foreign_text` of a failure for which a missing file may be the cause."""
NO_RELATIVE_FILE = re.compile(
    r"""(?=.*(No such file|NoSuchFile))(?!.*shared object)(?!.*[\s'"=]/).*\w(\.[A-Za-z]|/\w)"""
)
"""One that misses a file, and names no absolute path. Shared libraries are not searched for in the current folder."""
_RELATIVE = re.compile(r"""(?<![^\s'"=<>(])[\w.][\w./+-]*""")
_OF_EARLIER_STEP = "the working folder of an earlier task is gone: it must return loaded data, not a lazy handle"
PATH_EVENTS = frozenset(("open", "os.listdir", "os.scandir", "os.mkdir", "os.chdir", "sqlite3.connect"))


def missing_paths(error_text: str) -> list[str]:
    """The relative paths that a failure with this `foreign_text` may have missed."""
    words = _RELATIVE.findall(error_text) if _MISSING.search(error_text) else ()
    return [word for word in words if "." in word.strip(".") or "/" in word or f"'{word}'" in error_text]


def error_texts(results: Sequence[Result]) -> list[str]:
    """The messages of the calls that have failed."""
    return [str(each[1]) for each in results if type(each) is list]


def may_name(record: bytes, start: str) -> bool:
    """A quick test, as `may_have`; False: no path in the record has this beginning. Plain records are JSON."""
    return record[:1] not in b"[" or encode_basestring_ascii(start)[:-1].encode() in record


def in_folder(outcome: Outcome, folder: str, error_text: str, *, is_in_node_folder: bool) -> Outcome:
    """The outcome of a task that has started in its project folder, with a hint if it may have missed a file."""
    if WORKING_FOLDER in error_text and (outcome.cause is Cause.COMMAND_FAILED or _MISSING.search(error_text)):
        return outcome.with_remark(_OF_EARLIER_STEP)
    if not (is_in_node_folder or NO_RELATIVE_FILE.match(error_text)):
        return outcome
    outcome = _with_folder(outcome, folder)
    return replace(outcome, error=replace(outcome.error or ErrorInfo(), is_in_node_folder=is_in_node_folder))


def _both(folder: str, users: str) -> str:
    lack = "" if os.path.isdir(users) else ", which that host lacks"
    return f"{folder} (the folder of their node, not {users}{lack})"


class CallCheck:
    """Watches the calls of programs on other hosts. Unlike tasks, they have no record, so it listens by itself."""

    def __init__(self, folder: str) -> None:
        self._folder = folder
        self._users = ""
        """The folder of the program whose calls run; empty: there is nothing to tell."""
        self._settled: set[str] = {""}
        """The folders for which this process has no more to tell."""
        self._functions: set[str] = set()

    def begin(self, digest: str, function: object) -> None:
        """Calls of this function begin."""
        self._users = "" if (users := remote_folder_of(digest)) in self._settled else users
        if not self._users or digest in self._functions:
            return
        if not self._functions:
            sys.addaudithook(self._on_event)
        self._functions.add(digest)
        if os.path.realpath(users) == self._folder:
            self._settle()
        elif any(not os.path.isabs(path) and os.path.isfile(path) for path in paths_in([function], has_code=True)):
            self._tell()

    def end(self, results: Sequence[Result]) -> None:
        """They have ended. Compiled code that misses a file gives only an error."""
        if self._users and any(map(NO_RELATIVE_FILE.match, error_texts(results))):
            self._tell()
        self._users = ""

    def _on_event(self, event: str, arguments: tuple[Any, ...]) -> None:
        if self._users and (event in PATH_EVENTS or event == "subprocess.Popen"):
            with suppress(Exception):  # It would be raised in the call.
                if _is_relative(event, arguments, sys._getframe(1)) and posix.getcwd() == self._folder:
                    self._tell()

    def _tell(self) -> None:
        from meshflow.core.run import notes  # Few task processes need it.

        print(f"note: {notes.CALL_FOLDER.sentence([_both(self._folder, self._users)])}", file=sys.stderr)
        self._settle()

    def _settle(self) -> None:
        self._settled.add(self._users)
        self._users = ""


def _is_relative(event: str, arguments: tuple[Any, ...], frame: FrameType) -> bool:
    if event == "subprocess.Popen":
        _, words, folder, _ = arguments
        return folder is None and any(map(os.path.exists, _RELATIVE.findall(" ".join(map(os.fsdecode, words)))))
    path = "." if arguments[0] is None else "/" if type(arguments[0]) is int else os.fsdecode(arguments[0])
    is_below_descriptor = frames.module_of(frame) == "shutil" and event == "open" and not arguments[1]
    return path[:1] not in "/:" and not is_below_descriptor and frames.is_observed(frame)


def _with_folder(outcome: Outcome, folder: str) -> Outcome:
    error = replace(outcome.error or ErrorInfo(), folder=folder)
    return replace(outcome, error=error).with_remark(f"relative paths start at {folder}")


def _is_from_elsewhere(origin_host: str, script: str) -> bool:
    """The origin of a client without a node is the host of its connection. That host lacks the client's script."""
    if origin_host == os.uname().nodename:
        return bool(script) and not posix.access(script, os.F_OK)
    return bool(origin_host)


class FolderCheck:
    """Looks at the outcomes of the tasks of one process, whose node is in `folder`."""

    def __init__(self, folder: str) -> None:
        self._folder = folder
        self._run = ""
        self._spec: WorkflowSpec | None = None
        """The last run that was asked for, and its workflow."""
        self._run_without_note = ""
        """A run that was submitted on this host, or about which the store has not answered."""

    def apply(
        self, ended: AttemptEnd, chosen: str, run: RunId, ask: Callable[[Request], Answer], *, error_text: str = ""
    ) -> Outcome:
        """The outcome, with a note if it needs one. `chosen` is the folder in which the task should start, if any.
        `error_text` is the `foreign_text` of its failure, if the paths in that text refer to this folder."""
        outcome = ended.outcome
        may_miss = error_text and (outcome.cause is Cause.COMMAND_FAILED or _MISSING.search(error_text))
        if may_miss and WORKING_FOLDER in error_text:
            return outcome.with_remark(_OF_EARLIER_STEP)
        found = decode(ended.dependencies).dependencies if may_have(ended.dependencies, Kind.CWD) else ()
        uses = {each.detail for each in found if each.kind is Kind.CWD and each.name == self._folder} - {INCIDENTAL}
        if may_miss and not uses and os.path.isdir(chosen):  # It has started there.
            is_relative = NO_RELATIVE_FILE.match(error_text)
            return _with_folder(outcome, chosen) if is_relative else outcome
        users = (uses or may_miss) and (chosen or self._folder_of(run, ask))
        if not users or os.path.realpath(users) == self._folder:
            return outcome
        if not error_text and self._reads_equal_files(found, users):
            return outcome
        is_used = uses - {POSSIBLE} or (uses and any(self._leads_astray(each.name, users) for each in found))
        words = _RELATIVE.findall(error_text) if may_miss else ()
        if (
            not is_used
            and not NO_RELATIVE_FILE.match(error_text)
            and not any(self._is_only_in(users, word) for word in words)
        ):
            return outcome
        outcome = _with_folder(outcome, self._folder) if may_miss else outcome
        return outcome.with_notes([Note(Topic.FOLDER, _both(self._folder, users))])

    def own_file_notes(self, record: bytes, run: RunId, ask: Callable[[Request], Answer]) -> list[Note]:
        """The notes for a task without a project that has used the own disk of another host than its submitter's."""
        if run == self._run_without_note or not may_name(record, "/"):
            return []
        if not any(map(is_used_path, decode(record).dependencies)):
            return []
        spec = self._spec_of(run, ask)
        if spec is None or spec.submitted is None or not _is_from_elsewhere(spec.origin_host, spec.submitted.path):
            self._run_without_note = run
            return []
        from meshflow.processes.runner.own_files import copy_notes, disk_notes  # Only other hosts need them.

        folders = (os.path.dirname(spec.submitted.path), spec.submitted.loaded_in)
        project = [each for each in folders if each and spec.submitted.path.startswith(f"{each}/")]
        # Relative paths have their own note.
        start = [self._folder] if may_have(record, Kind.CWD) else []
        return copy_notes(record, project) + disk_notes(record, [*project, *start], submitter="")

    def _reads_equal_files(self, found: Sequence[Dependency], users: str) -> bool:
        """Whether the task has only read, and the user's folder has equal files at the same relative paths."""
        files = [each for each in found if each.name.startswith("/") and each.kind is not Kind.CWD]
        return any(each.state and self._leads_astray(each.name, users) for each in files) and all(
            each.kind is Kind.READ
            and each.state == file_state_like(os.path.join(users, os.path.relpath(each.name, self._folder)), each.state)
            for each in files
        )

    def _leads_astray(self, path: str, users: str) -> bool:
        """Whether an absolute path may have been made from the current folder."""
        within = [folder for folder in (self._folder, users) if path.startswith(os.path.join(folder, ""))]
        return max(within, key=len, default="") == self._folder and os.path.lexists(path)

    def _is_only_in(self, users: str, word: str) -> bool:
        return os.path.exists(f"{users}/{word}") and not os.path.exists(f"{self._folder}/{word}")

    def _folder_of(self, run: RunId, ask: Callable[[Request], Answer]) -> str:
        spec = self._spec_of(run, ask)
        return spec.placement.folder if spec and spec.placement else ""

    def _spec_of(self, run: RunId, ask: Callable[[Request], Answer]) -> WorkflowSpec | None:
        with suppress(MeshflowError):  # The result of the task must not be lost.
            if run != self._run and isinstance(stored := ask(GetBlob(run, "workflow")), bytes):
                self._run, self._spec = run, wire.decode(WorkflowSpec, stored)
        return self._spec if run == self._run else None
