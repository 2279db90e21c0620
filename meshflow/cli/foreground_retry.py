"""Retries a run of `meshflow run` on a private node with the folder and the options of the first one."""

import json
import os
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple

from meshflow.errors import NotRetryable
from meshflow.protocol.records import RunRecord, State
from meshflow.protocol.requests import GetBlob
from meshflow.protocol.structs import replace
from meshflow.session.history import NODE_NAME, OPTIONS_BLOB

if TYPE_CHECKING:
    from meshflow.client.client import Client
    from meshflow.client.retry import PlannedRetry
    from meshflow.config.config import Config

FOREGROUND_OPTIONS = ("slots", "memory", "gpus", "offers", "output_file")


class StoredNode(NamedTuple):
    """The content of `OPTIONS_BLOB`."""

    folder: str
    queues: list[str]
    slots: int
    resources: dict[str, Any]
    output_file: str = ""

    def changed(self, given: Mapping[str, Any]) -> "StoredNode":
        """The same with some of the `FOREGROUND_OPTIONS`."""
        resources = dict(given)
        slots, file = resources.pop("slots", self.slots), resources.pop("output_file", self.output_file)
        return self._replace(slots=slots, resources=self.resources | resources, output_file=str(file))


def stored_node(client: "Client", run: RunRecord) -> StoredNode | None:
    """The private node of a run; None: the run was submitted. The file of a completed run is not written again."""
    data = client.ask(GetBlob(run.run, OPTIONS_BLOB)) if run.foreground else None
    if not isinstance(data, bytes):
        return None
    node = StoredNode(*json.loads(data))
    return node._replace(output_file="") if run.state is State.COMPLETED else node


def retry_here(
    config: "Config",
    node: StoredNode,
    plan: "Callable[[Client], PlannedRetry | None]",
    output: str,
    timeout_s: float | None,
) -> int:
    """Run the retry that `plan` returns, if any, and show it until it ends. Returns the exit code.

    Raises:
        NotRetryable: the folder of the run is gone, or the store cannot be written; and as `follow_here`.
    """
    from meshflow.cli.foreground import follow_here, needs_check, private_client
    from meshflow.cli.shared_resources import SharedResources
    from meshflow.client.exit_codes import exit_code_for_state
    from meshflow.client.private_mesh import NodePlan, PrivateMesh
    from meshflow.client.resolver import queues_of
    from meshflow.session.runs.part import Part

    if not os.path.isdir(node.folder):
        raise NotRetryable(
            f"the run was started in {node.folder}, which does not exist here; start a new run: meshflow run"
        )
    first = NodePlan(NODE_NAME, tuple(node.queues), node.slots, resources=node.resources)
    path = Path(node.output_file) if node.output_file else None
    with PrivateMesh(cwd=node.folder) as mesh:
        mesh.keep_history(config, path)
        shared = SharedResources(mesh, config, node.resources)
        mesh.start(config, [first])
        with private_client(mesh, config, timeout_s) as client:
            if mesh.not_kept:
                raise NotRetryable(f"the run cannot be retried here: {mesh.not_kept}")
            if (planned := plan(client)) is None:
                return 0
            check = None
            if (submission := planned._submission) is not None:
                # The script may name new queues or set variables. Then the node is replaced.
                mesh.start(config, [replace(first, queues=queues_of(submission))])
                mesh.await_ready()
                client.mesh.close()
                check = needs_check(client, submission, Part.of((), (), ()), shared)
            return exit_code_for_state(follow_here(planned.start(), output, path, timeout_s, check, is_kept=True))
