"""Describes a folder of this host as a `Project` (`docs/internals/project-folder.md`)."""

import os
import socket
from collections.abc import Collection, Iterator
from contextlib import suppress
from itertools import islice
from pathlib import PurePath

from meshflow.protocol.folders import FolderIdentity
from meshflow.protocol.project import LEVELS_ABOVE, READ_ON_IMPORT, Project
from meshflow.protocol.structs import replace
from meshflow.system.node_paths import source_name
from meshflow.system.platforms import IS_LINUX
from meshflow.system.users import process_user

_MAX_NAMES = 1000
_MAX_PARENT_NAMES = 100
"""The project has these names. Other hosts ask for the rest when they need them."""

_MAX_CLIENT_NAMES = 20_000

_MAX_ALIASES = 32

_BOOT_DIGITS = 4
"""Further digits differ between readings, and would give each submission other bundles."""


def project_at(folder: str, script_folder: str, queues: tuple[str, ...], max_names: int = _MAX_NAMES) -> Project | None:
    """None: no node can see this folder. `script_folder` is empty if the user has no script."""
    return _project_at(folder, script_folder, queues, max_names, _MAX_NAMES) if IS_LINUX else None


def client_project(folder: str, script_folder: str) -> Project | None:
    """The same for a client, whose folder no node sees. Nobody can be asked for further names."""
    project = _project_at(folder, script_folder, (), _MAX_CLIENT_NAMES, _MAX_CLIENT_NAMES)
    if project is None:
        return None
    name = process_user()
    folders = tuple(replace(each, host=name) for each in project.folders)
    return replace(project, folders=folders, aliases=tuple(replace(each, host=name) for each in project.aliases))


def with_data_beside(project: Project, sources: Collection[str]) -> Project:
    """The project of a client with the entries beside these files, which its scripts may list."""
    known = {*sources}
    folders = sorted(each for each in {*map(os.path.dirname, known)} if source_name(each) != project.path)
    paths = (os.fsdecode(entry.path) for folder in folders for entry in _entries_of(folder, _MAX_NAMES))
    others = (os.fsencode(source_name(path)) for path in paths if path not in known)
    return replace(project, beside_scripts=tuple(sorted(islice(others, _MAX_CLIENT_NAMES))))


def _project_at(
    folder: str, script_folder: str, queues: tuple[str, ...], max_names: int, max_entries: int
) -> Project | None:
    start = _identity_of(folder) if folder else None
    if start is None:
        return None
    of_script = _identity_of(script_folder) if script_folder and not _is_within(script_folder, folder) else None
    settings = [os.fsencode(name) for name in READ_ON_IMPORT if os.path.exists(os.path.join(folder, name))]
    entries = _entries_of(folder, max_entries)
    links = [os.fsdecode(entry.path) for entry in entries if entry.is_symlink()]
    project = Project(
        folders=(start, of_script) if of_script else (start,),
        queues=queues,
        names=tuple(sorted({*(entry.name for entry in entries[:max_names]), *settings})),
        parent_names=_names_above(os.path.dirname(folder)),
        outer_names=tuple(map(_names_above, PurePath(folder).parents[1:LEVELS_ABOVE])),
    )
    return with_aliases(project, [*_logical_paths(folder), *_outer_targets(links, folder)])


def with_aliases(project: Project, paths: list[str]) -> Project:
    """The project with these aliases too. A file has no identity, so no other host is taken to see it."""
    known = [os.fsdecode(each.path) for each in project.aliases]
    new = [path for path in dict.fromkeys(paths) if source_name(path) not in known][: _MAX_ALIASES - len(known)]
    found = [_identity_of(path) or FolderIdentity(os.fsencode(source_name(path)), socket.gethostname()) for path in new]
    return replace(project, aliases=(*project.aliases, *found))


def _names_above(folder: str | PurePath) -> tuple[bytes, ...]:
    return tuple(sorted(entry.name for entry in _entries_of(str(folder), _MAX_PARENT_NAMES)))


def _logical_paths(folder: str) -> Iterator[str]:
    """The paths through links by which the user's shell names the folder."""
    for logical in filter(os.path.isabs, (os.environ.get("PWD", ""), os.path.expanduser("~"))):
        real = os.path.realpath(logical)
        if real != os.path.normpath(logical) and _is_within(folder, real):
            yield os.path.normpath(os.path.join(logical, os.path.relpath(folder, real)))


def _outer_targets(links: list[str], folder: str) -> list[str]:
    """Those of these links that are outside the folder. Folders come first."""
    targets = [path for path in map(os.path.realpath, links) if not _is_within(path, folder)]
    return sorted(targets, key=lambda path: (not os.path.isdir(path), path))


def _is_within(path: str, folder: str) -> bool:
    return os.path.join(path, "").startswith(os.path.join(folder, ""))


def _identity_of(folder: str) -> FolderIdentity | None:
    """Without a token, because nothing is written into a folder that the tasks may not even use."""
    from meshflow.system.folder_identity import identify  # Few programs need it.

    identity = identify(folder)
    return None if identity is None else replace(identity, booted_at=round(identity.booted_at, _BOOT_DIGITS))


def _entries_of(folder: str, limit: int) -> list[os.DirEntry[bytes]]:
    with suppress(OSError), os.scandir(os.fsencode(folder)) as entries:
        return [*islice(entries, limit)]
    return []
