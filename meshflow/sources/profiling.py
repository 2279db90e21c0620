"""Finds the profile of code that is sent to the mesh (`protocol/profile.py`).

Packages read variables when they are imported, so an import in advance must not overtake the code that prepares it:

    def train():
        os.environ["JAX_ENABLE_X64"] = "1"
        import jax

For this reason a profile names only modules that are imported before any task runs. And if a function in the user's
files may change the environment, the profile has no kind, so that nodes learn no further imports.
"""

import ast
import os
import sys
from collections.abc import Callable, Collection, Iterable, Mapping
from functools import lru_cache
from importlib.machinery import PathFinder
from itertools import takewhile
from pathlib import Path
from types import CodeType, FunctionType, ModuleType
from typing import Any

from meshflow.hashes import blake2b
from meshflow.interpreter import misfit, outline, submitter_shell, user_code
from meshflow.interpreter.installed_packages import software_for
from meshflow.interpreter.loaded_modules import file_of, is_installed, spec_of, variable
from meshflow.interpreter.outline import Outline
from meshflow.interpreter.process_environment import environment
from meshflow.pickling import user_modules
from meshflow.pickling.long_lived_objects import LongLivedPickler
from meshflow.pickling.pickler import PROTOCOL
from meshflow.pickling.run_data import Output
from meshflow.protocol.profile import Profile
from meshflow.protocol.software import Role
from meshflow.protocol.structs import replace
from meshflow.sources import distributions
from meshflow.sources.snapshot import Snapshot, module_at
from meshflow.sources.source_files import top_of

_DIGEST_BYTES = 12

_PREPARING_NAMES = frozenset(("environ", "environb", "putenv", "unsetenv", "load_dotenv", "chdir"))
"""Code without a text may change what a later import does if it has one of these names."""
_PREPARING_CALLS = (
    *(".putenv", ".unsetenv", ".load_dotenv", ".chdir", ".sys.path.insert"),
    *(f".{table}.{method}" for table in ("environ", "environb") for method in ("update", "setdefault", "pop", "clear")),
)
_PREPARED_TABLES = (".environ", ".environb", ".sys.modules")


class References:
    """What pickled code refers to."""

    def __init__(self, *, is_warm: bool = False) -> None:
        self.is_warm = is_warm
        self.pickles: list[bytes] = []
        self.modules: dict[str, None] = {}
        """The modules that unpickling imports."""
        self.names: dict[str, dict[str, None]] = {}
        """The names in code that is sent by value, by the file of this code."""

    def dump(self, code: object) -> bytes:
        """The pickle of functions and classes, or its outline. Raises all exceptions of pickling."""
        output = Output()
        with user_modules.shipping():
            _RecordingPickler(output, self).dump(code)
        self.pickles.append(output.take())
        return self.pickles[-1]


class _RecordingPickler(LongLivedPickler):
    def __init__(self, output: Output, references: References) -> None:
        super().__init__(output, PROTOCOL, is_warm=references.is_warm, buffer_callback=output.is_in_band)
        self._references = references

    def reducer_override(self, obj: object) -> Any:
        reduced = super().reducer_override(obj)
        if isinstance(obj, CodeType):
            self._references.names.setdefault(obj.co_filename, {}).update(dict.fromkeys(obj.co_names))
        elif isinstance(obj, ModuleType):
            self._references.modules[str(variable(obj, "__name__"))] = None
        elif reduced is NotImplemented and isinstance(obj, type | FunctionType) and isinstance(obj.__module__, str):
            self._references.modules[obj.__module__] = None
        return reduced


