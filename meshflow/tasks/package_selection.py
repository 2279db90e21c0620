"""At a submission: adds the editable packages that commands and notebooks import to the snapshot of the run.

The commands are read with the programs of the submitter, so each Python counts with its own installations.
`command_packages.py` uses the packages on the hosts.

Invariant: a package is only added if it is complete, and if all commands get it from the same files.
"""

import logging
import os
from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import replace
from functools import cache
from types import ModuleType
from typing import NamedTuple

from meshflow.dependencies.commands import editable_modules_of, parse_imports
from meshflow.dependencies.editable_installs import EditableInstalls, may_leave_package
from meshflow.dependencies.package_copies import leaving_packages
from meshflow.packing.submission import CodeSource
from meshflow.sources import distributions
from meshflow.sources.command_roots import top_entry, with_command_packages
from meshflow.sources.importer import origin_of_snapshot
from meshflow.sources.snapshot import Snapshot, module_at
from meshflow.sources.snapshot_builder import take_snapshot, with_files
from meshflow.sources.source_files import ALWAYS_INSTALLED, PACKAGE, file_info, stat_file, top_of
from meshflow.volumes.keys import format_keys

_log = logging.getLogger(__name__)


class Invocation(NamedTuple):
    """Commands as they would run on the host of the submission."""

    commands: tuple[str | tuple[str, ...], ...]
    folder: str
    variables: tuple[tuple[str, str], ...] = ()
    """Those besides `PATH`, or in its place."""
    needs_declared_files: bool = False
    """Whether its result is kept although the files that it reads are not traced."""
    is_notebook: bool = False


class _Import(NamedTuple):
    """A module, and the installations of the Python that imports it."""

    installs: EditableInstalls
    name: str


def with_editable_packages(
    code: CodeSource, invocations: Iterable[Invocation], is_generated: Callable[[str], bool] = lambda _: False
) -> CodeSource:
    """The code with the editable packages that these commands import, except the files that the workflow writes."""
    imports = _imports_of(invocations)
    snapshot = code.snapshot or Snapshot("", (), {}, (), (), {}, imported=())
    present = {*snapshot.paths.values()}
    wanted = [each for each in imports if each.installs.imports(each.name) and present.isdisjoint(_metadata_of([each]))]
    if not wanted or code.origin is None:
        return code
    ambiguous = {top_of(each.name) for each in wanted if _has_several_versions(top_of(each.name), imports)}
    _warn_of_unsent(ambiguous, "steps import different installations")
    wanted = [each for each in wanted if top_of(each.name) not in ambiguous]
    packages = _snapshot_of(wanted)
    tops = {top_of(each.name) for each in wanted}
    if packages.left_out:
        _warn_of_unsent(tops, f"{format_keys(packages.left_out, 3)} would make the run too large")
        return code
    if _has_outside_libraries(packages):
        _warn_of_unsent(tops, "a compiled module needs libraries outside its package")
        return code
    missing = tops - {top_of(module_at(place)) for place in packages.paths}
    _warn_of_unsent(missing, "the folder has another name than the package, and MeshFlow runs in another environment")
    paths = {
        place: path
        for place, path in packages.paths.items()
        if top_of(module_at(place)) not in ambiguous and not is_generated(path)
    }
    snapshot = with_command_packages(snapshot, replace(packages, paths=paths))
    origin = origin_of_snapshot(snapshot, code.origin.script, code.origin.file, code.origin.changes)
    return code._replace(snapshot=snapshot, origin=origin)


