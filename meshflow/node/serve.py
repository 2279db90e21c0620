"""Starts the parts of a node, runs it in the foreground, and ends it.

The first SIGTERM or SIGINT drains the node: running tasks finish, and everything else goes to other nodes. The second
one stops it at once. SIGHUP, which a closed terminal sends, drains it too.
"""

import asyncio
import ctypes
import gc
import logging
import os
import random
import resource
import signal
import socket
import sys
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack, closing, suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from meshflow.config.cron import CronCalendar
from meshflow.core.lifetime import IDLE_S
from meshflow.core.membership.gateway_choice import Contact
from meshflow.core.membership.membership_settings import PRESETS
from meshflow.core.node import Node
from meshflow.core.node_settings import NodeSettings
from meshflow.core.notices import TROUBLE
from meshflow.core.upkeep.retention import RetentionSettings
from meshflow.core.worker.worker_settings import WorkerSettings
from meshflow.errors import MeshflowError, UsageError
from meshflow.event_log import log_problem
from meshflow.ids import new_node_id
from meshflow.interpreter.installed_packages import installed
from meshflow.interpreter.python_version import PYTHON
from meshflow.network.address import Address, addresses_to_try, is_loopback, parse_address, resolve
from meshflow.network.folder import RuntimeFolder, runtime_folder, state_folder, state_path
from meshflow.network.key_ring import KeyRing
from meshflow.network.limits import TransportSettings
from meshflow.network.store_calls import StoreCalls
from meshflow.network.transport import Transport
from meshflow.node.folder_claims import ClaimTracker
from meshflow.node.host_history import HostHistory
from meshflow.node.keeper_options import KeeperOptions, RedisOptions
from meshflow.node.loop import NodeLoop
from meshflow.node.monitoring import Monitoring, relay_end
from meshflow.node.notifier import Notices
from meshflow.node.redis_service import RedisService
from meshflow.node.share import Share, ShareOptions
from meshflow.node.side_processes import SideProcesses
from meshflow.node.store_contact import contact_store
from meshflow.node.store_locator import GivenStore, StoreLocator, StoreOptions
from meshflow.node.uplink import Uplink, first_to_answer, is_known_gateway, log_gateway
from meshflow.processes.supervisor.launcher import raise_descriptor_limit
from meshflow.processes.supervisor.pool import SupervisorSettings
from meshflow.protocol import wire
from meshflow.protocol.client_messages import Incident, NodeStatus
from meshflow.protocol.events import RunFinished
from meshflow.protocol.member import Destination, Endpoints, Gateway, Member, Status, upgrade_steps
from meshflow.protocol.permits import CommandReport
from meshflow.protocol.replicas import SET_PREFIX
from meshflow.protocol.structs import Struct, field, replace
from meshflow.rare_collection import Collector
from meshflow.store.base import Store
from meshflow.store.process_start import drop_early_child
from meshflow.store.remote import RemoteStore
from meshflow.store.store_thread import StoreThread
from meshflow.system import host_resources, pinned_code
from meshflow.system.file_locks import is_locked, lock_folder
from meshflow.system.folder_identity import own_view
from meshflow.system.shared_disks import own_disk_groups
from meshflow.values.shelf import Shelf, default_limit_bytes
from meshflow.values.spool import FileSpool
from meshflow.version import BUILD, __version__

if TYPE_CHECKING:
    from meshflow.protocol.pools import Pool

_LOG = logging.getLogger("meshflow.node")

_CLOSE_GRACE_S = 3.0
"""The time for running tasks to clean up when a node stops at once, and for its last messages to reach the store and
other nodes."""

_NOTIFY_GRACE_S = 5.0
"""The time for the last traces of a node that stops, and then for its last notices."""

_REGISTER_S = 60.0
"""The pause between two checks whether this node's entry in the runtime folder still exists."""

_M_TRIM_THRESHOLD, _M_MMAP_THRESHOLD = -1, -3  # From <malloc.h>.
_LARGE_BLOCK_BYTES = 4 * 1024 * 1024

