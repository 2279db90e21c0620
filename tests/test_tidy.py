"""The house rules that a walk over the syntax tree can check: layers, purity of the core, pickles, size, docstrings.

Each test lists every offence as `file:line: what is wrong`, so that one run shows all there is to mend.
"""

import ast
import builtins
import re
import sys
from collections.abc import Iterator
from pathlib import Path

import networkx

from tests.source_tree import Module, check, functions, imports, module_of, modules, refuse

LAYERS = (
    *("errors", "hashes", "ids", "version", "moved", "rare_collection", "passwords", "prefixes", "labels", "protocol/"),
    *("jsonable", "strict_json", "event_log", "logger", "system/extras", "config/", "core/"),
    *("system/", "store/", "network/", "replication/", "values/"),
    *(
        "interpreter/",
        "environments/",
        "pickling/",
        "sources/",
        "fingerprints/",
        "models/",
        "packing/",
        "dependencies/",
    ),
    *(
        "volumes/",
        "tasks/",
        "containers/",
        "notebooks/",
        "tasks/__init__",
        "volumes/__init__",
        "executors/",
        "flowserv/",
        "attempts/",
    ),
    *("processes/", "processes/ipc/", "processes/supervisor/", "processes/runner/", "node/", "queue/"),
    *("views/", "session/", "session/connection/", "session/history/", "session/calls/", "session/runs/"),
    *("flows/", "client/"),
    *("workers", "workflows", "executor", "joblib_backend", "dask_get", "pytest_plugin"),
    *("machines/", "keyspace/", "services/", "web/", "testing/", "cli/", "__main__", "__init__", "examples/"),
)
"""All files and folders of the package. Each may import those before it, also for types, and none after it."""

SIMULATED = (
    "errors",
    "ids",
    "hashes",
    "version",
    "protocol/",
    "core/",
    "store/base.py",
    "store/memory.py",
    "testing/sim/",
)
"""All that the simulator may import."""

CORE_MODULES = (
    "bisect",
    "collections",
    "dataclasses",
    "datetime",
    "difflib",
    "enum",
    "hashlib",
    "functools",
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
    "msgpack": (
        "processes/ipc/frames.py",
        "pickling/buffers.py",
        "packing/references.py",
        "keyspace/dumps.py",
        "keyspace/lua.py",
    ),
    "msgspec": ("protocol/structs.py", "models/conversion.py"),
    "cloudpickle": ("pickling/pickler.py",),
    "cryptography": ("values/transfer.py", "values/channel.py", "replication/certificates.py"),
    "networkx": ("models/dag.py",),
    "pymongo": (
        *(
            f"store/mongo{part}.py"
            for part in ("", "_collections", "_connection", "_errors", "_failover", "_marker", "_pipeline", "_url")
        ),
        "replication/admin.py",
    ),
    "gridfs": ("store/mongo_collections.py",),
    "bson": tuple(
        f"store/mongo{part}.py" for part in ("", "_collections", "_encoding", "_errors", "_failover", "_pipeline")
    ),
    "zmq": ("network/",),
    "hiredis": ("keyspace/redis_port.py",),
    "lupa": ("keyspace/lua.py",),
    "sortedcontainers": ("keyspace/",),
    "redis": ("models/signal.py",),
    "uvloop": ("services/keeper_process.py",),
    "uv": ("environments/installer.py",),
    "packaging": ("environments/pylock.py",),
    "cronsim": ("config/cron.py",),
    "yaml": ("config/config.py", "config/document.py", "volumes/file_types.py"),
    "fsspec": ("volumes/filesystems.py",),
    "h5py": ("volumes/hdf5_links.py",),
    "openpyxl": ("config/workbooks.py", "session/runs/spreadsheets.py"),
    "paramiko": ("volumes/known_hosts.py",),
    "click": ("cli/",),
    "numpy": ("flows/plain_values.py", "volumes/file_types.py", "volumes/plain_results.py"),
    "joblib": ("joblib_backend.py",),
    "threadpoolctl": ("joblib_backend.py", "processes/runner/grant.py"),
    "dask": ("dask_get.py", "client/dask_graph.py"),
    "pytest": ("pytest_plugin.py",),
    "jupyter_core": ("notebooks/kernel_python.py",),
    "nbclient": ("notebooks/kernel_session.py",),
    "nbformat": ("notebooks/kernel_session.py",),
    "starlette": ("web/",),
    "textual": ("cli/top_screen.py",),
    "rich": ("cli/",),
    "prometheus_client": ("web/metrics.py",),
    "opentelemetry": ("session/calls/calls.py", "session/runs/tracing.py", "processes/runner/tracing.py"),
    "IPython": ("views/notebook.py",),
    "uvicorn": ("cli/commands/web.py",),
}
"""Where each may be imported; a path that ends in a slash stands for all files below it."""

