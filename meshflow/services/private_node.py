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
from functools import partial
from typing import TYPE_CHECKING

from meshflow.errors import MeshflowError, UsageError
from meshflow.processes.supervisor.launcher import started_early
from meshflow.rare_collection import rarely_collected

if TYPE_CHECKING:
    from meshflow.protocol.member import Member

_DRAIN_S = 1.0
"""The time for running tasks. It is short because no user waits for them any more."""


_FINISH_S = 10
"""The process ends after this time even if the store hangs. The next command completes the history."""


def main() -> None:
    """Run the node with the plan from stdin, and the configuration of its environment."""
    try:
        with rarely_collected, started_early():
            from meshflow.config.config import Config
            from meshflow.logger import install
            from meshflow.node.serve import serve
            from meshflow.protocol.profile import profile_of
            from meshflow.protocol.structs import replace
            from meshflow.session.history.place import Place
            from meshflow.session.history.recorder import Recorder
            from meshflow.workers import node_options

            line = sys.stdin.readline()
            if not line:
                return  # The other process no longer needs this node.
            name, queues, slots, profile, is_alone, resources, place, instrument_locks, withheld = json.loads(line)
            if not queues:
                raise UsageError(f"the plan of node {name!r} names no queue")
            exit_with_stdin()
            install({}, logging.WARNING)
            recorder, not_kept = None, ""
            try:
                if place is not None:
                    recorder = Recorder(Place(*place), [os.getcwd(), queues, slots, resources])
            except (MeshflowError, OSError) as problem:
                not_kept = str(problem)
            options = node_options(
                Config.from_file(None),
                name=name,
                queues=tuple(queues),
                slots=slots,
                on_ready=partial(announce, not_kept=not_kept),
                quiet=True,
                **resources,
            )
            supervisor = replace(options.supervisor, expected=profile_of(bytes.fromhex(profile)))
            options = replace(options, share=options.share.without(withheld), instrument_locks=instrument_locks)
            if recorder is not None:
                options = replace(options, given_store=recorder.for_node, command_lock=recorder.node_lock)
            code = serve(replace(options, supervisor=supervisor, is_alone=is_alone, diagnose=None))
            if recorder is not None:
                signal.signal(signal.SIGTERM, signal.SIG_IGN)
                signal.alarm(_FINISH_S)
                if note := recorder.gaps():
                    print(f"note: {note}", flush=True)
                if note := recorder.finish():
                    print(f"note: {note}", flush=True)
    except MeshflowError as problem:
        sys.exit(f"error: {problem}")
    os._exit(code)  # Everything is closed. Python would remove every module first, while the user waits.


def announce(member: "Member", not_kept: str = "") -> None:
    """Tell the process that has started this node that it is ready, and why it keeps no history."""
    print("ready", member.address, *not_kept.split(), flush=True)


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
