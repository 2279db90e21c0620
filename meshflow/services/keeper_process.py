"""The process of a keeper. It communicates with its node over two pipes: one line with its options comes in, and one
line with the outcome goes out. When the first pipe ends, the node is gone or wants to end this process, and other
keepers take over its keys."""

import asyncio
import gc
import json
import logging
import os
import random
import socket
import sys
from contextlib import suppress
from pathlib import Path

import uvloop

from meshflow.core.membership.membership import Membership
from meshflow.core.membership.membership_settings import PRESETS
from meshflow.errors import MeshflowError
from meshflow.event_log import log_problem
from meshflow.ids import new_node_id
from meshflow.keyspace.keeper import KeeperLoop
from meshflow.keyspace.redis_port import now_ms
from meshflow.keyspace.settings import Settings
from meshflow.keyspace.vote_file import VoteFile
from meshflow.logger import install
from meshflow.network.address import parse_address
from meshflow.network.folder import runtime_folder, state_folder, state_path
from meshflow.network.key_ring import KeyRing
from meshflow.network.store_calls import StoreCalls
from meshflow.network.transport import Transport
from meshflow.node.keeper_options import KeeperOptions
from meshflow.protocol.keyspace_messages import Keeper
from meshflow.protocol.member import Member, keeper_name
from meshflow.protocol.structs import from_line, replace
from meshflow.services.run_events import RunEvents
from meshflow.store.base import Store
from meshflow.store.location import EMBEDDED_FILE, is_automatic, read_location
from meshflow.store.open import open_store
from meshflow.store.remote import RemoteStore
from meshflow.store.store_thread import StoreThread

_READY_S = 5.0
"""The time for the start of the keyspace, in seconds. It may take longer while the store or most hosts are missing.
Clients wait in the meantime."""

_PORT_S = 5.0
"""The time, in seconds, until an earlier keeper must have released the port."""

_FREE_S = 10.0
"""The time, in seconds, for other keepers to take over the data."""

_SAVE_S = 15.0
"""The time, in seconds, for saving the data in the store, if there are no other keepers."""


def main() -> None:
    """Run until standard input ends."""
    options = from_line(sys.stdin.buffer.readline(), KeeperOptions)
    install({}, logging.INFO)
    gc.freeze()
    gc.set_threshold(100_000, 20, 100)
    uvloop.run(_serve(options))  # With uvloop, a request costs less than with asyncio.


async def _serve(options: KeeperOptions) -> None:
    loop = asyncio.get_running_loop()
    try:
        keeper = _build_keeper(options, loop)
        await keeper.port.listen_at(socket.socket(fileno=options.listener))
        number = await _listen(keeper, options) if options.host else 0
    except (MeshflowError, OSError) as problem:
        _report(error=str(problem))
        return
    events = RunEvents(keeper, options)
    ended = asyncio.Event()
    loop.add_reader(sys.stdin.fileno(), lambda: None if os.read(sys.stdin.fileno(), 1024) else ended.set())
    try:
        with suppress(TimeoutError):
            await asyncio.wait_for(keeper.is_ready.wait(), _READY_S)
        _report(port=number)
        await ended.wait()
        loop.remove_reader(sys.stdin.fileno())
        keeper.leave()
        with suppress(TimeoutError):
            await asyncio.wait_for(keeper.is_free.wait(), _FREE_S)
        with suppress(TimeoutError):
            await asyncio.wait_for(keeper.saver.finish(now_ms() // 1000), _SAVE_S)
    finally:
        events.close()
        keeper.close()


def _report(**fields: object) -> None:
    with suppress(OSError):  # The node may be gone.
        print(json.dumps(fields), flush=True)


def _build_keeper(options: KeeperOptions, loop: asyncio.AbstractEventLoop) -> KeeperLoop:
    folder = runtime_folder(options.mesh, os.environ)
    ring = KeyRing(folder, state_path(options.mesh, os.environ), options.key_file)
    rng = random.SystemRandom()
    me = new_node_id(rng)
    key, *others = ring.keys
    bind = str(parse_address(options.bind, 0))
    transport = Transport(me, key, bind, advertise=options.advertise, toward=options.seeds, others=others)
    name, host = keeper_name(options.name), socket.gethostname()
    member = Member(me, transport.address, name=name, host=host, pid=os.getpid(), has_store=False, is_keeper=True)
    member = replace(member, lifetime_s=options.lifetime_s, further_hosts=transport.further_hosts(), via=options.via)
    if options.via:
        transport.use_gateway(options.via[0].node, options.seeds[0])
    membership = Membership(member, PRESETS[options.preset], rng)
    redis = options.redis
    settings = Settings(
        password=redis.password.encode(),
        max_memory_bytes=redis.max_memory_bytes,
        policy=redis.policy,
        save_s=redis.save_s,
    )

    def is_borrowing() -> bool:
        if options.is_borrowing or not is_automatic(options.store_url):
            return options.is_borrowing
        location = read_location(state_path(options.mesh, os.environ))
        return bool(location.generation) and not location.is_here

    def open_() -> Store:
        if is_borrowing():
            holders = (
                each.destination_from(transport.gateway_address) for each in membership.alive() if each.has_store
            )
            return RemoteStore(StoreCalls(lambda: ring.keys), lambda: [*holders] or list(options.seeds))
        return open_store(options.store_url, state_folder(options.mesh, os.environ) / EMBEDDED_FILE)

    def on_state(problem: str) -> None:
        if problem:
            log_problem(f"the store does not answer: {problem}")

    voter = VoteFile(Path(state_folder(options.mesh, os.environ)))
    voter.run(me)
    is_everywhere = options.host in ("0.0.0.0", "::")
    host = parse_address(transport.address).host if is_everywhere else options.host
    address = f"{host}:{redis.port}" if options.host else ""
    storage = StoreThread(open_, loop, on_state, is_borrowing)
    own = Keeper(me, "" if options.lifetime_s or options.via else voter.name, address)
    keeper = KeeperLoop(membership, own, settings, voter, transport, storage, ring, loop, redis.copies)
    keeper.start(options.seeds)
    return keeper


async def _listen(keeper: KeeperLoop, options: KeeperOptions) -> int:
    """Open the port for clients.

    Raises:
        OSError: another process uses the port, and does not release it.
    """
    loop = asyncio.get_running_loop()
    give_up_at = loop.time() + _PORT_S
    while True:
        try:
            return await keeper.port.listen(options.host, options.redis.port)
        except OSError:
            if loop.time() > give_up_at:
                raise
            await asyncio.sleep(0.05)