ONLY_PICKLES = ("pickle.PickleBuffer", "pickle.Pickler")
"""What of `pickle` opens none."""
UNPICKLERS = ("pickle", "cloudpickle", "dill", "marshal", "shelve")
CANNOT_UNPICKLE = ("core", "protocol", "system", "network", "store", "values", "processes", "node", "keyspace")
"""The parts that a node process runs; only the child that runs a task may unpickle."""
RUNNER = "processes/runner/"
"""What only that child runs, and the process it is forked from."""
PICKLER = "meshflow.pickling.pickler"

DRAWERS = ("base_utils", "common", "constants", "helpers", "misc", "utils")
LIGHTFLOW_DRAWERS = ("models/utils.py",)
"""Keep the places from which programs written for Lightflow import."""
LIGHTFLOW_NAMES = "models/exceptions.py"
"""Keeps names that workflows written for Lightflow import, whether they are raised or not."""
MAX_FUNCTION_LINES = 70


# --- layers ---


def layer_of(module: Module) -> int:
    """The place in `LAYERS` of its file, or else of the innermost of its folders."""
    path = Path(module.inside)
    names = [str(path.with_suffix("")), *(f"{folder}/" for folder in path.parents)]
    places = [LAYERS.index(name) for name in names if name in LAYERS]
    assert places, f"{module.inside} is in no layer"
    return places[0]


def own_imports(module: Module) -> Iterator[tuple[ast.stmt, Module]]:
    """The modules of the package that a module imports."""
    return ((node, modules()[found]) for node, target, *_ in imports(module) if (found := module_of(target)))


def test_every_module_imports_only_own_or_lower_layers() -> None:
    def rule(module: Module) -> Iterator[str]:
        layer = layer_of(module)
        for node, imported in own_imports(module):
            if layer_of(imported) > layer:
                yield f"{module.at(node)}: {LAYERS[layer]} may not import {imported.inside}"

    check(rule)


def test_the_simulator_imports_only_the_core_and_the_store_in_memory() -> None:
    def rule(module: Module) -> Iterator[str]:
        for node, imported in own_imports(module) if module.inside.startswith("testing/sim/") else ():
            if not imported.inside.startswith(SIMULATED):
                yield f"{module.at(node)}: the simulator may not import {imported.inside}"

    check(rule)


def test_core_imports_only_protocol_and_lower_layers() -> None:
    def rule(module: Module) -> Iterator[str]:
        for node, imported in own_imports(module):
            if imported.part != "core" and layer_of(imported) > LAYERS.index("protocol/"):
                yield f"{module.at(node)}: core may not import {imported.inside}"

    check(rule, part="core")


def test_dynamic_imports_match_allowlist() -> None:
    """The rules above cannot see them. Lightflow has `DataStore` and its document in one module, and the ids of classes
    are digests of their pickles."""
    found = {
        (module.inside, node.args[0].value)
        for module in modules().values()
        for node in module.nodes
        if isinstance(node, ast.Call) and last_name(node.func) == "import_module"
        if isinstance(node.args[0], ast.Constant) and node.args[0].value.startswith("meshflow")
    }
    assert found == {
        ("models/datastore.py", "meshflow.store.datastore"),
        ("store/datastore.py", "meshflow.models.datastore"),
        ("pickling/pickler.py", "meshflow.fingerprints.class_ids"),
    }


