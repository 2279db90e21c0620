"""The process of a node in a private mesh (`private_mesh.py`). It ends together with the process that has started it.

It is started before its options are known. So it first imports all modules, and then reads its options: the first line
of its standard input contains them as JSON.
"""

import json
import logging
import os
import signal
import sys
import threading
import time
from typing import TYPE_CHECKING

from meshflow.errors import MeshflowError, UsageError
from meshflow.processes.supervisor.launcher import started_early
from meshflow.rare_collection import rarely_collected

if TYPE_CHECKING:
    from meshflow.protocol.member import Member

_DRAIN_S = 1.0
"""The time for running tasks. It is short because no user waits for them any more."""


def main() -> None:
    """Run the node with the plan from stdin, and the configuration of its environment."""
    try:
        with rarely_collected, started_early():
            from meshflow.config.config import Config
            from meshflow.logger import install
            from meshflow.node.serve import serve
            from meshflow.protocol.profile import profile_of
            from meshflow.protocol.structs import replace
            from meshflow.workers import node_options

            line = sys.stdin.readline()
            if not line:
                return  # The other process no longer needs this node.
            name, queues, slots, profile, is_alone, resources = json.loads(line)
            if not queues:
                raise UsageError(f"the plan of node {name!r} names no queue")
            exit_with_stdin()
            install({}, logging.WARNING)
            options = node_options(
                Config.from_file(None),
                name=name,
                queues=tuple(queues),
                slots=slots,
                on_ready=announce,
                quiet=True,
                **resources,
            )
            supervisor = replace(options.supervisor, expected=profile_of(bytes.fromhex(profile)))
            code = serve(replace(options, supervisor=supervisor, is_alone=is_alone))
    except MeshflowError as problem:
        sys.exit(f"error: {problem}")
    os._exit(code)  # Everything is closed. Python would remove every module first, while the user waits.


def announce(member: "Member") -> None:
    """Tell the process that has started this node that it is ready."""
    print(f"ready {member.address}", flush=True)


def exit_with_stdin() -> None:
    """End the node when stdin is closed. The process that has started the node holds the other end, which closes when
    that process ends for any reason."""
    threading.Thread(target=_await_end, daemon=True).start()


def _await_end() -> None:
    while os.read(sys.stdin.fileno(), 1024):
        pass
    os.kill(os.getpid(), signal.SIGTERM)
    time.sleep(_DRAIN_S)
    os.kill(os.getpid(), signal.SIGTERM)