def profile(
    references: References,
    name: str,
    variables: Mapping[bytes, bytes | None],
    *,
    snapshot: Snapshot | None = None,
    script: str = "",
) -> Profile:
    """The profile of code. `name` distinguishes it from other code with the same imports; empty: nodes must learn
    nothing from it. `snapshot` has the user's modules, which must be imported now. All imports of the file `script`
    count; of other files with code that is sent by value, only those that the code uses."""
    modules = {each: None for each in references.modules if each.partition(".")[0] != "meshflow"}
    first: list[str] = []
    reached = list(modules)
    needed: list[str] = []
    sources: list[Outline] = []
    for file, names in {**dict.fromkeys([script] if script else [], ()), **references.names}.items():
        if is_installed(file):
            continue
        sources.append(source := user_code.outline_of(file))
        if not source.text and not _PREPARING_NAMES.isdisjoint(names):
            name = ""
        used = {*names, *map(top_of, (*names, *modules))}
        first += [each for each in source.imported(only_top=True) if file == script or top_of(each) in used]
        reached += source.imported() if source.text else names
        needed += [each for each in source.imported() if top_of(each) in used]
    own_files = {*snapshot.paths.values()} if snapshot else set()

    def loaded_source(name: str) -> Outline | None:
        file = file_of(sys.modules.get(name))
        return user_code.outline_of(file) if file in own_files and file.endswith(".py") else None

    top_level = _import_order([*first, *modules], loaded_source)
    for source, is_loaded in _own_sources(reached, snapshot):
        sources.append(source)
        if is_loaded:
            top_level |= dict.fromkeys(source.imported(only_top=True))
    packages = [each for each in top_level if (each in first or each not in modules) and _is_package(each)]
    prefixes = tuple(f"{each}." for each in packages)
    packages += [
        each for each in modules if each not in packages and not each.startswith(prefixes) and _is_package(each)
    ]
    software = software_for(needed=[*needed, *_import_order(modules, loaded_source)], possible=reached)
    shell = submitter_shell.describe()
    if shell is not None and not misfit.node_name:
        shell = replace(shell, editable=distributions.editable_modules())
    return Profile(tuple(packages), dict(variables), kind=_kind(name, sources), software=software, shell=shell)


def _kind(name: str, sources: list[Outline]) -> str:
    preparations = [*map(_preparations, sources)]
    if not name or None in preparations:
        return ""
    return digest(name, [source.imports for source in sources], preparations)


@lru_cache(maxsize=4096)
def _preparations(source: Outline) -> list[str] | None:
    """The statements at the top level that change what a later import does; None: there may be such within blocks."""
    found = []
    for statement in source.body("env", "chdir", "sys.", "from sys "):
        nodes = [*ast.walk(statement)]
        if any(_is_preparation(node, source) for node in nodes):
            if any(isinstance(node, ast.stmt | ast.Lambda) for node in nodes[1:]):
                return None
            found.append(ast.dump(statement))
    return found


def _is_preparation(node: ast.AST, source: Outline) -> bool:
    match node:
        case ast.Call(func=called):
            return f".{source.full_name(called)}".endswith(_PREPARING_CALLS)
        case ast.Subscript(value=table, ctx=ast.Store() | ast.Del()) | ast.AugAssign(target=table):
            return f".{source.full_name(table)}".endswith(_PREPARED_TABLES)
    return False


def sets_only_constants(script: str, snapshot: Snapshot | None, found: Profile) -> bool:
    """Whether each execution of a script gives its imports the same variables and folder. `found` is the profile of one
    execution, which also shows the variables that libraries have set for the script."""
    main = user_code.outline_of(script)
    sources = [main, *(source for source, _ in _own_sources(main.imported(), snapshot))]
    constants = [os.fsencode(name) for each in sources for name, text in each.set_variables if text is not None]
    changes = [
        node
        for source in sources
        for node in source.nodes("env", "chdir", "modules")
        if _is_preparation(node, source)
        and not (isinstance(node, ast.Call) and source.full_name(node.func) == "sys.path.insert")
    ]
    return len(changes) == len({*constants}) and found.variables.keys() <= {*constants} and not found.folder


def leading_imports(script: str, packages: Collection[str]) -> tuple[str, ...]:
    """Those of the installed modules `packages` that a script imports before any code of the user runs."""
    source = user_code.outline_of(script)
    count = 0
    for statement in source.body():
        match statement:
            case ast.Import(names=names):
                count += len(names)
            case ast.ImportFrom():
                count += 1
            case ast.Expr(value=ast.Constant()):  # A docstring.
                pass
            case _:
                break
    leading = takewhile(
        lambda each: each.paths[0] in packages or _is_always_installed(each.paths[0]), source.imports[:count]
    )
    return tuple(path for each in leading for path in each.paths if path in packages)


