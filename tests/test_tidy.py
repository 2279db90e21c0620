"""The house rules that a walk over the syntax tree can check: layers, purity of the core, pickles, size, docstrings.

Each test lists every offence as `file:line: what is wrong`, so that one run shows all there is to mend.
"""

import ast
import builtins
import sys
from collections.abc import Iterator

import networkx

from tests.source_tree import Module, check, functions, imports, is_within, module_of, modules, refuse

BASE = ("errors", "ids", "labels", "moved", "passwords", "rare_collection", "system", "version")
WRITTEN = ("config.document", "config.durations", "config.spelling", "config.texts", "config.yes_no")
"""How people write things."""
OBSERVER = ("dependencies", "protocol.dependencies")
SHARED_MEMORY = ("values.parcel", "processes.call_progress")
MAY_IMPORT: dict[str, tuple[str, ...]] = {
    "errors": (),
    "ids": (),
    "moved": (),
    "labels": ("passwords",),
    "passwords": (),
    "rare_collection": (),
    "system": (),
    "version": (),
    "jsonable": ("errors",),
    "strict_json": ("jsonable", "protocol.structs"),
    "protocol": BASE,
    "event_log": (*BASE, "protocol"),
    "config": (*BASE, "protocol", "keyspace.policies"),
    "core": (*BASE, "protocol"),
    "models": (*BASE, *WRITTEN, *SHARED_MEMORY, "protocol"),
    "dependencies": (*BASE, "protocol", "models"),
    "volumes": (*BASE, *WRITTEN, *OBSERVER, "models"),
    "tasks": (*BASE, *WRITTEN, *SHARED_MEMORY, "models", "volumes"),
    "executors": (*BASE, *WRITTEN, "models", "tasks", "volumes"),
    "containers": (*BASE, "models", "tasks", "volumes"),
    "notebooks": (*BASE, *WRITTEN, *OBSERVER, "models", "tasks", "containers"),
    "store": (*BASE, "config.texts", "event_log", "protocol"),
    "network": (*BASE, *WRITTEN, "protocol", "store"),
    "values": (*BASE, "event_log", "protocol", "core", "store", "network", "processes.job_queue"),
    "processes": (
        *(*BASE, "event_log", "protocol", "core", "store", "network", "values", "models", "tasks"),
        *("dependencies", "volumes.recorded_files"),
    ),
    "node": (
        *(*BASE, "config.cron", "event_log", "strict_json"),
        *("protocol", "core", "store", "network", "values", "processes"),
    ),
    "keyspace": (*BASE, "config.settings", "logger", "event_log", "protocol", "core", "store", "network", "node"),
    "testing.sim": (*BASE, "protocol", "core", "models", "tasks", "store.base", "store.memory"),
    # The last is the package itself, of which they take `task` and `workflow`.
    "examples": ("models", "tasks", "flowserv", "volumes", ""),
}
"""What each part may import beside itself. A part that is not named here (client, cli, ...) is on top: it may import
anything, and nothing that is named here may import it."""

TELLS_OF_RUNS = "services/run_events.py"
"""Follows runs as a client does, and publishes what happens."""

KINDS_OF_TASK = "tasks/__init__.py"
"""Names all of them, also those of parts above, which are imported when they are asked for."""

PROGRAMS = "examples/programs/"
"""These examples use the package as its users do, and may import anything."""

CORE_MODULES = (
    "bisect",
    "collections",
    "dataclasses",
    "datetime",
    "enum",
    "hashlib",
    "graphlib",
    "heapq",
    "math",
    "random",
    "shlex",
    "typing",
)
CORE_BANNED = ("hash", "id", "input", "open", "print")
"""The first two differ from one process to the next, the rest are I/O."""
CLOCKS = ("now", "today", "utcnow")
"""What tells the time in `datetime`, which the core may import as the type of a native value."""