def import_cycles(*, with_types: bool, through: tuple[str, ...] = ("",)) -> Iterator[str]:
    """One cycle for each group of modules that import each other, if it has a file that begins like these."""
    arrows = networkx.DiGraph(
        (name, found)
        for name, module in modules().items()
        for _, target, _, is_for_types in imports(module)
        if (found := module_of(target)) not in (None, name) and (with_types or not is_for_types)
    )
    for circle in networkx.strongly_connected_components(arrows):
        if len(circle) > 1 and any(modules()[name].inside.startswith(through) for name in circle):
            yield " -> ".join(start for start, _ in networkx.find_cycle(arrows.subgraph(circle)))


def test_no_import_cycles() -> None:
    """Neither by what it imports at once nor by what it imports later."""
    refuse(import_cycles(with_types=False))


def test_the_path_of_a_job_has_no_cycles_of_types_either() -> None:
    refuse(
        import_cycles(with_types=True, through=("protocol/", "core/", "attempts/", "processes/", "client/debugging/"))
    )


def test_third_party_libraries_are_imported_only_in_allowed_modules() -> None:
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


def test_core_imports_no_io_or_clock_modules() -> None:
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


def test_only_the_pickler_can_unpickle() -> None:
    def rule(module: Module) -> Iterator[str]:
        for node, target, *_ in imports(module):
            if target.partition(".")[0] in UNPICKLERS and module.name != PICKLER and target not in ONLY_PICKLES:
                yield f"{module.at(node)}: {target.partition('.')[0]} may be imported in pickling/pickler.py only"
        for each in module.nodes:
            if isinstance(each, ast.Attribute) and each.attr in ("recv_pyobj", "send_pyobj"):
                yield f"{module.at(each)}: {each.attr} unpickles what a peer sent"

    check(rule)


def test_node_modules_never_import_pickler_transitively() -> None:
    """Neither by itself nor through what it imports; a package's `__init__` counts with what it imports at once."""
    came_from: dict[str, str] = {}
    waiting = [
        name
        for name, module in modules().items()
        if module.part in CANNOT_UNPICKLE and not module.inside.startswith(RUNNER)
    ]
    for name in waiting:  # grows while it is read
        parents = [name.rsplit(".", count)[0] for count in range(1, name.count(".") + 1)]
        module = modules()[name]
        at_once = module.path.name == "__init__.py"
        targets = [target for _, target, is_lazy, _ in imports(module) if not (is_lazy and at_once)]
        for found in [*parents, *map(module_of, targets)]:
            if found is not None and found not in waiting:
                came_from[found] = name
                waiting.append(found)
    trail = [PICKLER]
    while trail[-1] in came_from:
        trail.append(came_from[trail[-1]])
    refuse(["a node would import " + " <- ".join(trail)] if PICKLER in waiting else [])


# --- outcomes and the log ---

TEXTS = ("reason", "stop_reason", "summary", "details", "error_line")
PARSING_METHODS = (
    "startswith",
    "endswith",
    "partition",
    "rpartition",
    "split",
    "rsplit",
    "splitlines",
    "find",
    "index",
    "removeprefix",
    "removesuffix",
)
REGEX_FUNCTIONS = ("match", "fullmatch", "search", "sub", "findall", "finditer")
MAY_PARSE = {
    "protocol/outcome_adapter.py": "the adapter for older logs and nodes",
    "protocol/outcomes.py": "keeps the summary on one line",
    "testing/chaos/checker.py": "checks what users are told",
    "core/pools.py": "the reasons are those of a batch system",
    "views/pools.py": "the reasons are those of a batch system",
    "views/replicas.py": "lays out why a host has no replica",
    "machines/doctor/checkup.py": "lays out why a host has no replica",
    "packing/bundles.py": "adds advice to an error of pickling",
}


