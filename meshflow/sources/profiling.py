"""Finds the profile of code that is sent to the mesh (`protocol/profile.py`).

Packages read variables when they are imported, so an import in advance must not overtake the code that prepares it:

    def train():
        os.environ["JAX_ENABLE_X64"] = "1"
        import jax

For this reason a profile names only modules that are imported before any task runs. And if a function in the user's
files may change the environment, the profile has no kind, so that nodes learn no further imports.
"""

import linecache
import os
import re
import sys
from collections.abc import Callable, Iterable, Mapping
from functools import lru_cache
from hashlib import blake2b
from importlib.machinery import PathFinder
from pathlib import Path
from types import CodeType, FunctionType, ModuleType
from typing import Any, NamedTuple

from meshflow.interpreter.installed_packages import software_for
from meshflow.interpreter.loaded_modules import file_of, is_installed, spec_of, variable
from meshflow.pickling import user_modules
from meshflow.pickling.long_lived_objects import LongLivedPickler
from meshflow.pickling.pickler import PROTOCOL
from meshflow.pickling.run_data import Output
from meshflow.protocol.profile import Profile
from meshflow.protocol.software import Role
from meshflow.protocol.structs import replace
from meshflow.sources.snapshot import Snapshot

_DIGEST_BYTES = 12

_IMPORT = re.compile(r"^([ \t]*)(?:from[ \t]+([\w.]+)[ \t]+import[ \t]*(\([^)]*|.*)|import[ \t]+([\w., \t]+))", re.M)
_WORD = re.compile(r"\w+")
_PREPARATION = re.compile(
    r"^([ \t]*)[^#\n]*?(?:\benvironb?(?:\[.*\][ \t]*\+?=(?!=)|[ \t]*\|=|\.(?:update|setdefault|pop|clear)\b)"
    r"|\bdel\b.*\benviron|\b(?:putenv|unsetenv|load_dotenv|chdir|sys\.path\.insert)\("
    r"|\bsys\.modules\[.*\][ \t]*=(?!=)).*",
)
"""A line that changes what a later import does."""
_PREFILTER = re.compile(r"env|chdir|sys\.")
"""Each such line contains this, which is found much sooner."""
_CONSTANT = re.compile(r"""os\.environ(?:\[["'](\w+)["']\] *=|\.setdefault\(["'](\w+)["'],) *["']([^"'\\]*)["']""")
"""Such a line that sets a variable to a constant."""
_PREPARING_NAMES = frozenset(("environ", "environb", "putenv", "unsetenv", "load_dotenv", "chdir"))
"""The same for code whose text is unknown."""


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