THIRD_PARTY: dict[str, tuple[str, ...]] = {
    "msgpack": ("processes/ipc/frames.py", "pickling/buffers.py", "keyspace/dumps.py", "keyspace/lua.py"),
    "msgspec": ("protocol/structs.py", "models/conversion.py"),
    "cloudpickle": ("pickling/pickler.py",),
    "cryptography": ("values/transfer.py",),
    "networkx": ("models/dag.py",),
    "pymongo": ("store/mongo.py", "store/mongo_url.py"),
    "gridfs": ("store/mongo.py",),
    "bson": ("store/mongo.py",),
    "zmq": ("network/",),
    "hiredis": ("keyspace/redis_port.py",),
    "lupa": ("keyspace/lua.py",),
    "sortedcontainers": ("keyspace/",),
    "redis": ("models/signal.py",),
    "uvloop": ("services/keeper_process.py",),
    "cronsim": ("config/cron.py",),
    "yaml": ("config/config.py", "config/document.py", "volumes/file_types.py"),
    "fsspec": ("volumes/filesystems.py",),
    "paramiko": ("volumes/known_hosts.py",),
    "click": ("cli/",),
    "numpy": ("flows/plain_values.py", "volumes/file_types.py"),
    "joblib": ("joblib_backend.py",),
    "threadpoolctl": ("joblib_backend.py",),
    "dask": ("dask_get.py",),
    "pytest": ("pytest_plugin.py",),
    "nbclient": ("notebooks/kernel_session.py",),
    "nbformat": ("notebooks/kernel_session.py",),
    "starlette": ("web/",),
    "textual": ("cli/top_screen",),
    "rich": ("cli/",),
    "prometheus_client": ("web/metrics.py",),
    "opentelemetry": ("session/calls/tracing.py", "session/runs/tracing.py", "processes/runner/tracing.py"),
    "IPython": ("session/runs/notebook.py",),
    "uvicorn": ("cli/commands/web.py",),
}
"""Where each may be imported; a path that ends in a slash stands for all files below it."""

ONLY_PICKLES = ("pickle.PickleBuffer", "pickle.Pickler")
"""What of `pickle` opens none."""
UNPICKLERS = ("pickle", "cloudpickle", "dill", "marshal", "shelve")
CANNOT_UNPICKLE = ("core", "protocol", "network", "store", "values", "processes", "node", "keyspace")
"""The parts that a node process runs; only the child that runs a task may unpickle."""
CHILD_SIDE = tuple(
    f"meshflow.processes.{name}"
    for name in (
        *("call_outcome", "callees", "child", "import_log", "inputs"),
        *("cache_client", "lease", "node_line", "template", "traces"),
    )
)
"""What only that child runs, and the process it is forked from."""
PAYLOAD = "meshflow.pickling.pickler"

DRAWERS = ("base_utils", "common", "constants", "helpers", "misc", "utils")
LIGHTFLOW_DRAWERS = ("models/utils.py",)
"""Keep the places from which programs written for Lightflow import."""
LIGHTFLOW_NAMES = "models/exceptions.py"
"""Keeps names that workflows written for Lightflow import, whether they are raised or not."""
MAX_FUNCTION_LINES = 70


# --- layers ---


def test_every_part_imports_only_what_lies_below_it() -> None:
    def rule(module: Module) -> Iterator[str]:
        part = next((part for part in MAY_IMPORT if is_within(module.name, f"meshflow.{part}")), None)
        if part is None or module.inside.startswith(PROGRAMS) or module.inside == TELLS_OF_RUNS:
            return
        for node, target, is_lazy, _ in imports(module):
            found = module_of(target)
            if found is None or (module.inside == KINDS_OF_TASK and is_lazy):
                continue
            inside = found.partition(".")[2]  # empty for `meshflow` itself, whose names come from all layers
            if not any(is_within(inside, each) for each in (part, *MAY_IMPORT[part])):
                yield f"{module.at(node)}: {part} may not import {found}"

    check(rule)


def test_no_module_leads_back_to_itself() -> None:
    """Neither by what it imports at once nor by what it imports later."""
    arrows = networkx.DiGraph(
        (name, found)
        for name, module in modules().items()
        for _, target, _, is_for_types in imports(module)
        if (found := module_of(target)) not in (None, name) and not is_for_types
    )
    circles = [each for each in networkx.strongly_connected_components(arrows) if len(each) > 1]
    refuse(" -> ".join(start for start, _ in networkx.find_cycle(arrows.subgraph(circle))) for circle in circles)


def test_each_third_party_library_is_imported_in_its_one_place() -> None:
    def rule(module: Module) -> Iterator[str]:
        for node, target, *_ in imports(module):
            library = target.partition(".")[0]
            if library == "meshflow" or library in sys.stdlib_module_names or module.part == "examples":
                continue
            places = THIRD_PARTY.get(library, ())
            if not any(module.inside.startswith(place) for place in places):
                yield f"{module.at(node)}: {library} may be imported in {' '.join(places) or 'no file'} only"

    check(rule)


# --- the core is pure ---


