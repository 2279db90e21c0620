"""Finds modules that have moved under their earlier names too, for programs and for existing pickles.

`sys.modules` contains the same module under both names, so there is only one copy of each class. Only code that uses
the earlier name gets a warning.
"""

import sys
import warnings
from collections.abc import Callable, Sequence
from functools import cache
from importlib import import_module
from importlib.machinery import ModuleSpec
from operator import attrgetter
from types import CodeType, ModuleType
from typing import Any, TypeVar

T = TypeVar("T")

_ROOMS = (
    (
        "",
        "client",
        "adapting:adapters async_client async_run_handle key_change:key_rotation local_mesh private_mesh schedules "
        "submitting:resolver",
    ),
    ("", "config", "aliases:document cron default_settings document durations redaction settings"),
    ("", "protocol", "columns wire"),
    ("", "services", "keeper_process run_events"),
    ("", "session.calls", "async_calls call_future:future call_maker:calls calls"),
    (
        "",
        "session.connection",
        "alarm:loop cached_calls:call_cache call_cache caller_thread:loop connect following:subscriptions "
        "lease_door:lease_socket link:mesh mesh own_slot:task_slot settling:call_results wait:waiters waits:waiters",
    ),
    ("", "session.runs", "clean:gc durable results run_handle:handle start_times"),
    ("", "system", "parcel:memory_file progress:shared_progress"),
    ("", "views", "follow:follower node_report:nodes printed:output references run_view:run troubles:nodes"),
    ("cli", "cli", "accepted:follow page_process:web_process receipt:follow"),
    (
        "cli",
        "cli.commands",
        "about chaos configuration demo events explain ext files gc graph key lightflow logs node nodes page_values "
        "pause register report result retry run schedule status stop submit timeline top top_screen "
        "unregister:register web workflows",
    ),
    ("cli", "client", "exit_codes"),
    (
        "client",
        "client",
        "earlier_runs:retry key_change:key_rotation page_client:http_client retry_plan:retry store_only:offline",
    ),
    ("client", "services", "aide_process:monitor private_node"),
    ("client", "session.calls", "async_calls call_future:future call_spans:calls calls chained_calls:dependencies"),
    (
        "client",
        "session.connection",
        "bell:loop cached_calls:call_cache call_results client_loop:loop connect lease_door:lease_socket mesh "
        "own_slot:task_slot shared_mesh:pool store_asks:store_requests subscriptions wait:waiters",
    ),
    (
        "client",
        "session.runs",
        "clean:gc creation durable explanation late_runs notebook_view:notebook results run_files:results "
        "run_handle:handle session start_times telemetry:tracing unserved_queues",
    ),
    (
        "client",
        "views",
        "dag_shape:graph drawing:graph follow:follower node_report:nodes printed_output:output references "
        "run_view:run timeline troubles:nodes",
    ),
    ("config", "config", "aliases:document"),
    ("containers", "containers", "endings:running leftovers:running"),
    (
        "core",
        "core.caller",
        "caller_settings calling:call_batches ended:outcomes leases leasing:lease_supply turns:waiting_calls "
        "waiting_calls",
    ),
    ("core", "core.dispatch", "deadlines placement queue"),
    (
        "core",
        "core.membership",
        "beliefs gossip health:beliefs membership_settings probing:probes rotation seeds:membership suspicion view",
    ),
    (
        "core",
        "core.owner",
        "agenda claims dagowner definitions handing:batches handouts:active_attempts held_files:blob_tracker inquiry "
        "jobs large_inputs owned:owner owned_blobs:blob_tracker owner_settings ownership receipts relay "
        "stopping:stop_notices tally:dagowner workflowowner",
    ),
    ("core", "core.retry", "retrying:retry reuse"),
    ("core", "core.run", "dagrun lineage outcome packs provenance retries step:dagrun workflowrun"),
    (
        "core",
        "core.upkeep",
        "caching:result_generations cleaning:cleaner names:node_list registry:node_list retention schedules",
    ),
    (
        "core",
        "core.worker",
        "callers calls:signals codes:worker credit held:held_jobs kept:backlog outbox outboxes:outbox pace recent "
        "searches:worker shelved:inventory worker_settings",
    ),
    (
        "core",
        "protocol",
        "asks attempts blob_messages client_messages effects events graph key_messages keys keyspace_messages member "
        "messages records requests",
    ),
    ("core.caller", "core.caller", "turns:waiting_calls"),
    ("core.membership", "core.membership", "health:beliefs seeds:membership"),
    ("core.owner", "core.owner", "births:admission handouts:active_attempts tally:dagowner"),
    ("core.worker", "core.worker", "assignments:held_jobs codes:worker lent_slots:signals searches:worker"),
    ("flows", "client", "named:resolver"),
    ("flows", "flows", "failed_flow:flow_task mapped_files:mapped_parameter"),
    ("keyspace", "config", "policies:eviction"),
    (
        "keyspace",
        "keyspace",
        "handing:undo inline:resp monitor:engine observing:engine pausing:pause scans:database script_calls:engine "
        "script_watch:keeper scripting:lua waiting:waiters",
    ),
    ("keyspace", "keyspace.cluster", "places:slots"),
    ("keyspace", "keyspace.commands", "expiry:strings"),
    ("keyspace", "services", "keeper_process run_events"),
    ("keyspace.cluster", "keyspace", "parts:snapshots"),
    (
        "keyspace.cluster",
        "keyspace.cluster",
        "endings:member follower:holdings following:holdings fronting:front leading:leader outgoing:outbox spans:slots",
    ),
    ("keyspace.commands", "keyspace.commands", "dumping:dump observing:monitor scanning:scan sorting:sort"),
    ("models", "fingerprints", "description:digest"),
    ("models", "interpreter", "byte_code circumstances:process_environment when_imported:import_hooks"),
    ("models", "models", "alike:task_series indices:utils named_fields:conversion typed_texts:conversion"),
    ("models", "packing", "awaited:placeholders bundles calls remaking:copies rows submission"),
    (
        "models",
        "pickling",
        "arrived:buffer_reuse beside:user_modules by_value:reducers initializer kept_value managed:manager_proxies "
        "memory_files:file_pool parcels:buffers payload:pickler sent:buffer_reuse streams:random_streams "
        "written_pages:buffer_reuse",
    ),
    (
        "models",
        "sources",
        "cells:notebook entering:importer importing:import_guard neighbours:local_modules patches:module_state "
        "program script snapshot",
    ),
    ("models", "sources.state", "caller:call_settings module_values"),
    ("network", "network", "pieces:transport zap:doors"),
    ("node", "node", "aide:monitor key_keeper:key_manager service_manager:loop"),
    ("processes", "processes.ipc", "notes:pack_results orders:fork_requests pipes:frames"),
    (
        "processes",
        "processes.runner",
        "cache_client callees:calls child:runner code_folder exit inputs lease:calls node_line:node_link preload "
        "segments:shared_memory surroundings:reset telemetry:tracing template:fork_server traces:taint",
    ),
    (
        "processes",
        "processes.supervisor",
        "allocation assignment capture fleet:pool launcher result_cache:cache_service shortage:allocation split "
        "task_process task_runner:supervisor",
    ),
    (
        "processes",
        "system",
        "call_progress:shared_progress cpu_time:usage job_queue:packet_queue meter:usage otel_extra:extras "
        "out_of_memory process_tree",
    ),
    ("runtime", "", "event_log"),
    ("runtime", "keyspace", "keeper plain_pickles redis_port run_keys run_requests snapshots vote_file"),
    ("runtime", "network", "address folder key_files key_ring keys:mesh_key private"),
    ("runtime", "node", "alarm:timer keeper_options key_keeper:key_manager loop redis_service serve"),
    ("runtime", "processes.ipc", "notes:pack_results orders:fork_requests pipes:frames"),
    (
        "runtime",
        "processes.runner",
        "callees:calls child:runner kept_results:cache_client lease:calls link:node_link surroundings:reset "
        "template:fork_server",
    ),
    (
        "runtime",
        "processes.supervisor",
        "assigned:assignment capture executor:supervisor executor_events:supervisor fleet:pool launcher "
        "parting:split placing:allocation result_cache:cache_service task_process want:allocation",
    ),
    ("runtime", "store", "storage:store_thread"),
    ("runtime", "system", "job_queue:packet_queue own_time:usage processes:process_tree"),
    (
        "runtime",
        "values",
        "blobs exchange far_store:store_proxy large_rows large_values shelf spool ticket_port transfer",
    ),
    (
        "runtime.transport",
        "network",
        "calls:store_calls connections crowd curve diagnosis doors ends line node:transport pieces:transport "
        "problems routes settings:limits sockets wakeups zap:doors",
    ),
    ("tasks", "system", "afterwards:reaper identity:credentials output:output_stream process_group"),
    ("testing.sim", "testing.sim", "clock:world mapped:checks message_bytes:membership_mesh omniscient:steady"),
    ("values", "system", "parcel:memory_file"),
    ("values", "values", "far_store:store_proxy"),
    ("web", "web", "looks:queries made:artifacts news:changes"),
)
"""Former and current packages, with the modules that have moved between them: `before:today`, or one name if it is
unchanged."""