def parsed_expressions(node: ast.AST) -> list[ast.expr]:
    """The expressions that a node searches or takes apart."""
    match node:
        case ast.Call(func=ast.Attribute(value=text, attr=method)) if method in PARSING_METHODS:
            return [text]
        case ast.Call(func=ast.Attribute(attr=method), args=arguments) if method in REGEX_FUNCTIONS:
            return arguments
        case ast.Compare(left=ast.Constant() | ast.JoinedStr(), ops=[ast.In() | ast.NotIn()], comparators=texts):
            return texts
        case ast.Compare(left=ast.Name(id=name), ops=[ast.In() | ast.NotIn()], comparators=texts) if name.isupper():
            return texts
    return []


def is_outcome_text(node: ast.AST) -> bool:
    match node:
        case ast.Attribute(value=owner, attr="text"):
            return last_name(owner) == "outcome"
        case ast.Name(id=name) | ast.Attribute(attr=name) | ast.Subscript(slice=ast.Constant(value=name)):
            return name in TEXTS
    return False


def test_only_the_adapter_parses_the_text_of_an_outcome() -> None:
    def rule(module: Module) -> Iterator[str]:
        for node in () if module.inside in MAY_PARSE else module.nodes:
            if any(is_outcome_text(part) for text in parsed_expressions(node) for part in ast.walk(text)):
                yield f"{module.at(node)}: use the fields of the Outcome instead of parsing its text"

    check(rule)


TASK_ENTRIES = ("TasksQueued", "TaskStarted", "TaskEnded", "PackStarted", "PackEnded", "ValuesLost")
MAY_MATCH_ENTRIES = {
    "core/run/task_table.py": "the reader for everybody else",
    "core/run/dagrun.py": "the scheduler's fold",
    "core/run/workflowrun.py": "the scheduler's fold",
    "core/run/packs.py": "defines what a pack stands for",
    "core/owner/": "writes the log",
    "protocol/outcome_adapter.py": "reads the outcome of an entry",
    "processes/supervisor/supervisor.py": "matches the frame of the same name",
    "store/": "measures and strips values",
    "testing/": "independent checkers",
}


def test_only_the_table_and_the_scheduler_interpret_the_entries_of_tasks() -> None:
    def rule(module: Module) -> Iterator[str]:
        for node in () if module.inside.startswith(tuple(MAY_MATCH_ENTRIES)) else module.nodes:
            match node:
                case ast.MatchClass(cls=classes) | ast.Call(func=ast.Name(id="isinstance"), args=[_, classes]):
                    if any(last_name(part) in TASK_ENTRIES for part in ast.walk(classes)):
                        yield f"{module.at(node)}: read the log through core/run/task_table.py"

    check(rule)


# --- from a job to its result ---

JOB_BUILDERS = ("protocol/jobs.py", "core/run/job_builder.py", "processes/runner/fork_server.py")
"""The first divides packs and chains, and the last makes the job of the warm-up."""
ONLY_CALLED_IN = {
    **dict.fromkeys(("TaskJob", "InstanceJob", "PackJob", "ChainJob"), JOB_BUILDERS),
    **dict.fromkeys(("input_of", "bind_row", "split_of"), ("attempts/pipeline.py", "attempts/inputs.py")),
    **dict.fromkeys(("read_directives", "write_directives"), ("protocol/graph.py", "protocol/job_encoding.py")),
    "TaskAttempt": ("attempts/pipeline.py",),
    "Hit": ("attempts/reuse.py",),
    "first_change": ("attempts/reuse.py", "dependencies/", "processes/runner/changed_files.py"),
}
ONLY_READ_IN = {
    "_run_with_callbacks": ("models/task.py", "attempts/pipeline.py"),
    "forced": ("protocol/graph.py", "protocol/job_encoding.py"),
}


def test_jobs_attempts_and_verdicts_are_each_made_in_one_place() -> None:
    def rule(module: Module) -> Iterator[str]:
        for node in module.nodes:
            if isinstance(node, ast.Call):
                name = last_name(node.func)
                places = ONLY_CALLED_IN.get(name)
            else:
                name = last_name(node) if isinstance(node, ast.Attribute) else ""
                places = ONLY_READ_IN.get(name)
            if places and not module.inside.startswith(places):
                yield f"{module.at(node)}: only {' and '.join(places)} may use {name}"

    check(rule)