def test_the_core_imports_nothing_that_could_do_io_or_tell_the_time() -> None:
    def rule(module: Module) -> Iterator[str]:
        for node, target, *_ in imports(module):
            top = target.partition(".")[0]
            if top != "meshflow" and top not in CORE_MODULES:
                yield f"{module.at(node)}: core may not import {top}, only {' '.join(CORE_MODULES)}"
            elif top == "random" and target not in ("random", "random.Random"):
                yield f"{module.at(node)}: core is given a random.Random and draws from nothing else"

    check(rule, part="core")


def test_the_core_has_no_clock_and_no_random_source_and_prints_nothing() -> None:
    def rule(module: Module) -> Iterator[str]:
        annotations = {
            id(part)
            for node in module.nodes
            for annotation in (getattr(node, "annotation", None), getattr(node, "returns", None))
            if isinstance(annotation, ast.AST)
            for part in ast.walk(annotation)
        }
        for node in module.nodes:
            match node:
                case ast.Attribute(value=ast.Name(id="random")) if id(node) not in annotations:
                    yield f"{module.at(node)}: random.{node.attr} outside of an annotation"
                case ast.Call(func=ast.Name(id=name)) if name in CORE_BANNED:
                    yield f"{module.at(node)}: {name}() in core"
                case ast.Call(func=ast.Attribute(attr=name)) if name in CLOCKS:
                    yield f"{module.at(node)}: {name}() in core, which is given the time"

    check(rule, part="core")


def test_the_core_keeps_no_sets() -> None:
    """Their order differs between processes; dict keys keep the order of insertion."""

    def is_set(node: ast.expr | None) -> bool:
        match node:
            case ast.Set() | ast.SetComp():
                return True
            case ast.Call(func=ast.Name(id="set" | "frozenset")):
                return True
        return False

    def rule(module: Module) -> Iterator[str]:
        for node in module.nodes:
            match node:
                case ast.AnnAssign(annotation=annotation):
                    names = {part.id for part in ast.walk(annotation) if isinstance(part, ast.Name)}
                    if names & {"set", "frozenset", "Set", "MutableSet"}:
                        yield f"{module.at(node)}: a field annotated as a set"
                case ast.Assign(targets=[ast.Attribute(value=ast.Name(id="self"))], value=value) if is_set(value):
                    yield f"{module.at(node)}: a set kept in self"

    check(rule, part="core")


# --- pickles ---


def test_only_the_payload_module_can_unpickle() -> None:
    def rule(module: Module) -> Iterator[str]:
        for node, target, *_ in imports(module):
            if target.partition(".")[0] in UNPICKLERS and module.name != PAYLOAD and target not in ONLY_PICKLES:
                yield f"{module.at(node)}: {target.partition('.')[0]} may be imported in pickling/pickler.py only"
        for each in module.nodes:
            if isinstance(each, ast.Attribute) and each.attr in ("recv_pyobj", "send_pyobj"):
                yield f"{module.at(each)}: {each.attr} unpickles what a peer sent"

    check(rule)


def test_nothing_that_a_node_runs_leads_to_the_payload_module() -> None:
    """Neither by itself nor through what it imports; a package's `__init__` counts with what it imports at once."""
    came_from: dict[str, str] = {}
    waiting = [name for name, module in modules().items() if module.part in CANNOT_UNPICKLE and name not in CHILD_SIDE]
    for name in ("keeper_process", "run_events"):  # The process of a keeper is a client of the mesh, too.
        waiting.remove(f"meshflow.keyspace.{name}")
    for name in waiting:  # grows while it is read
        parents = [name.rsplit(".", count)[0] for count in range(1, name.count(".") + 1)]
        module = modules()[name]
        at_once = module.path.name == "__init__.py"
        targets = [target for _, target, is_lazy, _ in imports(module) if not (is_lazy and at_once)]
        for found in [*parents, *map(module_of, targets)]:
            if found is not None and found not in waiting:
                came_from[found] = name
                waiting.append(found)
    trail = [PAYLOAD]
    while trail[-1] in came_from:
        trail.append(came_from[trail[-1]])
    refuse(["a node would import " + " <- ".join(trail)] if PAYLOAD in waiting else [])


# --- style ---