def with_packages(found: Profile, names: Iterable[str]) -> Profile:
    """The profile for code that may also import the modules with these names. It is the same object if that changes
    nothing."""
    packages = found.software.packages if found.software else ()
    needed = [each.module for each in packages if each.role is Role.NEEDED]
    software = software_for(needed, [*names, *(each.module for each in packages)])
    return found if software == found.software else replace(found, software=software)


def digest(*parts: object) -> str:
    """A short name for texts, bytes, and containers of them."""
    return blake2b(ascii(parts).encode(), digest_size=_DIGEST_BYTES).hexdigest()


def guess(script: Path) -> Profile:
    """The part of a script's profile that its text shows, before it is run. A wrong guess only wastes an import."""
    folders, sources = [str(script.parent), *sys.path], [outline.of_file(str(script))]

    def own_source(name: str) -> Outline | None:
        origin = _origin_of(name, folders)
        if not origin.endswith(".py") or is_installed(origin) or _is_always_installed(name):
            return None
        sources.append(outline.of_file(origin))
        return sources[-1]

    names = _import_order(sources[0].imported(only_top=True), own_source)
    modules = [name for name in names if not _is_always_installed(name) and is_installed(_origin_of(name, folders))]
    assigned = [each for source in sources for each in source.set_variables]
    variables = {os.fsencode(name): os.fsencode(constant) for name, constant in assigned if constant is not None}
    return Profile(tuple(modules), {name: text for name, text in variables.items() if environment().get(name) != text})


def _import_order(names: Iterable[str], own_source: Callable[[str], Outline | None]) -> dict[str, None]:
    """These names, and those that the user's modules among them import, in the order in which Python imports them."""
    found: dict[str, None] = {}
    worklist = [*names][::-1]
    while worklist:
        if (name := worklist.pop()) in found:
            continue
        parent = name.rpartition(".")[0]
        if parent and parent not in found and own_source(parent) is not None:
            worklist += name, parent
            continue
        found[name] = None
        if source := own_source(name):
            worklist += reversed(source.imported(only_top=True))
    return found


def _origin_of(name: str, folders: Iterable[str]) -> str:
    """The file of a module, found without any import; empty: there is none."""
    origin = ""
    for part in name.split("."):
        spec = PathFinder.find_spec(part, list(folders))
        if spec is None:
            return ""
        origin, folders = spec.origin or "", spec.submodule_search_locations or ()
    return origin


def _own_sources(names: list[str], snapshot: Snapshot | None) -> Iterable[tuple[Outline, bool]]:
    """The user's files to which imports of these names lead, and whether each has been imported."""
    if snapshot is None:
        return
    packages = dict(_by_package(tuple(snapshot.paths)))
    for name in names:
        for inside in packages.pop(name.partition(".")[0], ()):
            source = user_code.outline_of(snapshot.paths[inside])
            names += source.imported()
            yield source, module_at(inside) in sys.modules


@lru_cache(maxsize=1)
def _by_package(paths: tuple[str, ...]) -> Mapping[str, list[str]]:
    """The Python files among the paths of a snapshot, by top-level module."""
    packages: dict[str, list[str]] = {}
    for inside in paths:
        if inside.endswith(".py"):
            packages.setdefault(inside.split("/")[1].removesuffix(".py"), []).append(inside)
    return packages


def _is_always_installed(name: str) -> bool:
    top = name.partition(".")[0]
    return top in ("meshflow", "cloudpickle") or top in sys.stdlib_module_names


def _is_package(name: str) -> bool:
    """Whether this is an imported module of an installed package."""
    if name not in sys.modules or _is_always_installed(name):
        return False
    origin = getattr(spec_of(sys.modules[name]), "origin", None)
    return isinstance(origin, str) and is_installed(origin)
