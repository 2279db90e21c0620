"""Imported by the fork server of a schedule's loader (`load_task.py`), after the packages of the script.

The import fills caches that each forked loader would otherwise fill again. No code of the user runs here. Stored
schedules contain the name of this module.
"""

import sys
from pathlib import Path

# The loader needs these modules outside the variables of its script, where the node cannot learn an import.
import meshflow.client.load_task
import meshflow.network.client_connection
import meshflow.session.connection.connect
import meshflow.session.history.locks
import meshflow.system.folder_identity  # noqa: F401
from meshflow.config.document import load_yaml
from meshflow.interpreter import user_code
from meshflow.interpreter.installed_packages import installed, software_for
from meshflow.models.workflow import Workflow
from meshflow.packing.submission import pack
from meshflow.protocol import wire
from meshflow.protocol.structs import TAGS
from meshflow.sources.stored_script import StoredScript

_SCRIPT = b"""
from meshflow import task, workflow

@task
def step(value):
    return value

@workflow
def rehearsal(name: str):
    return step(step(name))
"""
_REHEARSAL_COUNT = 10
"""Python adapts code that has run about ten times."""


def _fill_caches() -> None:
    for struct in [*TAGS.values()]:
        wire.reader(struct)
    software_for(installed().modules & sys.modules.keys(), ())
    load_yaml("mesh: {name: default}")
    path = Path(__file__).with_name("rehearsal.py")
    for _ in range(_REHEARSAL_COUNT):
        workflow = Workflow()
        workflow.load_script(StoredScript(path, "", _SCRIPT, None, ""), {"name": ""})
        wire.encode(pack(workflow).dags["rehearsal"])
    user_code.modules()


_fill_caches()
