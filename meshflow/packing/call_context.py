"""What a submission leaves in its bundles, so that a task can pack the tasks that it calls as the submission would."""

import os
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

from meshflow.fingerprints.digest import digest_of
from meshflow.fingerprints.fingerprint import Fingerprints
from meshflow.fingerprints.module_state import ModuleState
from meshflow.models.dag import Dag
from meshflow.models.task import BaseTask
from meshflow.models.wiring import load_defaults
from meshflow.packing.environments import Environments
from meshflow.protocol.environment import Environment
from meshflow.protocol.structs import Struct, field, msgspec, replace

if TYPE_CHECKING:
    from meshflow.models.workflow import Workflow


class CallContext(Struct):
    """Paths are bytes, because they may be no valid text."""

    digests: dict[bytes, str] = field(default_factory=dict)
    """`Fingerprints.context_digests`."""
    project: bytes = b""
    """The project folder; empty: no task is known to call tasks."""
    environment: str = ""
    """The environment that was named for the whole run."""
    locks: tuple[tuple[str, bool, Environment], ...] = ()
    """The entries of `Environments.locks` for the tasks that may be called."""
    module_state: ModuleState = field(default_factory=dict)
    """Of the modules that callers and their callees use. It makes the key of a call the same in every process."""

    def for_dag(self, tasks: Sequence[BaseTask], fingerprints: Fingerprints, script: str) -> "CallContext":
        """With what the `fingerprints` of these tasks contribute."""
        digests = {os.fsencode(name): digest for name, digest in fingerprints.context_digests.items()}
        if not self.project:
            return replace(self, digests=digests)
        module_state = fingerprints.module_state([task for task in tasks if task._may_call], script)
        return replace(self, digests=digests, module_state=module_state)

    def encoded(self) -> bytes:
        """Its form in a bundle, which nodes of all versions can load. It is empty for most workflows."""
        return b"" if self == CallContext() else msgspec.msgpack.encode(self)


def call_context_of(encoded: bytes) -> CallContext:
    """The opposite of `CallContext.encoded`."""
    return msgspec.msgpack.decode(encoded, type=CallContext) if encoded else CallContext()


def callers_with_callees(dags: Sequence[Dag], project: str) -> list[tuple[list[BaseTask], list[BaseTask]]]:
    """As `tasks/callees.py` finds them."""
    callers: list[Any] = [task for dag in dags for task in dag.tasks if task._may_call]
    return callers[0]._find_callees(callers, project) if callers else []


def prepare_calls(
    workflow: "Workflow", dags: Sequence[Dag], declared: Environments
) -> tuple[list[BaseTask], CallContext]:
    """Examples of the tasks that the tasks of the dags may call (`tasks/callees.py`), and the context for these calls.

    Raises:
        UsageError: the environment of such a task cannot be locked.
    """
    from meshflow.sources import program  # Task processes do not need these.
    from meshflow.sources.project import project_folder

    project = project_folder(next(iter(workflow.functions), None))
    groups = callers_with_callees(dags, project)
    if not (callees := [callee for _, own in groups for callee in own]):
        return [], CallContext(environment=declared.of_run)
    setting_of = declared.settings_of(callees, program.folder_of(str(workflow.script.path) if workflow.script else ""))
    for tasks, own in groups:
        # The fingerprint of a caller has the code of its callees, but not what they get from the submission.
        given = [load_defaults(tasks[0]._defaults).get("volume"), *(setting_of(each).digest for each in own)]
        for task in tasks if any(given) else ():
            task._given_to_callees = digest_of([*filter(None, given)])
    used = [setting_of(each).environment for each in callees]
    locks = tuple([(*key, lock) for key, lock in declared.locks.items() if lock in used])
    return callees, CallContext({}, os.fsencode(project), declared.of_run, locks)