_GC_THRESHOLDS = 500_000, 20, 100
"""A run of 100,000 tasks consists of a million objects, and none of them ever needs the garbage collector. With
Python's default thresholds, the collector would take a fifth of the owner's time. `Collector` removes the garbage
of small runs."""

_PRIVATE = 0o077
"""The file mode mask of a node."""

_FORCED = 130
"""The exit code after a second signal. Shells use it for interrupted processes."""


class NodeOptions(Struct):
    """The options of a node. An empty field has the same meaning as `meshflow node` without this option."""

    queues: tuple[str, ...] = ("workflow", "dag", "task")
    slots: int = 0
    """The number of tasks that run at the same time; 0: one per processor core."""
    name: str = ""
    bind: str = ""
    """`host` or `host:port`; empty: loopback, which other hosts cannot reach."""
    advertise: str | None = None
    """The host that other nodes are told; None: the host in `bind`."""
    toward: str = ""
    """The numeric address of a host that will join. On all interfaces, the main address is the one that leads there."""
    join: tuple[str, ...] = ()
    key_file: str | None = None
    """The path of the key file; None: the key of this host's mesh."""
    store_url: str = ""
    keeps_replica: bool = True
    replica_port: int = 0
    """These two are `store.copy` and `store.copy_port`."""
    mesh: str = "default"
    sys_path: tuple[str, ...] = ()
    """The folders with modules for tasks."""
    transport: TransportSettings = field(default_factory=TransportSettings)
    supervisor: SupervisorSettings = field(default_factory=SupervisorSettings)
    max_waiting_callers: int = WorkerSettings().max_waiting_callers
    max_shelf_bytes: int = 0
    """The memory limit for large values; 0: `shelf.default_limit_bytes`."""
    preset: str = ""
    """The preset of the membership; empty: it depends on whether other hosts can reach this one."""
    retention: RetentionSettings = field(default_factory=RetentionSettings)
    notices: Notices = Notices()
    on_ready: Callable[[Member], None] | None = None
    """Called when the node listens and has begun to join the mesh."""
    quiet: bool = False
    """Whether to print no messages about draining on stderr."""
    redis: RedisOptions = RedisOptions()
    only_logs: bool = False
    """Whether these messages go to the log instead, because a program reads stderr."""
    is_alone: bool = False
    """Whether it is the only node of a private mesh, so that it blocks nobody if it is suspended."""
    share: ShareOptions = ShareOptions()
    idle_s: float = IDLE_S
    """A guest leaves after this time without work."""
    former_port: int = 0
    former_peers: tuple[str, ...] = ()
    """These two are those of the node that this one replaces. The port is used unless `bind` names one."""
    given_store: GivenStore | None = None
    """The store for runs. The keys of the keyspace stay in that of `store_url`."""
    command_lock: Path | None = None
    """For the node of `meshflow run`, which shares the limits in `given_store`: the file that it keeps locked."""
    instrument_locks: str = ""
    """For such a node: the `lock_folder` of the mesh whose instruments it shares."""
    diagnose: Callable[[Sequence[NodeStatus]], Sequence[Incident]] | None = None
    """Finds the problems of the mesh, as `status` does. None: the node does not watch the health of its mesh."""


def serve(options: NodeOptions) -> int:
    """Run a node until it is told to stop. Returns the exit code of the process.

    Raises:
        UsageError: the node cannot be started with these options; the text contains a solution. No files or processes
            remain.
        StoreError: the store cannot be used.
    """
    sys.path += [path for path in options.sys_path if path not in sys.path]
    _export_mesh_settings(options)
    raise_descriptor_limit()
    pinned_code.pin()
    _return_large_blocks()
    gc.freeze()
    gc.set_threshold(*_GC_THRESHOLDS)
    # The files of a node are for its user alone. The user decides about the files of tasks.
    umask = os.umask(_PRIVATE)
    try:
        name, slots = (
            options.name or f"{socket.gethostname()}-{os.getpid()}",
            options.slots or host_resources.cpu_count(),
        )
        options = replace(options, name=name, slots=slots, supervisor=replace(options.supervisor, umask=umask))
        folder = runtime_folder(options.mesh, os.environ).ready().parent
        with closing(Share(options.share, name, folder, time.monotonic())) as share, ExitStack() as opened:
            return asyncio.run(_serve(options, share, opened))
    finally:
        os.umask(umask)


