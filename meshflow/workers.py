"""Nodes from Python, under Lightflow's names: start a node here, and stop or list the nodes of the mesh."""

import os
import re
import socket
from collections.abc import Sequence
from contextlib import closing, suppress
from typing import TYPE_CHECKING, Any
from urllib.parse import urlsplit

from meshflow.config.amounts import memory_bytes, offered_amounts
from meshflow.config.config import Config, password_of, smtp_url, store_url
from meshflow.config.durations import seconds, seconds_of
from meshflow.config.settings import LimitSettings
from meshflow.errors import MeshflowError, StoreUnavailable, UsageError
from meshflow.views.references import NotFound

if TYPE_CHECKING:
    from meshflow.network.limits import TransportSettings
    from meshflow.node.serve import NodeOptions
    from meshflow.protocol.client_messages import Incident, NodeStatus
    from meshflow.queue.models import WorkerStats
    from meshflow.views.nodes import NodeReport


def start_worker(
    queues: Sequence[str],
    config: Config,
    *,
    name: str | None = None,
    celery_args: Sequence[str] | None = None,
    check_datastore: bool = True,
) -> None:
    """Run a node in this process until it is stopped. In `name`, Celery's variables stand for the host (`full_name`).

    `celery_args` is accepted and has no effect; `check_datastore` too: a node always opens its store first.

    Raises:
        MeshflowError: the node cannot start: the store cannot be reached, the key is wrong, or the port is in use.
        UsageError: the node ended with an error.
    """
    if celery_args:
        import warnings

        warnings.warn("celery_args has no effect: there is no Celery", stacklevel=2)
    code = run_node(node_options(config, queues=tuple(queues), name=full_name(name or "")))
    if code:
        raise UsageError(f"the node ended with exit code {code}; its log says why")


def run_node(options: "NodeOptions") -> int:
    """As `node.serve.serve`, with an additional message if an old configuration names a MongoDB server that does not
    answer."""
    from meshflow.node.serve import serve
    from meshflow.node.store_contact import NO_MONGODB_HINT

    with suppress(MeshflowError):  # The node reports the problems of its store.
        _end_interrupted_runs(options)
    try:
        return serve(options)
    except StoreUnavailable as problem:
        if options.store_url.startswith("mongodb"):
            problem.hint = NO_MONGODB_HINT
            problem.add_note(problem.hint)
        raise


def _end_interrupted_runs(options: "NodeOptions") -> None:
    """After a crash of this host, other hosts would see the runs of its `meshflow run` as running."""
    from meshflow.network.folder import state_path
    from meshflow.session.history import locks
    from meshflow.store.location import EMBEDDED_FILE

    state = state_path(options.mesh, os.environ)
    if locks.has_commands(state) and (options.store_url or (state / EMBEDDED_FILE).exists()):
        from meshflow.session.history.interrupted import end_runs_of_dead_commands
        from meshflow.store.open import open_store
        from meshflow.system.file_locks import lock_folder

        with closing(open_store(options.store_url, state / EMBEDDED_FILE)) as store:
            end_runs_of_dead_commands(store, lock_folder(state), wait_s=0.0)


def full_name(template: str) -> str:
    """The name of a worker with the values of Celery's variables: %h is the name of the host, %n its first part, %d the
    rest, %% a percent sign. %i and %I stand for the number of a process, and are 0 and empty, because the worker itself
    has none."""
    host = socket.gethostname()
    first, _, rest = host.partition(".")
    values = {"%h": host, "%n": first, "%d": rest, "%i": "0", "%I": "", "%%": "%"}
    return re.sub("%[hndiI%]", lambda found: values[found[0]], template)


def stop_worker(config: Config, *, worker_ids: str | Sequence[str] | None = None) -> None:
    """Drain the named nodes (None: all): they finish or return their tasks, and leave. This does not wait for the end.

    Raises:
        NotFound: there are nodes, but none with one of the names; the others were asked to leave.
        NoMesh: no node answered, and a particular one was requested, or the store is on another host.
    """
    from meshflow.client.offline import connect_or_offline

    with connect_or_offline(config) as client:
        given = [worker_ids] if isinstance(worker_ids, str) else worker_ids
        living = client.mesh.living()
        missing: NotFound | None = None
        for worker in [member.id for member in living] if given is None else given if living else ():
            try:
                client.stop_node(worker)
            except NotFound as problem:
                missing = missing or problem
    if missing is not None:
        raise missing


def list_workers(config: Config, *, filter_by_queues: str | Sequence[str] | None = None) -> "list[WorkerStats]":
    """The nodes that are up; with a filter, only nodes that serve at least one of the queues.

    Raises:
        NoMesh: no node answered, and a particular one was requested, or the store is on another host.
    """
    from meshflow.client.offline import connect_or_offline

    queues = [filter_by_queues] if isinstance(filter_by_queues, str) else filter_by_queues
    with connect_or_offline(config) as client:
        reports = [report for report in client.nodes() if report.status is not None]
    return [
        worker_stats(report, config.settings.mesh.name)
        for report in reports
        if queues is None or any(queue in report.member.queues for queue in queues)
    ]


