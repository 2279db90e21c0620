"""Tells the user of a run that a task has used relative paths in the folder of its node, and not in theirs."""

import os
import re
from collections.abc import Callable
from contextlib import suppress

from meshflow.core.run import notes
from meshflow.core.run.outcome import with_note
from meshflow.errors import MeshflowError
from meshflow.ids import RunId
from meshflow.processes.runner.cache_client import Outcome
from meshflow.protocol import wire
from meshflow.protocol.dependencies import POSSIBLE, Kind, decode, may_have
from meshflow.protocol.graph import WorkflowSpec
from meshflow.protocol.records import State
from meshflow.protocol.requests import Answer, GetBlob, Request
from meshflow.protocol.structs import replace

_MISSING = re.compile(r"FileNotFound|No such file|not found|does not exist|with (exit )?code", re.IGNORECASE)
"""The first line of a failure for which a missing file may be the cause."""
_RELATIVE = re.compile(r"""(?<![^\s'"=<>(])[\w.][\w./+-]*""")


class FolderCheck:
    """Looks at the outcomes of the tasks of one process, whose node is in `folder`."""

    def __init__(self, folder: str) -> None:
        self._folder = folder
        self._run = self._users = ""
        """The last run that was asked for, and the folder of its user."""

    def apply(self, outcome: Outcome, chosen: str, run: RunId, ask: Callable[[Request], Answer]) -> Outcome:
        """The outcome, with a note if it needs one. `chosen` is the folder in which the task should start, if any."""
        summary = outcome.reason.partition("\n")[0]
        may_miss = outcome.state is State.FAILED and _MISSING.search(summary)
        found = decode(outcome.dependencies).dependencies if may_have(outcome.dependencies, Kind.CWD) else ()
        uses = {each.detail for each in found if each.kind is Kind.CWD and each.name == self._folder}
        users = (uses or may_miss) and (chosen or self._folder_of(run, ask))
        if not users or os.path.realpath(users) == self._folder:
            return outcome
        is_used = uses - {POSSIBLE} or (uses and any(self._leads_astray(each.name, users) for each in found))
        words = _RELATIVE.findall(summary) if may_miss else ()
        if not is_used and not any(self._is_only_in(users, word) for word in words):
            return outcome
        reason = with_note(outcome.reason, f"relative paths start at {self._folder}") if may_miss else outcome.reason
        lack = "" if os.path.isdir(users) else ", which that host lacks"
        detail = f"{self._folder} (the folder of their node, not {users}{lack})"
        return replace(outcome, reason=reason + notes.FOLDER.note(detail))

    def _leads_astray(self, path: str, users: str) -> bool:
        """Whether an absolute path may have been made from the current folder."""
        within = [folder for folder in (self._folder, users) if path.startswith(os.path.join(folder, ""))]
        return max(within, key=len, default="") == self._folder

    def _is_only_in(self, users: str, word: str) -> bool:
        return os.path.exists(f"{users}/{word}") and not os.path.exists(f"{self._folder}/{word}")

    def _folder_of(self, run: RunId, ask: Callable[[Request], Answer]) -> str:
        with suppress(MeshflowError):  # The result of the task must not be lost.
            if run != self._run and isinstance(stored := ask(GetBlob(run, "workflow")), bytes):
                placement = wire.decode(WorkflowSpec, stored).placement
                self._run, self._users = run, "" if placement is None else placement.folder
        return self._users if run == self._run else ""