DIRECTIVE = re.compile(
    "/(other versions|trace|probe|remake|last|may lend|unbuilt|(only|first attempt|wait|sole input) .*)"
)
BOOKING = ("core/", "processes/", "attempts/", "protocol/needs.py", "protocol/resources.py", "models/job_needs.py")


def test_only_the_adapter_knows_the_text_of_directives_and_needs() -> None:
    def rule(module: Module) -> Iterator[str]:
        for node in () if module.inside == "protocol/job_adapter.py" else module.nodes:
            if isinstance(node, ast.Constant) and isinstance(node.value, str) and DIRECTIVE.fullmatch(node.value):
                yield f"{module.at(node)}: use a field of Directives"
            if isinstance(node, ast.Constant) and node.value in ("^", "#", "~") and module.inside.startswith(BOOKING):
                yield f"{module.at(node)}: use a field of Needs"
            is_parser = isinstance(node, ast.Call) and last_name(node.func) == "amounts_of"
            if is_parser and last_name(node.args[0]).endswith(("needs", "granted", "lent")):
                yield f"{module.at(node)}: use read_needs"

    check(rule)


def private_names_of_tasks() -> set[str]:
    classes = [node for module in modules().values() for node in module.nodes if isinstance(node, ast.ClassDef)]
    tasks = [each for each in classes if each.name == "BaseTask"]
    for base in tasks:  # grows while it is read
        tasks += [each for each in classes if base.name in map(last_name, each.bases) and each not in tasks]
    names = set()
    for node in (node for task in tasks for node in ast.walk(task)):
        match node:
            case ast.FunctionDef(name=name) | ast.Name(id=name, ctx=ast.Store()):
                names.add(name)
            case ast.Attribute(value=ast.Name(id="self"), attr=name):
                names.add(name)
    return {name for name in names if re.match("_[a-z]", name)}


NOT_TASKS = {
    ("processes/runner/task_caller.py", "_path"): "a handle",
    ("processes/runner/task_caller.py", "_key"): "a handle",
    ("processes/runner/call_requests.py", "_key"): "a handle",
    ("client/load_task.py", "_store"): "the data store",
    ("client/client.py", "_calls"): "a client",
    ("client/local_mesh.py", "_calls"): "a client",
}


def test_processes_and_clients_read_no_private_attribute_of_a_task() -> None:
    private = private_names_of_tasks()
    assert {"_retry_on", "_function", "_staged"} <= private

    def rule(module: Module) -> Iterator[str]:
        for node in module.nodes if module.part in ("processes", "client") else ():
            match node:
                case ast.Attribute(value=ast.Name(id="self") | ast.Call(func=ast.Name(id="super"))):
                    continue
                case ast.Attribute(attr=name) | ast.Constant(value=str(name)):
                    if name in private and (module.inside, name) not in NOT_TASKS:
                        yield f"{module.at(node)}: {name} is private to a task; ask its TaskAttempt"

    check(rule)


# --- style ---


OF_SOME_BUILDS = (
    *("os.memfd_create", "os.MFD_", "os.pidfd_open", "os.P_PIDFD", "os.copy_file_range", "os.RWF_", "mmap.MADV_FREE"),
    *("fcntl.F_SEAL_", "fcntl.F_ADD_SEALS", "fcntl.F_GET_SEALS", "signal.pidfd_send_signal", "select.EPOLLEXCLUSIVE"),
)
"""Python has these names only if it was built with recent headers, which that of conda-forge was not."""


def test_build_dependent_stdlib_names_are_used_only_in_linux_module() -> None:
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


def test_no_module_has_catch_all_name() -> None:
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


def test_no_group_of_a_regular_expression_is_repeated_possessively() -> None:
    """Python before 3.11.5, which Debian 12 has, matches them wrongly (gh-106052)."""

    def rule(module: Module) -> Iterator[str]:
        for node in module.nodes:
            is_text = isinstance(node, ast.Constant) and isinstance(node.value, str | bytes)
            if is_text and re.search(r"(?<!\\)\)([*+?]|\{[\d,]+\})\+", repr(node.value)):
                yield f"{module.at(node)}: write (?>(...)*) in place of (...)*+"

    check(rule)
