"""The processes beside a node: one for each watch that falls to it (`services/watcher.py`), and one for each pool
(`services/pool.py`).

Invariants:
1. The node never waits for them, so a disk or a scheduler that hangs blocks only its watch or pool.
2. They end with their node, because their standard input then ends.
"""

import asyncio
import os
import subprocess
import sys
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress

from meshflow.core.membership.view import MAX_RECORD_LENGTH, record_length
from meshflow.event_log import log_problem
from meshflow.ids import NodeId
from meshflow.protocol.member import Member, PoolOffer
from meshflow.protocol.records import RunRecord
from meshflow.protocol.structs import Struct, msgspec, replace
from meshflow.system import pinned_code

_START = "import sys; sys.path[:] = sys.argv[1:]; from meshflow.services.{} import main; main()"

_SPARE_LENGTH = 128
"""The other texts in the record of a member may grow by this much."""


class Setup(Struct):
    """How a process reaches its node, and what it is for."""

    address: str
    mesh: str
    key_file: str
    node: str
    node_id: NodeId
    subject: str
    """The id of its watch, or the name of its pool."""


class SideProcesses:
    """Those of one node. `me` returns its member, `alive` the living members."""

    def __init__(self, key_file: str, me: Callable[[], Member], alive: Callable[[], Sequence[Member]]) -> None:
        self._key_file = key_file
        self._me = me
        self._alive = alive
        self._tasks: dict[str, dict[str, asyncio.Task[None]]] = {"watcher": {}, "pool": {}}
        """By service and subject."""
        self._is_closed = False

    def update_watches(self, schedules: Sequence[RunRecord]) -> None:
        """The node has read all schedules."""
        if schedules or self._tasks["watcher"]:
            from meshflow.core.upkeep.watches import watcher_of  # Few meshes have schedules.

            me, alive = self._me().id, self._alive()
            own = [record for record in schedules if watcher_of(record, alive) == me]
            self._keep("watcher", {record.run: f"watch {record.run} of {record.name!r}" for record in own})

    def update_pools(self, records: Sequence[RunRecord]) -> tuple[tuple[PoolOffer, ...], list[str]]:
        """The node has read all pools. Returns what it must announce of its own ones, and the addresses of their
        nodes, which may only know a node that is gone."""
        if not (records or self._tasks["pool"]):
            return (), []
        from meshflow.core.pools import offer_of, submitter_of  # Few meshes have pools.
        from meshflow.protocol.pools import pools_in

        me, alive = self._me(), self._alive()
        own = [pool for _, pool in pools_in(records) if submitter_of(pool, alive) == me.id]
        self._keep("pool", {pool.name: f"pool {pool.name!r}" for pool in own})
        offers = tuple(offer_of(pool) for pool in own if not pool.is_closed)
        while offers and record_length(replace(me, pools=offers)) > MAX_RECORD_LENGTH - _SPARE_LENGTH:
            offers = offers[:-1]
        return offers, [job.address for pool in own for job in pool.jobs if job.address]

    def _keep(self, service: str, labels: Mapping[str, str]) -> None:
        """Start and end processes, so that each of these subjects has one, and replace those that have died."""
        if self._is_closed:
            return
        tasks = self._tasks[service]
        for subject in [subject for subject, task in tasks.items() if subject not in labels or task.done()]:
            tasks.pop(subject).cancel()
        for subject in labels.keys() - tasks:
            tasks[subject] = asyncio.get_running_loop().create_task(self._run(service, subject, labels[subject]))

    async def close(self) -> None:
        """End all processes."""
        self._is_closed = True
        tasks = [task for own in self._tasks.values() for task in own.values()]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    async def _run(self, service: str, subject: str, label: str) -> None:
        me = self._me()
        try:
            process = await asyncio.create_subprocess_exec(
                *(sys.executable, "-P", "-c", pinned_code.prelude + _START.format(service)),
                *map(os.path.abspath, sys.path),
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                start_new_session=True,  # The node handles Ctrl-C at its terminal.
            )
        except OSError as problem:
            log_problem(f"{label} has no process: {problem}")
            return
        assert process.stdin is not None
        assert process.stdout is not None
        try:
            setup = Setup(me.address, me.mesh, self._key_file, me.name, me.id, subject)
            process.stdin.write(msgspec.json.encode(setup) + b"\n")
            async for line in process.stdout:
                log_problem(f"{label}: {line.decode(errors='replace').strip()}")
        finally:
            with suppress(ProcessLookupError):
                process.kill()
            process.stdin.close()
            with suppress(TimeoutError):  # It may hang in the kernel.
                await asyncio.wait_for(process.wait(), 1.0)
