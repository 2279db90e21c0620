"""Finds modules and definitions under their earlier names too, for programs and for existing pickles.

`sys.modules` contains the same module under both names, so there is only one copy of each class. Only code that uses
the earlier name gets a warning.
"""

import sys
import warnings
from collections.abc import Callable, Sequence
from functools import cache
from importlib import import_module
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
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
    ("cli", "cli", "accepted:follow page_process:web_process page_values:web_worker receipt:follow"),
    (
        "cli",
        "cli.commands",
        "about chaos configuration demo events explain ext files gc graph key lightflow logs node nodes pause "
        "register report result retry run schedule status stop submit timeline top unregister:register web workflows",
    ),
    ("cli", "client", "exit_codes"),
    (
        "client",
        "client",
        "earlier_runs:retry key_change:key_rotation page_client:http_client retry_plan:retry store_only:offline",
    ),
    ("client", "services", "aide_process:monitor private_node"),
    ("client", "session.calls", "async_calls call_future:future call_spans:calls calls chained_calls:dependencies"),
    ("client", "session.calls", "call_progress:progress"),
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
    ("environments", "environments", "activation:builds"),
    ("machines.doctor", "machines.doctor", "recent_runs:checkup"),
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
        "beliefs gossip health:beliefs membership_settings probing:probes rotation:neighbours seeds:membership "
        "suspicion view",
    ),
    (
        "core",
        "core.owner",
        "agenda claims dagowner definitions handing:owner handouts:active_attempts held_files:blob_tracker inquiry "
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
    ("core.membership", "core.membership", "health:beliefs rotation:neighbours seeds:membership"),
    ("core.owner", "core.owner", "batches:owner births:admission handouts:active_attempts tally:dagowner"),
    ("core.worker", "core.worker", "assignments:held_jobs codes:worker lent_slots:signals searches:worker"),
    ("flows", "client", "named:resolver"),
    ("flows", "flows", "failed_flow:flow_task mapped_files:mapped_parameter stopping:flow_task"),
    ("keyspace", "config", "policies:eviction"),
    (
        "keyspace",
        "keyspace",
        "handing:undo inline:resp monitor:engine observing:engine pausing:pause scans:database script_calls:engine "
        "script_watch:keeper scripting:lua snapshots:saver waiters:engine waiting:engine",
    ),
    ("keyspace", "keyspace.cluster", "places:slots"),
    ("keyspace", "keyspace.commands", "expiry:strings"),
    ("keyspace", "services", "keeper_process run_events"),
    ("keyspace.cluster", "keyspace", "parts:saver"),
    (
        "keyspace.cluster",
        "keyspace.cluster",
        "council:coordinator endings:member follower:replica following:replica front:forwarder fronting:forwarder "
        "holdings:replica leading:leader outbox:member outgoing:member spans:slots",
    ),
    (
        "keyspace.commands",
        "keyspace.commands",
        "dumping:dump monitor:server observing:server scanning:scan sorting:sort",
    ),
    ("models", "fingerprints", "description:digest"),
    ("models", "interpreter", "byte_code circumstances:process_environment when_imported:import_hooks"),
    ("models", "models", "alike:task_series indices:utils typed_texts:conversion"),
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
    ("models", "sources.state", "caller:call_settings changed_values contents:mutations module_values"),
    (
        "network",
        "network",
        "connection_limit:listener crowd:listener diagnosis:dealers doors:listener ends:dealers line:client_connection "
        "pieces:transport zap:listener",
    ),
    ("node", "node", "aide:monitor key_keeper:key_manager service_manager:loop"),
    ("processes", "attempts", "cache_client:cache inputs"),
    ("processes.runner", "attempts", "cache_client:cache inputs kept_rows offers:earlier_calls receipt_entry:receipts"),
    ("processes", "processes.ipc", "notes:pack_results orders:fork_requests pipes:frames"),
    (
        "processes",
        "processes.runner",
        "callees:calls child:runner code_folder exit lease:calls node_line:node_link preload "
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
    ("runtime", "attempts", "kept_results:cache"),
    ("runtime", "keyspace", "keeper plain_pickles redis_port run_keys run_requests snapshots:saver vote_file"),
    ("runtime", "network", "address folder key_files key_ring keys:mesh_key private"),
    ("runtime", "node", "alarm:timer keeper_options key_keeper:key_manager loop redis_service serve"),
    ("runtime", "processes.ipc", "notes:pack_results orders:fork_requests pipes:frames"),
    (
        "runtime",
        "processes.runner",
        "callees:calls child:runner lease:calls link:node_link surroundings:reset template:fork_server",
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
        "blobs exchange far_store:stored_values large_rows large_values shelf spool ticket_port transfer",
    ),
    (
        "runtime.transport",
        "network",
        "calls:store_calls connections crowd:listener curve diagnosis:dealers doors:listener ends:dealers "
        "line:client_connection node:transport pieces:transport problems routes settings:limits sockets wakeups "
        "zap:listener",
    ),
    (
        "store",
        "store",
        "batch_jobs:host_file mongo_forms:mongo_encoding mongo_table:mongo_collections sqlite_turn:sqlite_lock",
    ),
    ("tasks", "system", "afterwards:reaper identity:credentials output:output_stream process_group shell_syntax"),
    ("testing.chaos", "testing.chaos", "game:experiment"),
    (
        "testing.sim",
        "testing.sim",
        "clock:world mapped:checks message_bytes:membership_mesh omniscient:steady",
    ),
    ("values", "system", "parcel:memory_file"),
    ("values", "values", "far_store:stored_values store_proxy:stored_values"),
    ("volumes", "volumes", "kept_files:file_cache made_files:output_files"),
    ("web", "web", "looks:queries made:artifacts news:changes"),
)
"""Former and current packages, with the modules that have moved between them: `before:today`, or one name if it is
unchanged."""

_DEFINITIONS = {
    "cli.arguments": "load_submission:cli.submission.load_submission",
    "cli.commands.explain": "failure_lines:core.reasons.failure_lines",
    "cli.commands.result": "show:print_result",
    "cli.output": (
        "document:client.documents.document elapsed:client.documents.elapsed "
        "event_document:client.documents.event_document instant:client.documents.instant "
        "line_document:client.documents.line_document listing:client.documents.listing "
        "node_document:client.documents.node_document plain:client.documents.plain "
        "registration_document:client.documents.registration_document run_document:client.documents.run_document "
        "size:client.documents.size task_document:client.documents.task_document"
    ),
    "cli.terminal": "broken:wrap_text",
    "cli.top_screen": "Seen:MeshStatus",
    "cli.web_process": "page_of:serve_page",
    "cli.web_worker": "page_values:main",
    "client.adapters": "Kind:NamedFunction",
    "client.alerts": "Outlook:RunPoller alert_of:start_alert",
    "client.exit_codes": "of_error:exit_code_for_error of_state:exit_code_for_state",
    "client.http_client": "PageClient:client.client.PageClient",
    "client.local_mesh": "LocalMesh:LocalClient",
    "client.offline": "reach:connect_or_offline",
    "client.retry": "submitted_as:client.reloading.infer_origin infer_origin:client.reloading.infer_origin "
    "current_submission:client.reloading.current_submission tasks_of:client.reloading.tasks_of",
    "config.config": "passed_over:shadowed_file",
    "config.cron": "zone_named:find_zone",
    "config.document": (
        "DoubledKey:DuplicateKey POWER:EXPONENT_FLOAT refuse_doubles:check_duplicate_keys "
        "with_plain_blanks:normalize_spaces"
    ),
    "config.settings": "Given:SourcedValue",
    "config.yes_no": "truth:parse_bool",
    "containers.order": "Order:ContainerSpec",
    "containers.running": (
        "Record:ContainerState TIME_IS_OVER:TIMED_OUT abandoned:orphan_names new_name:new_container_name "
        "parsed:parse_state ready_runtime:find_runtime reason:describe_exit run_order:run_container "
        "suited:adapt_spec"
    ),
    "containers.runtimes": (
        "LACKS_CALL:DOCKER_INFO_COMMAND inspect_call:inspect_command names_call:list_command "
        "remove_call:remove_command run_call:run_command"
    ),
    "core.caller.call_batches": "Line:CallQueue",
    "core.caller.lease_supply": "Feed:SendCalls HangUp:EndLease Leasing:LeaseSupply",
    "core.caller.leases": "Reach:LeaseControl",
    "core.caller.outcomes": "Ended:CallResults too_large:too_large_error",
    "core.caller.waiting_calls": "Turns:RoundRobin",
    "core.dispatch.dispatch": "Handout:Allotment",
    "core.notices": "Late:LongWait of_end:end_notice of_wait:wait_notice",
    "core.owner.active_attempts": "Handouts:ActiveAttempts",
    "core.owner.admission": "Birth:Admission birth_of:admit",
    "core.owner.blob_tracker": "OwnedBlobs:BlobTracker",
    "core.owner.dagowner": "Tally:core.owner.dag_writer.ProgressWriter "
    "ProgressWriter:core.owner.dag_writer.ProgressWriter",
    "core.owner.inquiry": "Inquiry:TakeoverInquiry",
    "core.owner.jobs": "Jobs:JobFactory Made:PreparedJob",
    "core.owner.owner": "OwnedRuns:Owner hand_out:dispatch_jobs",
    "core.owner.stop_notices": "told_to_stop:stop_messages",
    "core.reasons": "named:format_names",
    "core.retry.changes": "HANGS_ON:DOWNSTREAM Mended:Revision aligned:align_names hanging_on:downstream_of",
    "core.retry.retry": "Again:Rerun",
    "core.retry.reuse": "PastDag:PreviousDag",
    "core.run.dagrun": "joined:merge_steps",
    "core.run.lineage": "made_again:tasks_to_recompute worth_keeping:values_to_save",
    "core.run.outcome": "is_graver:is_more_severe",
    "core.run.packs": "apart:split_completed completed:end_entry singly:expand_packs started:start_entry",
    "core.run.retries": "ended_as:finished_entry lost_as:lost_entry returned_as:returned_entry",
    "core.spans": "parsed:parse_traceparent",
    "core.upkeep.cleaner": "Cleaning:Cleaner",
    "core.upkeep.code": "keep:save_requests note:protocol.catalog.mark_used mark_used:protocol.catalog.mark_used",
    "core.upkeep.node_list": "Registry:NodeRegistry recall:add_stored_names remember:add_member_names",
    "core.upkeep.result_generations": "keep:save_requests look_up:lookup_requests",
    "core.worker.backlog": "Kept:Backlog",
    "core.worker.held_jobs": "Assignment:HeldJob Assignments:HeldJobs Held:HeldJob Holdings:HeldJobs NOBODY:NO_OWNER",
    "core.worker.inventory": "Shelved:Inventory",
    "core.worker.outbox": "LITTLE:FEW_REPORTS PATIENCE:FEW_REPORTS_DELAY",
    "core.worker.pace": "usual_s:median_s",
    "core.worker.signals": "Call:PendingSignal Calls:PendingSignals WANT_SLOT:RECLAIM_SLOT",
    "core.worker.worker": "Codes:CodeCache Searches:OwnerLookups",
    "flows.flow_task": "cancel_with:propagate_cancel ending_with:propagate_stop note_failure:record_failure",
    "flows.result_removal": "take_out_results:remove_result_records",
    "flows.running": "asked:run_arguments",
    "flowserv.template": "SHOWN_ONLY:DISPLAY_SECTIONS",
    "interpreter.byte_code": "reads_texts:reads_documentation texts_of:documentation_of",
    "interpreter.import_hooks": "has_been_imported:run_import_hooks",
    "interpreter.process_environment": (
        "Circumstances:ProcessEnvironment changed:changed_variables set_by_program:program_variables"
    ),
    "keyspace.cluster.ballots": "learned:learn",
    "keyspace.cluster.coordinator": (
        "Council:Coordinator CouncilMessage:CoordinatorMessage STRANGER_S:STARTUP_S Tell:SendMessage"
    ),
    "keyspace.cluster.forwarder": "Front:Forwarder Fronting:Forwarder",
    "keyspace.cluster.layouts": "is_spread:is_sharded",
    "keyspace.cluster.member": "Endings:DeliveryReporter Outgoing:Outbox",
    "keyspace.cluster.replica": "Copy:FollowerCopy Holdings:Replica Tell:SendData",
    "keyspace.cluster.shard": "Incoming:ShardReceiver take_keys:move_keys",
    "keyspace.commands.lists": "take:pop_elements",
    "keyspace.commands.sorted_sets": "take:pop_members",
    "keyspace.commands.stream_reads": "shown_entries:format_entries",
    "keyspace.engine": "OWN:RESERVED_PREFIXES Slow:SlowRequest observed:format_monitor_line",
    "keyspace.lua": "Look:ScriptCheck",
    "keyspace.numbers": "shown:format_float",
    "keyspace.plain_pickles": "Thing:PickledObject",
    "keyspace.saver": "Snapshots:Saver",
    "keyspace.upkeep": "make_room:evict weigh:reset_meter",
    "models.conversion": "plain:to_builtins typed:convert_to",
    "models.named_fields": "settle:resolve_field_types",
    "models.job_options": "checked_options:validate_options",
    "models.task_data": (
        "add_item:append_instance_result no_items:empty_map_result put_together:from_parts taken_apart:to_parts"
    ),
    "models.task_series": "apart:singleton_series series:find_series",
    "models.wiring": "current:current_wiring recording:record_wiring replaced:map_leaves",
    "network.address": "moved_to:current_address reachable:advertised_address takes_ipv6:needs_ipv6",
    "network.client_connection": "Line:ClientConnection",
    "network.dealers": "End:Dealer open_ends:open_dealers",
    "network.key_files": "keep_keys:create_key_file why_fixed:read_only_reason",
    "network.listener": "Crowd:ConnectionLimiter Door:Listener Doorkeeper:ZapHandler",
    "network.private": "runtime_place:runtime_location state_place:state_location",
    "network.sockets": "Sign:SocketEvent",
    "network.transport": "MOST_BYTES:MAX_BYTES Pieces:Reassembler cut:split_message",
    "node.key_manager": "KeyKeeper:KeyManager",
    "node.loop": "tell_ready:notify_ready",
    "node.monitor": "Aide:MonitorProcess Done:MonitorReply Setup:MonitorSetup",
    "node.timer": "Alarm:Timer",
    "notebooks.excerpt": "MOST_BYTES:MAX_BYTES",
    "notebooks.kernel_session": "show:print_output",
    "packing.calls": "ArgumentsAwaited:PendingArguments here:with_current_folder shown_results:buffered_results",
    "packing.copies": "moulded:task_factory remaker:code_factory",
    "packing.placeholders": "Blank:FuturePlaceholder replaced:map_leaves taken_apart:extract_futures",
    "pickling.buffer_reuse": "Arrived:ReceivedFile",
    "pickling.buffers": (
        "Returned:BorrowedValue beside:from_remainder dump_data:packing.datasets.dump_data "
        "load_data:packing.datasets.load_data parts_of:kept_parts sent:sent_files"
    ),
    "pickling.file_pool": "MemoryFiles:FilePool",
    "pickling.kept_value": "Awaited:FutureLike StandIn:ArgumentProxy",
    "pickling.manager_proxies": "is_managed:is_proxy reduced:reduce_proxy",
    "pickling.pickler": (
        "dump_data:packing.datasets.dump_inline load_data:packing.datasets.load_data load_harmless:load_restricted "
        "mentioned:referenced_names named:referenced_modules reason_of:format_error refusal_of:explain_unpicklable"
    ),
    "pickling.user_modules": "tracker_of:class_id",
    "processes.ipc.fork_requests": "Birth:ProcessSetup ORDER:COMMAND Order:Command",
    "processes.ipc.frames": (
        "Answered:Reply NotBegun:NotStarted Signalled:SignalRequest StopAsked:StopRequest StoreAsked:StoreCall "
        "placed:locate_files"
    ),
    "processes.ipc.pack_results": "Notes:ResultBuffer ends:parse_ends look:read_buffered",
    "processes.runner.code_folder": "remember:precheck",
    "processes.runner.exit": "ALONE:NO_CHILDREN leave:exit_quickly",
    "processes.runner.fork_server": "Template:ForkServer rehearse:warm_up",
    "processes.runner.preload": "renew:reseed",
    "processes.runner.reset": "Surroundings:ProcessState",
    "processes.runner.runner": "main:run_tasks",
    "processes.runner.shared_memory": "watch:install",
    "processes.runner.taint": "Traces:Taint",
    "processes.supervisor.allocation": "Placing:Allocator Want:Shortage",
    "processes.supervisor.assignment": "Assigned:Assignment",
    "processes.supervisor.launcher": "StartedTemplate:ServerProcess",
    "processes.supervisor.pool": "ExecutorSettings:SupervisorSettings Fleet:Pool FleetEvents:PoolEvents",
    "processes.supervisor.split": "part:divide",
    "processes.supervisor.supervisor": "Executor:Supervisor ExecutorEvents:SupervisorEvents TaskRunner:Supervisor",
    "protocol.asks": (
        "Appending:LogAppend Asks:PendingAsks AwaitingLast:OverlapCheck Bearing:RunAdmission Claiming:RunClaim "
        "Closing:RunClosure Creating:DagCreation ListingSchedules:ScheduleScan Loading:RunLoad Locating:OwnerLookup "
        "Looking:RunLookup Mending:RecordRepair Registering:NodeRegistration Relaying:RelayedRequest "
        "Removing:StoreCleanup Repeating:ScheduledCreation Scanning:RunScan"
    ),
    "protocol.effects": "KeepBlobs:SaveBlobs TellStopping:NotifyStopping",
    "protocol.fields": (
        "Way:Codec known:register packed:to_plain read_stand_in:read_placeholder ways_of:converters_of "
        "with_place:describe_error"
    ),
    "protocol.keys": "stays:is_persistent",
    "protocol.keyspace_messages": (
        "Answered:ClientReply Asked:ClientRequest Ending:DeliveryState Given:CachedReply Handed:PendingDelivery "
        "Holding:ShardHolders"
    ),
    "protocol.messages": "Input:protocol.jobs.Input",
    "services.monitor": "Traces:TraceMonitor Waits:WaitMonitor",
    "services.private_node": "end_with_input:exit_with_stdin",
    "session.calls.async_calls": "AsyncCalling:AsyncCallScope",
    "session.calls.calls": (
        "CallMaker:CallSender Calling:CallScope Prepared:PreparedFunction end_all:cancel_all told:describe_counts"
    ),
    "session.calls.dependencies": "AwaitedCall:DeferredCall AwaitedCalls:DeferredCalls",
    "session.connection.connect": "own_store:local_store",
    "session.connection.lease_socket": "LeaseDoor:LeaseSocket",
    "session.connection.loop": "Alarm:Wakeup",
    "session.connection.mesh": "Hire:StartLoop",
    "session.connection.store_requests": "StoreAsks:StoreRequests",
    "session.connection.subscriptions": (
        "Following:RunSubscription FollowingAll:MeshSubscription HostedListeners:HostedSubscriptions "
        "Listening:Subscription Question:PendingRequest"
    ),
    "session.connection.task_slot": "OwnSlot:TaskSlot lent_slot:released_slot",
    "session.connection.waiters": "Waits:RunWaiters",
    "session.runs.creation": (
        "creation:creation_requests keep_code:save_code keep_snapshot:save_snapshot telling_of:run_id_in_errors"
    ),
    "session.runs.explanation": "explained:explain_run last_words:last_output what_tasks_wait_for:wait_reasons",
    "session.runs.gc": "reach_store:connect_store",
    "session.runs.notebook": (
        "Displays:views.notebook.Displays Picture:DisplayContent RunLook:RunRenderer "
        "picture_of_call:views.notebook.render_call picture_of_client:render_client "
        "show_call:views.notebook.show_call"
    ),
    "session.runs.results": "Want:RequestSave want_from:save_requester",
    "session.runs.session": "shared:shared_clients started:find_shared_client",
    "session.runs.start_times": "read_delay:parse_delay read_moment:parse_time",
    "session.runs.unserved_queues": "Lookout:QueueMonitor",
    "sources.import_guard": (
        "OnlyImported:RefusedDuringImport apart:script_output_to_stderr check_looking:check_client_allowed "
        "check_own:check_not_importing looking:inspecting printing:redirect_output script_at:importing_script"
    ),
    "sources.importer": (
        "Entered:ActiveSnapshot Provider:SnapshotProvider enter:activate entered:active note_on:failure_hint"
    ),
    "sources.local_modules": "Neighbours:LocalModuleFinder _First:sources.state.changed_values.WatchedModule",
    "sources.state.changed_values": "Imported:WatchedModule",
    "sources.state.mutations": "Contents:MutationDetector",
    "sources.module_state": "patches_by:find_patches",
    "sources.notebook": "named:with_cell_names",
    "sources.program": "Brought:ProgramContext brought_by:load_context",
    "sources.script": "place_of:describe_error",
    "sources.snapshot": (
        "Found:sources.source_files.FileEntry Held:PinnedFile digests:unpack_digests unpacked:unpack_files "
        "hidden:sources.shadowing.shadowing_warning set_aside:sources.shadowing.pop_shadowed_modules "
        "hold:sources.source_files.pin_file imports_of:sources.source_files.imports_of "
        "taken:sources.snapshot_builder.take_snapshot MAX_BYTES:sources.snapshot_builder.MAX_BYTES "
        "MAX_FILES:sources.snapshot_builder.MAX_FILES"
    ),
    "store.document": "what:describe_type",
    "store.mongo_collections": "Form:Bson",
    "store.mongo_encoding": (
        "escaped:escape_field passable:path_conditions place:field_path restored:decode_tree run_form:encode_run "
        "run_record:decode_run stored:encode_tree unescaped:unescape_field"
    ),
    "store.mongo_url": "shown:redacted_url",
    "store.rules": "TOKENS_KEPT:MAX_TOKENS as_asked:log_answer paused:with_pause spelled_out:escape_surrogates",
    "store.sqlite_lock": "Turns:WriteLock",
    "store.store_thread": "Storage:StoreThread",
    "store.values": "Kept:LargeValueRef copied:copy_tree",
    "system.memory_file": "Parcel:MemoryFile filed:write_memory_file",
    "system.out_of_memory": "Victims:OomKills",
    "system.output_stream": "KeptOutput:RecordedOutput MAX_KEPT_BYTES:MAX_RECORDED_BYTES",
    "system.process_tree": "hear_of_parents_end:exit_with_parent offer_to_oom_killer:raise_oom_score",
    "system.reaper": "afterwards:run_at_exit not_for_forks:close_in_forks",
    "system.shared_progress": "BEGUN:STARTED MAX_SHOWN:MAX_RESULTS NOTED:BUFFERED SHOWN:RESULT_ENDS",
    "system.usage": "OwnTime:ProcessClock",
    "tasks.options": "Given:ValueOrCallable",
    "testing.chaos.checker": "Judged:Verdict",
    "testing.chaos.experiment": "Game:Experiment PATIENCE_S:RECOVERY_S play:run_experiment",
    "testing.chaos.faults": "Injury:ActiveFault",
    "testing.chaos.sandbox": "why_not:unavailable_reason",
    "testing.chaos.steps": "patiently:with_retries",
    "testing.chaos.workflows.once": "tell:finish",
    "testing.chaos.workflows.retries": "tell:finish",
    "testing.sim.checks": "members_seen:alive_in_view",
    "testing.sim.commits": "StoreTrouble:StoreFaults",
    "testing.sim.faults": "TROUBLES:FAULT_PROFILES Trouble:FaultProfile",
    "testing.sim.membership": "peace:idle",
    "testing.sim.programs": "mended:without_failures",
    "testing.sim.report": "tell:format_report",
    "testing.sim.scenario": "Story:Simulation",
    "testing.sim.steady": "starts:ideal_starts",
    "testing.sim.world": "Life:Lifecycle",
    "values.blobs": "Lacking:MissingInputs",
    "values.exchange": "Surroundings:ExchangeHost",
    "values.large_rows": "keep_rows:save_rows",
    "values.large_values": "Then:Callback why_too_large:size_error",
    "values.shelf": "affordable_bytes:default_limit_bytes",
    "values.stored_values": "FarStore:StoreProxy",
    "values.transfer": "Damaged:CorruptData Way:Connection",
    "views.follower": "News:RunUpdate",
    "views.graph": "critical:critical_tasks drawn:draw_dag folded:draw_folded",
    "views.nodes": "Trouble:Problem find_troubles:find_problems node_troubles:node_problems",
    "views.output": "Printed:LineAssembler Texts:ChunkDecoder",
    "volumes.file_cache": "keep:add note:record_checksum take:fetch",
    "volumes.filesystems": "give_up:close_filesystem",
    "volumes.keys": "checked_key:validate_key",
    "volumes.output_files": (
        "HAD:LEGACY_INPUTS_KEY MADE:OUTPUTS_KEY made_by:outputs_of made_files:find_outputs note_made:record_outputs "
        "own_files:outputs_by_name"
    ),
    "volumes.storage": "NoRoom:DiskFull digest_of:size_and_checksum",
    "web.artifacts": "made:list_artifacts",
    "web.changes": "Changes:ChangeSubscription News:ChangeFeed",
    "web.parts": "MOST_BYTES:MAX_BYTES",
    "web.queries": "Asked:QueryRequest Look:Query Site:QueryContext",
    "web.views": "Seen:CachedRun Views:ViewCache",
}
"""By current module: what version 0.1.0 had there under another name, `before:today`. If it has left the module,
today's name begins with its module."""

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


class _Renaming(SourceFileLoader):
    """Loads a module, and adds the earlier names of its definitions."""

    def __init__(self, loader: SourceFileLoader) -> None:
        super().__init__(loader.name, loader.path)
        self._loader = loader

    def exec_module(self, module: ModuleType) -> None:
        self._loader.exec_module(module)
        elsewhere = {}
        for entry in _DEFINITIONS[self.name.removeprefix("meshflow.")].split():
            before, _, today = entry.partition(":")
            if "." in today:
                elsewhere[before] = f"meshflow.{today}".rsplit(".", 1)
            else:
                setattr(module, before, getattr(module, today))

        def get(name: str) -> object:
            if name not in elsewhere:
                raise AttributeError(f"module {self.name!r} has no attribute {name!r}")
            home, today = elsewhere[name]
            return getattr(import_module(home), today)

        if elsewhere:  # It makes each access to the module a little slower.
            vars(module)["__getattr__"] = get


class EarlierNames:
    """Finds modules by their earlier names."""

    def find_spec(
        self, fullname: str, path: Sequence[str] | None = None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        """The specification for a module with an earlier name, or with such definitions; None for all others."""
        if not fullname.startswith("meshflow."):
            return None
        if fullname.removeprefix("meshflow.") in _DEFINITIONS:
            pinned = (each for each in sys.meta_path if type(each).__name__ == "PinnedFinder")
            spec = next(pinned, PathFinder).find_spec(fullname, path) or PathFinder.find_spec(fullname, path)
            if spec is not None and isinstance(spec.loader, SourceFileLoader):
                spec.loader = _Renaming(spec.loader)
            return spec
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


class FormerName:
    """An attribute that was renamed. Unlike with a property, an instance may have its own one of this name."""

    def __init__(self, former: str, current: str) -> None:
        self._former, self._current = former, current
        self.__doc__ = f"The former name of `{current}`."

    def __get__(self, instance: object, owner: type) -> object:
        if instance is None:
            return self
        warnings.warn(f"{owner.__name__}.{self._former} is deprecated; use {self._current}", DeprecationWarning, 2)
        return attrgetter(self._current)(instance)


def former_names(**names: str) -> Callable[[T], T]:
    """Keep the names that attributes of a class had in version 0.1.0: `former="current"`. The current name may be a
    dotted path. Type checkers see only the current names."""

    def add(cls: Any) -> Any:
        for former, current in names.items():
            setattr(cls, former, FormerName(former, current))
        return cls

    return add


def names_of(module: str, *names: str) -> Callable[[str], object]:
    """The `__getattr__` for a package that has replaced this module and still provides its names."""

    def get(name: str) -> object:
        if name not in names:
            raise AttributeError(f"{module.rpartition('.')[0]} has no {name!r}")
        return getattr(import_module(module), name)

    return get