class _Source(NamedTuple):
    """The lines of a file that matter for its imports."""

    top_level: tuple[str, ...]
    """The names that it imports at its top level: modules, and objects in them."""
    imports: tuple[str, ...]
    """All names that it imports."""
    preparations: tuple[str, ...]
    """The lines at its top level that prepare imports."""
    prepares_later: bool
    """Whether there are such lines elsewhere."""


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
    sources: list[_Source] = []
    for file, names in {**dict.fromkeys([script] if script else [], ()), **references.names}.items():
        if is_installed(file):
            continue
        linecache.checkcache(file)
        text = "".join(linecache.getlines(file))
        if not text and not _PREPARING_NAMES.isdisjoint(names):
            name = ""
        sources.append(source := _source(text))
        used = {*names, *(each.partition(".")[0] for each in (*names, *modules))}
        first += [each for each in source.top_level if file == script or each.partition(".")[0] in used]
        reached += source.imports if text else names
        needed += [each for each in source.imports if each.partition(".")[0] in used]
    versions = {} if snapshot is None else {path: snapshot.digests[inside] for inside, path in snapshot.paths.items()}

    def loaded_source(name: str) -> _Source | None:
        file = file_of(sys.modules.get(name))
        return _source_at(file, versions[file]) if file in versions and file.endswith(".py") else None

    top_level = _import_order([*first, *modules], loaded_source)
    for source, is_loaded in _own_sources(reached, snapshot):
        sources.append(source)
        top_level |= dict.fromkeys(source.top_level if is_loaded else ())
    packages = [each for each in top_level if (each in first or each not in modules) and _is_package(each)]
    prefixes = tuple(f"{each}." for each in packages)
    packages += [
        each for each in modules if each not in packages and not each.startswith(prefixes) and _is_package(each)
    ]
    is_learning = bool(name) and not any(source.prepares_later for source in sources)
    software = software_for(needed=[*needed, *_import_order(modules, loaded_source)], possible=reached)
    return Profile(
        tuple(packages), dict(variables), kind=digest(name, sources) if is_learning else "", software=software
    )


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
    folders, sources = [str(script.parent), *sys.path], [_source_at.__wrapped__(str(script), "")]

    def own_source(name: str) -> _Source | None:
        if (
            not (origin := _origin_of(name, folders)).endswith(".py")
            or is_installed(origin)
            or _is_always_installed(name)
        ):
            return None
        sources.append(_source_at.__wrapped__(origin, ""))
        return sources[-1]

    names = _import_order(sources[0].top_level, own_source)
    modules = [name for name in names if not _is_always_installed(name) and is_installed(_origin_of(name, folders))]
    constants = filter(None, (_CONSTANT.match(line) for source in sources for line in source.preparations))
    variables = {os.fsencode(each[1] or each[2]): os.fsencode(each[3]) for each in constants}
    return Profile(tuple(modules), {name: text for name, text in variables.items() if os.environb.get(name) != text})


def _import_order(names: Iterable[str], own_source: Callable[[str], _Source | None]) -> dict[str, None]:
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
        worklist += reversed(source.top_level) if (source := own_source(name)) else ()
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


def _own_sources(names: list[str], snapshot: Snapshot | None) -> Iterable[tuple[_Source, bool]]:
    """The user's files to which imports of these names lead, and whether each has been imported."""
    if snapshot is None:
        return
    packages: dict[str, list[str]] = {}
    for inside in snapshot.paths:
        if inside.endswith(".py"):
            packages.setdefault(inside.split("/")[1].removesuffix(".py"), []).append(inside)
    for name in names:
        for inside in packages.pop(name.partition(".")[0], ()):
            source = _source_at(snapshot.paths[inside], snapshot.digests[inside])
            names += source.imports
            module = inside.partition("/")[2].removesuffix(".py").removesuffix("/__init__").replace("/", ".")
            yield source, module in sys.modules


@lru_cache(maxsize=8192)
def _source_at(path: str, version: str) -> _Source:
    try:
        with open(path, encoding="utf-8-sig", errors="replace") as file:
            return _source.__wrapped__(file.read())
    except OSError:
        return _Source((), (), (), prepares_later=True)


@lru_cache(maxsize=32)
def _source(text: str) -> _Source:
    imports: dict[str, bool] = {}
    for indent, package, objects, modules in _IMPORT.findall(text):
        names = [package, *(f"{package}.{each}" for each in _WORD.findall(objects))] if package else []
        for name in (*names, *(each.split()[0] for each in modules.split(",") if each.strip())):
            imports[name] = imports.get(name, False) or not indent
    lines = list(filter(None, map(_PREPARATION.match, filter(_PREFILTER.search, text.split("\n")))))
    return _Source(
        tuple(name for name, is_at_top in imports.items() if is_at_top),
        tuple(imports),
        tuple(line[0] for line in lines if not line[1]),
        any(line[1] or line[0].startswith("def ") or "lambda" in line[0] for line in lines),
    )


def _is_always_installed(name: str) -> bool:
    top = name.partition(".")[0]
    return top in ("meshflow", "cloudpickle") or top in sys.stdlib_module_names


def _is_package(name: str) -> bool:
    """Whether this is an imported module of an installed package."""
    if name not in sys.modules or _is_always_installed(name):
        return False
    origin = getattr(spec_of(sys.modules[name]), "origin", None)
    return isinstance(origin, str) and is_installed(origin)