def _imports_of(invocations: Iterable[Invocation]) -> list[_Import]:
    """Also warns of modules through which steps may read files that they do not declare."""
    installs_of = cache(EditableInstalls)
    found: set[tuple[str, str]] = set()
    untraced: set[tuple[str, str]] = set()
    hidden: set[str] = set()
    leaving: list[str] = []
    inherited = {name: os.environ[name] for name in ("PATH", "HOME", "MAMBA_ROOT_PREFIX") if name in os.environ}
    for each in dict.fromkeys(invocations):
        environment = {"PATH": os.defpath, **inherited, **dict(each.variables)}
        parsed = parse_imports(each.commands, each.folder, environment)
        found.update(parsed.outside_imports)
        untraced.update(parsed.outside_imports if each.needs_declared_files else ())
        if each.needs_declared_files and each.is_notebook:  # Its kernel does not use the step's copies of modules.
            leaving += [f"{each.folder}/{top}" for top in leaving_packages(parsed.code, each.folder)]
        if parsed.has_unknown_python:
            tops = {top_of(name) for python, name in parsed.outside_imports if not installs_of(python).imports(name)}
            hidden.update(top for top in tops if _is_in_project(top, each.folder))
    if hidden:
        _log.warning(
            "steps import %s in an environment that MeshFlow cannot find, so each host uses its own version, and edits "
            "may not repeat these steps; start that environment's Python by its path, or use environment=",
            format_keys(hidden),
        )
    found.update(editable_modules_of(sorted(found)).outside_imports)
    used = editable_modules_of(sorted(untraced))
    modules: set[tuple[str, str]] = set()
    for python, top in {(python, top_of(name)) for python, name in used.outside_imports}:
        starts = tuple([place + end for place in installs_of(python).places_of(top) for end in ("/", ".py")])
        modules.update((path, top) for path in used.code if path.startswith(starts))
    leaving += [path for path, top in modules if may_leave_package(path, top)]
    if leaving:
        _log.warning(
            "note: steps may find files through __file__ in %s; to notice changes of such files, declare them in "
            "inputs=, or give the steps trace=True",
            format_keys({*leaving}, 3),
        )
    others = sorted(each for each in found if top_of(each[1]) not in ALWAYS_INSTALLED)
    return [_Import(installs_of(python), name) for python, name in others]


def _is_in_project(top: str, folder: str) -> bool:
    return any(os.path.isfile(f"{folder}/{place}{PACKAGE}") for place in (f"src/{top}", top))


def _has_several_versions(top: str, imports: Iterable[_Import]) -> bool:
    users = {each.installs for each in imports if top_of(each.name) == top}
    if any(each.has_ordinary_install(top) for each in users):
        return True
    return len({tuple(each.places_of(top)) for each in users if each.has(top)}) > 1


def _has_outside_libraries(packages: Snapshot) -> bool:
    """Each package gets a root of its own, so relative paths between them would break."""
    files = (file_info(entry) for path in packages.paths.values() for entry in stat_file(path))
    needed = {library for file in files if file is not None for library in file.libraries}
    with_python = {top_entry(place) for place in packages.paths if place.endswith(".py")}
    return any(path in needed and top_entry(place) not in with_python for place, path in packages.paths.items())


def _warn_of_unsent(tops: Collection[str], reason: str) -> None:
    if tops:
        _log.warning("not sent with the run, so each host uses its own version: %s (%s)", format_keys(tops), reason)


def _snapshot_of(imports: Sequence[_Import]) -> Snapshot:
    """The packages of these modules, with their metadata."""
    folders = [
        os.path.dirname(place)
        for installs, name in imports
        for place in installs.places_of(top_of(name))
        if os.path.basename(place) == top_of(name)
    ]
    snapshot = take_snapshot(None, folders, [ModuleType(each.name) for each in imports], include_all=False)
    sites = {path: os.path.dirname(os.path.dirname(path)) for path in _metadata_of(imports)}
    return with_files(snapshot, [(site, path[len(site) + 1 :]) for path, site in sites.items()])


def _metadata_of(imports: Iterable[_Import]) -> list[str]:
    """The paths of the metadata of the distributions that have these modules."""
    return [
        path
        for installs, top in dict.fromkeys((each.installs, top_of(each.name)) for each in imports)
        for distribution in distributions.installed(installs.sites)
        if any(map(distribution.contains, installs.places_of(top)))
        for path in distribution.files()
    ]