def _return_large_blocks() -> None:
    """Let the C library return large freed blocks to the system. By default it learns to keep them, in each thread, and
    a node that has passed on one large message would stay several times as large (mallopt(3))."""
    mallopt = getattr(ctypes.CDLL(None), "mallopt", None) if sys.platform == "linux" else None
    if mallopt is not None:
        mallopt(_M_MMAP_THRESHOLD, _LARGE_BLOCK_BYTES)
        mallopt(_M_TRIM_THRESHOLD, 2 * _LARGE_BLOCK_BYTES)


def _export_mesh_settings(options: NodeOptions) -> None:
    """Set the environment so that clients in tasks, and in programs of tasks, find the mesh of this node. Its name and
    key file may come from options, which tasks do not see."""
    os.environ["MESHFLOW_MESH__NAME"] = options.mesh
    if options.key_file:
        os.environ["MESHFLOW_KEY_FILE"] = str(Path(options.key_file).absolute())


def _limit_connections(settings: TransportSettings) -> TransportSettings:
    """Limit the number of connections, so that half of the descriptors remain for tasks, stores and the node's own
    connections."""
    soft, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft == resource.RLIM_INFINITY:
        return settings
    return replace(settings, max_connections=min(settings.max_connections, max(1, soft // 2)))


async def _serve(options: NodeOptions, share: Share, opened: ExitStack) -> int:
    """`opened` closes what is left of the store at the end."""
    loop = asyncio.get_running_loop()
    folder = runtime_folder(options.mesh, os.environ)
    ring = KeyRing(folder, state_path(options.mesh, os.environ), options.key_file or "")
    bind = _bind_address(options)
    ring.found.check_bind(resolve(bind))
    locator = _store_locator(options, ring)
    opened.callback(locator.close)
    store_id, stored = await contact_store(locator.open_early, options.store_url)
    drop_early_child()
    local = [entry.address for entry in folder.peers()]
    seeds = _seeds([*options.join, *local, *stored, *locator.seeds])
    limits = _limit_connections(options.transport)
    ask = partial(first_to_answer, ring, limits)
    seed = ask(seeds)
    _refuse_outdated(seed, options.mesh)
    transport = _open_transport(options, ring, limits, seeds)
    via = _first_gateways(transport, seed, _possible_gateways(options), local)
    options = replace(options, preset=options.preset or ("local" if resolve(bind).is_loopback and not via else "lan"))
    member = replace(_member(options, transport, share.capacity.text(options.slots, loop.time())), via=via)
    member = replace(member, store_id=store_id, lifetime_s=share.lifetime_s, **locator.member_fields())
    claims = None if member.is_guest else _claim_tracker(options, ring)
    member = replace(member, folder_claims=claims.claims if claims else None)
    spool = FileSpool(lambda: state_folder(options.mesh, os.environ))
    node = _node(options, member, share, spool, loop.time())

    borrow = partial(_borrow_store, node, transport, ring, limits, options, locator, loop)

    def storage(on_state: Callable[[str], None]) -> StoreThread:
        return StoreThread(partial(locator.open, borrow), loop, locator.observe(on_state), locator.version)

    shelf = Shelf(
        options.max_shelf_bytes or default_limit_bytes(), lambda: state_folder(options.mesh, os.environ), loop
    )
    shell = NodeLoop(node, transport, storage, options.supervisor, loop, ring, shelf, locator.value_files, claims)
    shell.uses_mongo = locator.uses_mongo
    registering: asyncio.Task[None] | None = None
    monitoring = Monitoring(options.notices, options.key_file or "", lambda: node.membership.me, node.membership.alive)
    _report_ends(shell, monitoring)
    shell.on_open_runs = monitoring.check_open_runs if monitoring.wants_runs else None
    side_processes = SideProcesses(options.key_file or "", lambda: node.membership.me, node.membership.alive)
    shell.on_schedules, shell.on_pools = side_processes.update_watches, partial(_follow_pools, shell, side_processes)
    redis = _redis_service(options, member, folder.ready(), node.membership.alive)
    shell.on_drain = partial(_release_supervisor, os.environ.pop("_MESHFLOW_SUPERVISOR", ""))
    try:
        _watch_health(options, shell, locator, monitoring, opened)
        _share_instruments(options, shell, opened)
        shell.start(
            [seed for seed in dict.fromkeys((*seeds, *options.former_peers)) if seed != member.address], member.slots
        )
        _start_uplink(options, shell, ask, opened)
        moved = asyncio.Event()
        registering = loop.create_task(_stay_registered(folder, shell, moved, local, options.key_file))
        await asyncio.sleep(0)
        await redis.start()
        shell.pollers += [Collector().collect_if_due, redis.poll, partial(_follow_host, shell, locator, moved)]
        shell.pollers.append(partial(shell.watch_resources, share))
        return await _until_stopped(shell, locator, options)
    finally:
        if registering is not None:
            registering.cancel()
        shell.on_open_runs = None
        await asyncio.gather(redis.stop(), side_processes.close(), monitoring.finish_reading(_NOTIFY_GRACE_S))
        folder.unregister(member.id)
        await shell.close(max(_CLOSE_GRACE_S, options.supervisor.kill_grace_s))
        shelf.close()
        spool.close()
        monitoring.send_relayed(node.notices)
        monitoring.close(_NOTIFY_GRACE_S)


def _node(options: NodeOptions, member: Member, share: Share, spool: FileSpool, now: float) -> Node:
    worker = WorkerSettings(
        slots=member.slots,
        capacity=share.capacity,
        kill_grace_s=options.supervisor.kill_grace_s,
        max_waiting_callers=options.max_waiting_callers,
    )
    settings = NodeSettings(
        PRESETS[options.preset],
        worker,
        retention=options.retention,
        idle_s=options.idle_s,
        command_lock=str(options.command_lock or ""),
    )
    node = Node(
        member, settings, wire.StoredDefinitions(), random.SystemRandom(), now, __version__, spool, CronCalendar()
    )
    node.limits.has_exited = _has_exited
    return node


def _report_ends(shell: NodeLoop, monitoring: Monitoring) -> None:
    relay = shell.node.notices

    def ended(event: RunFinished) -> None:
        monitoring.ended(event)
        shell.send(relay_end(relay, event))

    shell.on_run_end = ended
    shell.pollers += [partial(monitoring.send_relayed, relay), lambda: shell.send(relay.poll())]


def _watch_health(
    options: NodeOptions, shell: NodeLoop, locator: StoreLocator, monitoring: Monitoring, opened: ExitStack
) -> None:
    if options.diagnose is None:
        return
    from meshflow.node.health import HealthService

    state = state_path(options.mesh, os.environ)
    folders = partial(_written_folders, state, locator)
    health = HealthService(shell.node, options.diagnose, state / "health", folders, monitoring.notify)
    opened.callback(health.close)
    shell.pollers.append(lambda: shell.send(health.poll()))


def _share_instruments(options: NodeOptions, shell: NodeLoop, opened: ExitStack) -> None:
    if not (options.share.offers or options.share.host_offers):
        return
    from meshflow.node.host_instruments import HostInstruments

    locks = Path(options.instrument_locks or lock_folder(state_path(options.mesh, os.environ)))
    instruments = opened.enter_context(closing(HostInstruments(locks, is_command=bool(options.instrument_locks))))
    shell.node.bookings.instruments = instruments
    shell.pollers.append(partial(shell.watch_instruments, instruments))


def _has_exited(command: CommandReport) -> bool:
    lock = Path(command.lock)
    return command.host == socket.gethostname() and os.path.isdir(lock.parent) and not is_locked(lock)


def _release_supervisor(pid: str) -> None:
    """A node that was told to leave is not restarted, even if it is killed (`machines/node_supervisor.py`)."""
    if str(os.getppid()) == pid:
        os.kill(int(pid), signal.SIGUSR1)


def _written_folders(state: Path, locator: StoreLocator) -> list[Path]:
    files = locator.value_files()
    return [state, *([files.folder.parent] if files else []), Path(os.environ.get("TMPDIR") or "/tmp"), Path()]


def _bind_address(options: NodeOptions) -> Address:
    bind = parse_address(options.bind or "127.0.0.1", 0)
    return bind if bind.port else replace(bind, port=options.former_port)


def _seeds(addresses: Sequence[str]) -> list[str]:
    """The addresses at which to join. Names are resolved once, here. ZeroMQ would do it in the thread that serves every
    connection."""
    return [str(resolve(parse_address(seed))) for seed in addresses]


def _refuse_outdated(seed: Contact | None, mesh: str) -> None:
    """Check the members that a seed knows. Outdated nodes that come later are told to leave instead.

    Raises:
        UsageError: some are too old to work with this one.
    """
    members = () if seed is None else seed.status.members
    if steps := upgrade_steps(each for each in members if not each.is_foreign_to(mesh)):
        raise UsageError(steps)


def _open_transport(options: NodeOptions, ring: KeyRing, limits: TransportSettings, seeds: Sequence[str]) -> Transport:
    key, *others = ring.keys
    toward = [str(parse_address(options.toward, 0)), *seeds] if options.toward else seeds
    toward = toward and [*map(str, addresses_to_try(toward))]
    me = new_node_id(random.SystemRandom())
    bind = str(_bind_address(options))
    return Transport(me, key, bind, limits, advertise=options.advertise or "", toward=toward, others=others)


def _possible_gateways(options: NodeOptions) -> list[str]:
    """Only nodes that the user has named, because a restarted gateway remembers the nodes that were behind it. With
    `--advertise`, the user wants direct links, so a wrong address must show."""
    return [] if options.advertise else _seeds(options.join)


def _first_gateways(
    transport: Transport, seed: Contact | None, joined: Sequence[str], local: Sequence[str]
) -> tuple[Gateway, ...]:
    """The `via` with which a node begins. `seed` has answered first, and `joined` are its `_possible_gateways`."""
    if seed is not None and seed.address in joined and is_known_gateway(seed, transport.address):
        log_gateway(seed)
        transport.use_gateway(seed.member.id, seed.address)
        return seed.member.as_gateway
    outer = [each for each in (*joined, *local) if not parse_address(each).is_loopback]
    if seed is not None and not seed.member.via and outer and is_loopback(transport.address):
        log_problem(
            f"this node listens only on loopback, but joins a mesh at {outer[0]}; nodes of other hosts cannot reach it "
            "unless you start it with --bind and an address of this host"
        )
    return ()


def _start_uplink(
    options: NodeOptions, shell: NodeLoop, ask: Callable[[Sequence[str]], Contact | None], opened: ExitStack
) -> None:
    if seeds := _possible_gateways(options):
        uplink = Uplink(shell, seeds, ask)
        opened.callback(asyncio.create_task(uplink.run()).cancel)


def _redis_service(
    options: NodeOptions, member: Member, folder: Path, members: Callable[[], Sequence[Member]]
) -> RedisService:
    """
    Raises:
        UsageError: other hosts could reach the keyspace without a password.
    """
    redis = options.redis
    host = resolve(parse_address(redis.bind or "127.0.0.1", redis.port or 1))
    if redis.port and not host.is_loopback and not redis.password:
        raise UsageError(
            f"Redis clients of other hosts could reach {host.host} without a password; set one "
            "(MESHFLOW_REDIS__PASSWORD, or 'redis.password_file' in the configuration), or leave 'redis.bind' empty"
        )
    keeper = KeeperOptions(
        name=member.name,
        mesh=options.mesh,
        seeds=(member.address, *(str(resolve(parse_address(seed))) for seed in options.join)),
        bind=parse_address(options.bind or "127.0.0.1", 0).host,
        advertise=options.advertise or "",
        key_file=options.key_file or "",
        preset=options.preset,
        store_url=options.store_url,
        is_borrowing=not member.has_store or member.store.startswith(SET_PREFIX),
        host=host.host if redis.port else "",
        redis=redis,
        lifetime_s=member.lifetime_s,
    )
    return RedisService(keeper, folder, member, members)


def _store_locator(options: NodeOptions, ring: KeyRing) -> StoreLocator:
    is_joining, bind = bool(options.join), resolve(parse_address(options.bind or "127.0.0.1", 0)).host
    own = StoreOptions(
        options.store_url,
        is_joining,
        options.is_alone,
        options.keeps_replica,
        bind,
        options.replica_port,
        options.given_store,
    )
    return StoreLocator(
        own, state_path(options.mesh, os.environ), partial(state_folder, options.mesh, os.environ), ring
    )


def _claim_tracker(options: NodeOptions, ring: KeyRing) -> ClaimTracker:
    create_state = None if options.is_alone else partial(state_folder, options.mesh, os.environ)
    history = HostHistory(state_path(options.mesh, os.environ), create_state, socket.gethostname())
    return ClaimTracker(history, own_view(), lambda: ring.found.is_shared or bool(options.join))


def _member(options: NodeOptions, transport: Transport, resources: str) -> Member:
    return Member(
        id=transport.me,
        address=transport.address,
        further_hosts=transport.further_hosts(),
        name=options.name,
        host=socket.gethostname(),
        pid=os.getpid(),
        queues=options.queues,
        slots=options.slots,
        mesh=options.mesh,
        build=BUILD,
        resources=resources,
        software=installed().digest,
        python=PYTHON,
        disk_groups=own_disk_groups(),
        notifies=options.notices.has_recipients and TROUBLE in options.notices.when,
        notified_states=options.notices.states,
    )


def _follow_pools(shell: NodeLoop, side_processes: SideProcesses, pools: Sequence["Pool"]) -> None:
    offers, addresses = side_processes.update_pools(pools)
    if offers != shell.node.membership.me.pools:
        shell.update_self(pools=offers)
    if addresses:
        shell.contact(addresses)


def _follow_host(shell: NodeLoop, locator: StoreLocator, moved: asyncio.Event) -> None:
    """Adapt to changes of the store, and of this host's name and address. A laptop gets new ones in each network.
    `moved` is set if the address has changed."""
    locator.poll(shell.node)
    me, host, address = shell.node.membership.me, socket.gethostname(), shell.transport.follow_address()
    if address != me.address:
        shell.node.membership.move(address, asyncio.get_running_loop().time())
        moved.set()
    fields = locator.member_fields() | {"host": host, "further_hosts": shell.transport.further_hosts()}
    if address != me.address or replace(me, **fields) != me:
        shell.update_self(**fields)


def _borrow_store(
    node: Node,
    transport: Transport,
    ring: KeyRing,
    limits: TransportSettings,
    options: NodeOptions,
    locator: StoreLocator,
    loop: asyncio.AbstractEventLoop,
) -> Store:
    """The store of another node."""
    detour, is_alive = partial(_detour, node), partial(_is_alive, node)

    def on_progress() -> None:
        with suppress(RuntimeError):  # The loop has ended.
            loop.call_soon_threadsafe(lambda: node.note_store_progress(loop.time()))

    calls = StoreCalls(
        lambda: ring.keys, limits, mesh=options.mesh, detour=detour, is_alive=is_alive, on_progress=on_progress
    )
    return RemoteStore(calls, lambda: _holders(node, (*options.join, *locator.seeds), transport.gateway_address))


def _holders(node: Node, join: Sequence[str], entry: str = "") -> list[Destination]:
    """The addresses at which the store of the mesh may be reached: those of members that have it, or else the seeds of
    this node. Members without the store are left out. Otherwise, while the node with the store is away, such nodes
    would send each other requests in circles. `entry` is the address of this node's gateway."""
    if holders := [member.destination_from(entry) for member in node.membership.alive() if member.has_store]:
        return holders
    borrowers = {
        each for member in node.membership.members.values() if not member.has_store for each in member.addresses
    }
    seeds = tuple(seed for seed in map(str, map(parse_address, join)) if seed not in borrowers)
    # The first that answers comes first, because each address that drops packets would take seconds.
    return [Endpoints(None, seeds), *seeds] if len(seeds) > 1 else [*seeds]


def _detour(node: Node, holder: Destination) -> Destination | None:
    """The member that passes messages on to this one; None: no helper is needed."""
    members, detours = node.membership.members, dict(node.membership.links.detours)
    pairs = [(members.get(peer), members.get(helper)) for peer, helper in detours.items()]
    return next((helper.destination for peer, helper in pairs if peer and helper and peer.destination == holder), None)


def _is_alive(node: Node, helper: Destination) -> bool:
    """Whether the member at this destination is neither suspect nor gone."""
    members = list(node.membership.members.values())  # A copy, because the thread of the store calls this.
    return any(member.destination == helper and member.status is Status.ALIVE for member in members)


async def _stay_registered(
    folder: RuntimeFolder, shell: NodeLoop, moved: asyncio.Event, earlier: Sequence[str], key_file: str | None
) -> None:
    """`earlier` are the addresses of the nodes that were registered before this one. They are among its seeds."""
    started_at = time.time()
    while True:
        member = shell.node.membership.me
        try:
            if key_file and not earlier:
                folder.link_key_file(Path(key_file))
            folder.register(member.id, member.name, member.address, started_at)
            # Of two nodes that start together, and have found the folder empty, at least one now sees the other.
            shell.contact([entry.address for entry in folder.peers() if entry.address not in earlier])
        except MeshflowError as problem:  # The disk may be full for a while. Only new nodes and clients need this.
            log_problem(f"new nodes and clients on this host cannot find this node: {problem}")
        with suppress(TimeoutError):
            await asyncio.wait_for(moved.wait(), _REGISTER_S)
        moved.clear()


async def _until_stopped(shell: NodeLoop, locator: StoreLocator, options: NodeOptions) -> int:
    loop, forced, has_hung_up = asyncio.get_running_loop(), asyncio.Event(), False

    async def drained() -> None:
        await shell.stopped.wait()
        if (lifetime := shell.node.lifetime) is not None and lifetime.reason:
            cut = ", ".join(name for _, name, _ in shell.node.status.running)
            _LOG.info("this node leaves, because %s%s", lifetime.reason, cut and f"; it cuts {cut}")
        await locator.hand_over(shell.node)

    def stop() -> None:
        nonlocal has_hung_up
        if has_hung_up and shell.node.lifetime is not None:  # The shell of its job has passed on this very signal.
            has_hung_up = False
            return
        if shell.node.is_draining:
            forced.set()
            return
        shell.drain()
        text = "draining: running tasks end, the rest goes elsewhere; again to stop at once"
        if options.only_logs:
            _LOG.info("%s", text)
        elif not options.quiet:
            with suppress(OSError):  # The reader may have ended, such as `tee` after Ctrl-C.
                print(text, file=sys.stderr)

    def hang_up() -> None:
        nonlocal has_hung_up
        if not shell.node.is_draining:  # A closed terminal may send this twice, although the user is not in a hurry.
            stop()
            has_hung_up = True

    for number in (signal.SIGTERM, signal.SIGINT):
        loop.add_signal_handler(number, stop)
    if signal.getsignal(signal.SIGHUP) is signal.SIG_DFL:  # Otherwise the setting must stay, such as that of `nohup`.
        loop.add_signal_handler(signal.SIGHUP, hang_up)
    if options.on_ready is not None:
        options.on_ready(shell.node.membership.me)  # The receiver may send a signal at once, so this comes last.
    waits = [loop.create_task(drained()), loop.create_task(forced.wait())]
    _, unfinished = await asyncio.wait(waits, return_when=asyncio.FIRST_COMPLETED)
    for wait in unfinished:
        wait.cancel()
        with suppress(asyncio.CancelledError):
            await wait
    return _FORCED if forced.is_set() and not shell.stopped.is_set() else 0
