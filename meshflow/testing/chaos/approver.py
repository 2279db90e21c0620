"""Sends the values for which runs wait, as a person would. It is a thread of the submitter."""

import os
import time
from contextlib import suppress

from meshflow.client.client import Client
from meshflow.errors import MeshflowError
from meshflow.session.runs.handle import RunHandle
from meshflow.testing.chaos.plans import APPROVAL, CALLS

_POLL_S = 0.3


def approve_forever() -> None:
    """Send one value for each wait. Only a `send` that has failed is repeated, so a lost value leaves its run open."""
    answered: set[tuple[str, str]] = set()
    client: Client | None = None
    while True:
        time.sleep(_POLL_S)
        with suppress(MeshflowError):
            client = client or Client()
            for record in client.runs(is_open=True, workflow=CALLS):
                _approve(client.run(record.run), answered)


def _approve(run: RunHandle, answered: set[tuple[str, str]]) -> None:
    for task in [task for dag in run.view().dags.values() for task in dag.tasks]:
        if task.wait and task.wait.name == APPROVAL and not task.wait.is_over and (run.id, task.name) not in answered:
            run.send(APPROVAL, {"amount": int(str(run.record.arguments["seed"])), "token": os.urandom(8).hex()})
            answered.add((run.id, task.name))