OF_SOME_BUILDS = (
    *("os.memfd_create", "os.MFD_", "os.pidfd_open", "os.P_PIDFD", "os.copy_file_range", "os.RWF_", "mmap.MADV_FREE"),
    *("fcntl.F_SEAL_", "fcntl.F_ADD_SEALS", "fcntl.F_GET_SEALS", "signal.pidfd_send_signal", "select.EPOLLEXCLUSIVE"),
)
"""Python has these names only if it was built with recent headers, which that of conda-forge was not."""


def test_names_that_some_builds_of_python_lack_are_used_in_one_place() -> None:
    def rule(module: Module) -> Iterator[str]:
        for node in module.nodes if module.inside != "system/linux.py" else ():
            is_named = isinstance(node, ast.Attribute) and isinstance(node.value, ast.Name)
            if is_named and (name := f"{node.value.id}.{node.attr}").startswith(OF_SOME_BUILDS):
                yield f"{module.at(node)}: take {name} from meshflow/system/linux.py"

    check(rule)


def test_no_bare_except() -> None:
    def rule(module: Module) -> Iterator[str]:
        for node in module.nodes:
            if isinstance(node, ast.ExceptHandler) and node.type is None:
                yield f"{module.at(node)}: name what is caught"

    check(rule)


def test_every_public_name_has_a_docstring() -> None:
    def inside(module: Module, parent: ast.Module | ast.ClassDef, prefix: str) -> Iterator[str]:
        for node in parent.body:
            if not isinstance(node, ast.ClassDef | ast.FunctionDef | ast.AsyncFunctionDef) or node.name.startswith("_"):
                continue
            decorators = {
                part.id for each in node.decorator_list for part in ast.walk(each) if isinstance(part, ast.Name)
            }
            attributes = {
                part.attr for each in node.decorator_list for part in ast.walk(each) if isinstance(part, ast.Attribute)
            }
            is_exempt = bool(decorators & {"overload", "override", "command"}) or "setter" in attributes
            if not is_exempt and ast.get_docstring(node) is None:
                yield f"{module.at(node)}: {prefix}{node.name} has no docstring"
            if isinstance(node, ast.ClassDef):
                yield from inside(module, node, f"{node.name}.")

    def rule(module: Module) -> Iterator[str]:
        if module.tree.body and ast.get_docstring(module.tree) is None:
            yield f"{module.at(module.tree)}: the module has no docstring"
        if module.part != "examples":
            yield from inside(module, module.tree, "")

    check(rule)


def test_every_error_class_is_raised() -> None:
    """Or is a branch of the error tree, that others extend."""
    classes = {
        node.name: (module, node)
        for module in modules().values()
        if module.inside != LIGHTFLOW_NAMES
        for node in module.nodes
        if isinstance(node, ast.ClassDef)
    }

    def ancestors(name: str) -> list[str]:
        found = [name]
        for each in found:  # grows while it is read; a class may have the name of the one it extends
            bases = classes[each][1].bases if each in classes else []
            found += [base for base in map(last_name, bases) if base not in found]
        return found[1:]

    errors = [name for name in classes if any(map(is_exception, ancestors(name)))]
    used = {base: None for name in errors for base in ancestors(name)}
    for module in modules().values():
        for node in module.nodes:
            made = node.exc if isinstance(node, ast.Raise) else node.func if isinstance(node, ast.Call) else None
            if isinstance(made, ast.Name | ast.Attribute):
                used[last_name(made)] = None
    refuse(f"{classes[name][0].at(classes[name][1])}: nobody raises {name}" for name in errors if name not in used)


def last_name(node: ast.expr) -> str:
    """The name in the end of `errors.PeerError` or `PeerError`."""
    match node:
        case ast.Name(id=name) | ast.Attribute(attr=name) | ast.Subscript(value=ast.Name(id=name)):
            return name
    return ""


def is_exception(name: str) -> bool:
    """Whether `name` is one of Python's own exceptions."""
    found = getattr(builtins, name, None)
    return isinstance(found, type) and issubclass(found, BaseException)


def test_no_file_is_a_drawer_for_odds_and_ends() -> None:
    refuse(
        f"{module.inside}: name it after its one idea"
        for module in modules().values()
        if module.path.stem in DRAWERS and module.inside not in LIGHTFLOW_DRAWERS
    )


def test_no_function_is_too_long() -> None:
    def rule(module: Module) -> Iterator[str]:
        for node in functions(module):
            count = (node.end_lineno or node.lineno) - node.lineno + 1
            if count > MAX_FUNCTION_LINES:
                yield f"{module.at(node)}: {node.name} has {count} lines, more than {MAX_FUNCTION_LINES}"

    check(rule)
