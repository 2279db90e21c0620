"""The node's side of its keeper, the process that stores keys and serves Redis clients.

The node has a socket for its tasks. They reach it through /proc, where no cleaner of temporary files removes it. The
keeper starts when the first task connects, or at once if there is a port for other programs. Most nodes never need one.
"""

import asyncio
import json
import os
import socket
from collections.abc import Callable, Sequence
from importlib.util import find_spec
from pathlib import Path

from meshflow.errors import UsageError
from meshflow.event_log import log_problem
from meshflow.node.keeper_options import KeeperOptions
from meshflow.node.side_process import side_process
from meshflow.protocol.member import Member, keeper_name
from meshflow.protocol.structs import replace

SOCKET_VARIABLE = "MESHFLOW_REDIS_SOCKET"
"""The environment variable that contains the path of the socket, for tasks."""

_RESTART_S = 1.0
"""The pause, in seconds, before a dead keeper is replaced."""

_STOP_S = 27.0
"""The time for other keepers, or the store, to take over the keys."""


def is_needed(me: Member, members: Sequence[Member], copies: int) -> bool:
    """Whether node `me`, which has no keeper, must start one. This is so if there are keepers, but too few for `copies`
    further copies of each key. All nodes come to the same result independently. Nodes on hosts without a keeper come
    first. If nodes on one host have the same name, they may start one keeper too many. Guests hold no keys, nor do
    nodes behind a gateway."""
    is_used = any(each.is_keeper for each in members)
    members = [each for each in members if not each.is_guest and not each.via]
    keepers = [member for member in members if member.is_keeper]
    served, hosts = {(keeper.name, _host_of(keeper)) for keeper in keepers}, {keeper.host for keeper in keepers}
    free = [
        member
        for member in members
        if not member.is_keeper and (member.id == me.id or (keeper_name(member.name), _host_of(member)) not in served)
    ]
    free.sort(key=lambda member: (member.host in hosts, member.id))
    missing_count = copies + 1 - len(keepers) if is_used else 0
    return me.id in [member.id for member in free[: max(missing_count, 0)]]


def _host_of(member: Member) -> str:
    """The address of a member without its port. A keeper listens on the same host address as its node."""
    return member.address.rpartition(":")[0]


def _bind(listener: socket.socket, folder: Path) -> int:
    """Bind a socket to a file that has no name afterwards. Returns a descriptor of this file."""
    parent = os.open(folder, os.O_PATH)  # It stays open, because the keeper's loop looks at the address.
    path = f"{_path_of(parent)}/redis-{os.urandom(8).hex()}.sock"  # That of the folder may be too long for a socket.
    listener.bind(path)
    handle = os.open(path, os.O_PATH)
    os.unlink(path)
    return handle


def _path_of(descriptor: int) -> str:
    """The path by which other processes of this user reach an open file of this one."""
    return f"{os.path.realpath('/proc/self')}/fd/{descriptor}"


class RedisService:
    """Runs a keeper when one is needed.

    Args:
        folder: the folder in which the socket is made; only this user may have access to it.
        me: this node.
        members: the present members.
    """

    def __init__(
        self, options: KeeperOptions, folder: Path, me: Member, members: Callable[[], Sequence[Member]]
    ) -> None:
        self._me = me
        self._members = members
        self._options = options
        self._task: asyncio.Task[None] | None = None
        self._listener = socket.socket(socket.AF_UNIX)
        self._handle = _bind(self._listener, folder)
        self._listener.listen(1024)
        os.environ[SOCKET_VARIABLE] = _path_of(self._handle)

    async def start(self) -> None:
        """Start the keeper if a port is configured. Otherwise, wait for the first client.

        Raises:
            UsageError: the keeper cannot be started with these options.
        """
        loop = asyncio.get_running_loop()
        if self._options.host:
            started = loop.create_future()
            self._task = loop.create_task(self._run(started))
            await started
        else:  # New connections wait in the socket until the keeper accepts them.
            loop.add_reader(self._listener, self._on_client)

    def poll(self) -> None:
        """Start a keeper if other nodes need one for copies. Must be called about once per second."""
        copies = self._options.redis.copies
        if self._task is None and not self._options.host and is_needed(self._me, self._members(), copies):
            self._on_client()

    async def stop(self) -> None:
        """Let the keeper pass on its data, and end."""
        asyncio.get_running_loop().remove_reader(self._listener)
        if self._task is not None:
            self._task.cancel()
        self._listener.close()
        os.close(self._handle)
        if self._task is not None:
            await asyncio.wait([self._task])

    def _on_client(self) -> None:
        loop = asyncio.get_running_loop()
        loop.remove_reader(self._listener)
        self._task = loop.create_task(self._run())

    async def _run(self, started: asyncio.Future[None] | None = None) -> None:
        """Keep a keeper running as long as the node runs. `started` learns how the first start has ended, and its
        failure is final."""
        message = ""
        while True:
            try:
                await self._run_keeper(started)
            except (UsageError, OSError) as problem:
                if started is not None and not started.done():
                    started.set_exception(problem)
                    return
                if str(problem) != message:
                    message = str(problem)
                    log_problem(f"this node has no access to the keys: {message}")
            await asyncio.sleep(_RESTART_S)

    async def _run_keeper(self, started: asyncio.Future[None] | None) -> None:
        missing = [name for name in ("hiredis", "sortedcontainers", "uvloop") if find_spec(name) is None]
        if missing:
            from meshflow.system.extras import install_advice

            raise UsageError(
                f"Redis clients need {' and '.join(missing)}; for the extra 'redis', {install_advice('redis')}"
            )
        listener = self._listener.fileno()
        me = next((each for each in self._members() if each.id == self._me.id), self._me)
        options = replace(self._options, listener=listener, via=me.as_gateway if me.via else ())
        async with side_process("services.keeper_process", grace_s=_STOP_S, pass_fds=[listener]) as side:
            try:
                message = json.loads(await side.ask(options))
            except OSError:
                code = side.process.returncode
                raise UsageError(f"the process for Redis clients ended at once, with exit code {code}") from None
            if "error" in message:
                where = f" at {self._options.host}:{self._options.redis.port}" if self._options.host else ""
                raise UsageError(f"Redis clients cannot be served{where}: {message['error']}")
            if started is not None and not started.done():
                started.set_result(None)
            code = await side.process.wait()
        log_problem(f"the process for Redis clients has died (exit code {code}); another one takes its place")