def worker_stats(report: "NodeReport", mesh: str) -> "WorkerStats":
    """A node in Lightflow's form. Missing values are 0 or empty."""
    from meshflow.queue.models import BrokerStats, QueueStats, WorkerStats

    member, status = report.member, report.status
    address = urlsplit(member.address)
    return WorkerStats(
        name=member.name or member.id,
        broker=BrokerStats(address.hostname or "", address.port or 0, address.scheme, mesh),
        pid=member.pid,
        process_pids=list(status.children) if status else [],
        concurrency=member.slots,
        job_count=status.done_count if status else 0,
        queues=[QueueStats(queue, queue) for queue in member.queues],
    )


def _diagnose(statuses: "Sequence[NodeStatus]") -> "list[Incident]":
    from meshflow.views.health import incidents  # Only the node that sends notifications needs the views.

    return incidents(statuses)


def node_options(config: Config, **given: Any) -> "NodeOptions":
    """The options of a node that is started here. Those in `given` take precedence over the configuration, unless they
    are None or empty."""
    from meshflow.core.upkeep.retention import RetentionSettings
    from meshflow.node.keeper_options import RedisOptions
    from meshflow.node.notifier import Notices
    from meshflow.node.serve import NodeOptions
    from meshflow.node.share import ShareOptions
    from meshflow.processes.supervisor.pool import SupervisorSettings

    node, mesh, retention = config.settings.node, config.settings.mesh, config.settings.retention
    limits, notify, redis = config.settings.limits, config.settings.notify, config.settings.redis
    options: dict[str, Any] = {
        "queues": node.queues,
        "slots": node.slots,
        "name": node.name,
        "bind": mesh.bind,
        "advertise": mesh.advertise or None,
        "join": mesh.join,
        "key_file": mesh.key_file or None,
        "store_url": store_url(config.settings.store),
        "keeps_replica": config.settings.store.copy,
        "replica_port": config.settings.store.copy_port,
        "mesh": mesh.name,
        "preset": mesh.preset,
        "notices": Notices(
            notify.when,
            notify.command,
            notify.webhook,
            notify.email,
            smtp_url(notify),
            notify.sender,
            seconds(notify.longer_than) if notify.longer_than else None,
        ),
        "retention": RetentionSettings(
            seconds_of(retention.runs), seconds_of(retention.output), retention.keep or None
        ),
        "transport": _transport_settings(limits),
        "supervisor": SupervisorSettings(
            max_value_bytes=limits.max_value_bytes,
            max_output_bytes=limits.max_output_bytes,
            preload=node.preload,
            kill_grace_s=node.cleanup_s,
            templates=node.templates,
            environments=node.environments,
        ),
        "max_waiting_callers": limits.max_waiting_callers,
        "max_shelf_bytes": limits.max_shelf_bytes,
        "on_ready": None,
        "quiet": False,
        "sys_path": (*config.settings.libraries, *config.settings.workflows),
    }
    port = given.pop("redis_port", None) or redis.port
    password = password_of(redis, "redis")
    options["redis"] = RedisOptions(
        port, redis.bind, password, redis.copies, redis.max_memory_bytes, redis.policy, redis.save_s
    )
    memory, gpus = given.pop("memory", None) or node.memory, given.pop("gpus", None)
    own, of_host = (tuple(offered_amounts(words).items()) for words in (given.pop("offers", ()), node.offers))
    size_bytes, lowers_cpus = memory_bytes(memory) if memory else None, given.pop("lowers_cpus", False)
    lifetime_s, gpus = given.pop("lifetime_s", None), node.gpus if gpus is None else gpus
    options["share"] = ShareOptions(size_bytes, gpus, own, of_host, lowers_cpus, lifetime_s)
    if lifetime_s is not None:
        options |= {"queues": _guest_queues(given.pop("queues", ()) or node.queues), "keeps_replica": False}
    options.update({key: value for key, value in given.items() if value not in (None, "", ())})
    return NodeOptions(**options, diagnose=_diagnose)


def _guest_queues(queues: Sequence[str]) -> tuple[str, ...]:
    if found := tuple(queue for queue in queues if queue not in ("workflow", "dag")):
        return found
    raise UsageError("a node with a lifetime manages no runs, so it needs a queue of tasks: --queues task")


def _transport_settings(limits: LimitSettings) -> "TransportSettings":
    from meshflow.network.limits import TransportSettings

    return TransportSettings(
        max_message_bytes=limits.max_message_bytes,
        max_queued_messages=limits.max_queued_messages,
        max_connections=limits.max_connections,
    )