_PACKAGES = {"runtime.transport": "network", "sim": "testing.sim", "chaos": "testing.chaos"}
"""Packages that have moved completely."""

_GONE = "meshflow.runtime"
"""A package whose modules have all moved to other packages."""


@cache
def _table() -> dict[str, str]:
    found = dict(_PACKAGES)
    for before, today, names in _ROOMS:
        for name in names.split():
            old, _, new = name.partition(":")
            found[f"{before}.{old}".lstrip(".")] = f"{today}.{new or old}".lstrip(".")
    return found


def new_name(name: str) -> str | None:
    """The current name of a module that was renamed, or None if it was not."""
    if name == "meshflow.lazy_dataclass":
        return "dataclasses"
    inside, rest = name.removeprefix("meshflow."), ""
    while inside:
        if inside in _table():
            return f"meshflow.{_table()[inside]}{rest}"
        inside, _, last = inside.rpartition(".")
        rest = f".{last}{rest}"
    return None


class EarlierNames:
    """Finds modules by their earlier names."""

    def find_spec(
        self, fullname: str, path: Sequence[str] | None = None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        """The specification for a module with an earlier name; None for all others."""
        if not fullname.startswith("meshflow."):
            return None
        from importlib.util import find_spec

        loader: Any = self
        if fullname == _GONE:
            return ModuleSpec(fullname, loader, is_package=True)
        if (name := new_name(fullname)) is None or (there := find_spec(name)) is None:
            return None
        return ModuleSpec(fullname, loader, origin=name, is_package=there.submodule_search_locations is not None)

    def get_code(self, fullname: str) -> CodeType | None:
        """The code of a module that is run instead of imported."""
        from importlib.util import find_spec

        there = find_spec(new_name(fullname) or fullname)
        loader: Any = there and there.loader
        return loader.get_code(there.name) if there is not None else None

    def create_module(self, spec: ModuleSpec) -> ModuleType | None:
        """The module with the current name."""
        if spec.origin is None:
            return None
        module = import_module(spec.origin)
        if spec.name not in sys.modules:  # Otherwise pickles still use this name.
            warnings.warn(f"{spec.name} is {spec.origin} now", DeprecationWarning, stacklevel=2)
        spec.loader_state = module.__spec__
        return module

    def exec_module(self, module: ModuleType) -> None:
        """Only restore the attributes that the import system has replaced, because the module has already run."""
        if module.__spec__ is not None and module.__spec__.loader_state is not None:
            module.__spec__ = module.__spec__.loader_state


def find_earlier_names() -> None:
    """Install the search for earlier names. Without it, modules in the folder of a moved package would be loaded
    twice."""
    sys.meta_path.insert(0, EarlierNames())


def stored_as(module: str, name: str = "") -> Callable[[T], T]:
    """Keep the module, and the `name`, that a function or class has in pickles and fingerprints. So stored results stay
    valid when it moves, and nodes of the last release can load it. cloudpickle needs the module in `sys.modules`."""

    def keep(definition: Any) -> Any:
        home = sys.modules.setdefault(module, sys.modules[new_name(module) or module])
        definition.__module__, definition.__qualname__ = module, name or definition.__qualname__
        setattr(home, definition.__qualname__, definition)
        return definition

    return keep


class FormerName(property):
    """An attribute that was renamed."""


def former_names(**names: str) -> Callable[[T], T]:
    """Keep the names that attributes of a class had in version 0.1.0: `former="current"`. The current name may be a
    dotted path. Type checkers see only the current names."""

    def add(cls: Any) -> Any:
        for former, current in names.items():
            setattr(cls, former, FormerName(attrgetter(current), doc=f"The former name of `{current}`."))
        return cls

    return add


def names_of(module: str, *names: str) -> Callable[[str], object]:
    """The `__getattr__` for a package that has replaced this module and still provides its names."""

    def get(name: str) -> object:
        if name not in names:
            raise AttributeError(f"{module.rpartition('.')[0]} has no {name!r}")
        return getattr(import_module(module), name)

    return get
