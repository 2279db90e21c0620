"""The processes that watch folders for a node (`services/watcher.py`), one for each watch that falls to it.

Invariants:
1. The node never waits for them, so a disk that hangs blocks only its watch.
2. They end with their node, because their standard input then ends.
"""

import asyncio
import os
import subprocess
import sys
from collections.abc import Callable, Sequence
from contextlib import suppress

from meshflow.event_log import log_problem
from meshflow.ids import RunId
from meshflow.protocol.member import Member
from meshflow.protocol.records import RunRecord
from meshflow.protocol.structs import Struct, msgspec

_START = "import sys; sys.path[:] = sys.argv[1:]; from meshflow.services.watcher import main; main()"


class WatcherSetup(Struct):
    """How the process reaches its node, and its watch."""

    address: str
    mesh: str
    key_file: str
    node: str
    watch: RunId


class Watchers:
    """Those of one node. `me` returns its member, `alive` the living members."""

    def __init__(self, key_file: str, me: Callable[[], Member], alive: Callable[[], Sequence[Member]]) -> None:
        self._key_file = key_file
        self._me = me
        self._alive = alive
        self._tasks: dict[RunId, asyncio.Task[None]] = {}
        self._is_closed = False

    def update(self, schedules: Sequence[RunRecord]) -> None:
        """The node has read all schedules. Start and end processes, and replace those that have died."""
        if self._is_closed or not (schedules or self._tasks):
            return
        from meshflow.core.upkeep.watches import watcher_of  # Few meshes have schedules.

        me, alive = self._me().id, self._alive()
        own = {record.run: record.name for record in schedules if watcher_of(record, alive) == me}
        for watch in [watch for watch, task in self._tasks.items() if watch not in own or task.done()]:
            self._tasks.pop(watch).cancel()
        for watch in own.keys() - self._tasks:
            self._tasks[watch] = asyncio.get_running_loop().create_task(self._run(watch, own[watch]))

    async def close(self) -> None:
        """End all processes."""
        self._is_closed = True
        for task in self._tasks.values():
            task.cancel()
        await asyncio.gather(*self._tasks.values(), return_exceptions=True)

    async def _run(self, watch: RunId, workflow: str) -> None:
        me = self._me()
        try:
            process = await asyncio.create_subprocess_exec(
                *(sys.executable, "-P", "-c", _START, *map(os.path.abspath, sys.path)),
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                start_new_session=True,  # The node handles Ctrl-C at its terminal.
            )
        except OSError as problem:
            log_problem(f"watch {watch} of {workflow!r} has no process: {problem}")
            return
        assert process.stdin is not None
        assert process.stdout is not None
        try:
            setup = WatcherSetup(me.address, me.mesh, self._key_file, me.name, watch)
            process.stdin.write(msgspec.json.encode(setup) + b"\n")
            async for line in process.stdout:
                log_problem(f"watch {watch} of {workflow!r}: {line.decode(errors='replace').strip()}")
        finally:
            with suppress(ProcessLookupError):
                process.kill()
            process.stdin.close()
            with suppress(TimeoutError):  # It may hang in the kernel.
                await asyncio.wait_for(process.wait(), 1.0)
