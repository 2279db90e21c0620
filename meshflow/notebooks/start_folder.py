"""Jupyter starts a kernel in the folder of its notebook, and a step starts at the top of its working directory. A
notebook whose paths are written for Jupyter, such as `../data/x.csv`, starts in its own folder. If its paths do not
tell, it starts at the top, and the submission warns of those that may be meant otherwise."""

import glob
import os
import posixpath
import re
from collections.abc import Iterable, Sequence
from dataclasses import replace

from meshflow.dependencies import python_mentions
from meshflow.dependencies.file_history import FileHistory
from meshflow.dependencies.mentions import CommandMentions, Mentions
from meshflow.dependencies.scripts import SUFFIXES, UNKNOWN
from meshflow.notebooks.cell_names import MAGIC
from meshflow.volumes.keys import is_outside
from meshflow.volumes.patterns import Pattern

_FOLDER_CHANGE = re.compile(r"^\s*(?:%cd\s+|[\w.]*chdir\()(.*)", re.MULTILINE)
_PARENT = re.compile(r"""['"]?\.\.|.*(?:cwd|resolve|absolute)\(\)\.parent|.*dirname\([\w.]*getcwd""")
_ONLY_UP = re.compile(r"""(?:\w*Path\()?(['"]?)(\.\.(?:/\.\.)*)/?\1\)*\s*(?:#.*)?""")
_ONE_UP = re.compile(
    r"(?:[\w.()'\"]*(?:cwd|resolve|absolute)\(\)\.parent|[\w.]*dirname\([\w.]*getcwd\(\)\))\)\s*(?:#.*)?"
)
_UP = "../"
_ENTERING = ("cd", "pushd")


def moves_up(cells: Iterable[str]) -> bool:
    """Whether the first change of folder in these code cells leaves the folder in which the notebook starts."""
    first = _FOLDER_CHANGE.search("\n".join(cells))
    return first is not None and _PARENT.match(first[1]) is not None


def moves_to_top(folder: str, cells: Iterable[str]) -> bool:
    """Whether the first change of folder in these cells is unconditional, and leads from this folder to the top."""
    first = _first_unconditional_change(cells)
    if spelled := _ONLY_UP.fullmatch(first):
        return posixpath.normpath(f"{folder}/{spelled[2]}") == "."
    return "/" not in folder and _ONE_UP.fullmatch(first) is not None


def always_moves_up(cells: Iterable[str]) -> bool:
    """As `moves_up`, for a change that depends on no condition."""
    return _PARENT.match(_first_unconditional_change(cells)) is not None


def _first_unconditional_change(cells: Iterable[str]) -> str:
    """The argument of the first change of folder; empty: there is none, or it is inside a block."""
    first = _FOLDER_CHANGE.search("\n".join(cells))
    return "" if first is None or first[0].rpartition("\n")[2][:1].isspace() else first[1]


def mentions_in(cells: Iterable[str]) -> Mentions:
    """Those of the notebook itself. The paths in its scripts may start at the files of these."""
    text = "\n".join(cells)
    found = Mentions()
    found.update(python_mentions.of_source(MAGIC.sub(r"\1pass", text)))
    found.update(CommandMentions().read([line for _, line in MAGIC.findall(text)]))
    return found


def needs_folder(folder: str, cells: Sequence[str], found: Mentions, declared: Sequence[str], project: str) -> bool:
    """Whether the notebook starts a script, or writes a file, that is in the project only from this folder, while none
    of its paths leads to a file from the top. `found` includes the mentions of its scripts."""
    own = mentions_in(cells)
    if _changes_folder(cells, own):
        return False
    scripts = {word for call in own.calls for word in call if word.endswith(SUFFIXES) and not word.startswith("/")}
    if any(os.path.isfile(f"{project}/{path}") for path in scripts):
        return False
    if any(not is_outside(path) and os.path.isfile(f"{project}/{path}") for path in _from(folder, scripts)):
        return is_written_for(folder, own, declared, project, has_own_file=True)
    climbing = _climbing(folder, own)
    if any(os.path.isfile(f"{project}/{path}") for path in climbing - _made(own)):
        return False  # It may read data beside the project.
    parents = {*map(posixpath.dirname, climbing)}
    has_parent = any(os.path.isdir(f"{project}/{folder}/{x}") and not os.path.isdir(f"{project}/{x}") for x in parents)
    has_own_file = has_parent or not climbing.isdisjoint(_made(own))
    return has_own_file and is_written_for(folder, found, declared, project, has_own_file=True)


def hidden_modules(folder: str, scripts: Iterable[str], project: str) -> list[str]:
    """Those among the keys of a notebook's scripts that are beside it, while the top has another file of their name.
    The paths start at this folder."""
    beside = (key.removeprefix(f"{folder}/") for key in scripts if key.startswith(f"{folder}/") and key.endswith(".py"))
    return [path for path in beside if _is_twice(folder, path, project)]


def needs_own_modules(
    folder: str, cells: Sequence[str], found: Mentions, declared: Sequence[str], project: str
) -> bool:
    """For a notebook with `hidden_modules`: whether none of its paths leads to a file only from the top."""
    if _changes_folder(cells, mentions_in(cells)):
        return False
    names = {path for path in found.names if not os.path.isfile(f"{project}/{folder}/{path}")}
    return is_written_for(folder, replace(found, names=names), declared, project, has_own_file=True)


def _is_twice(folder: str, path: str, project: str) -> bool:
    """Whether a path leads to another file from this folder than from the top."""
    places = f"{project}/{path}", f"{project}/{folder}/{path}"
    return all(map(os.path.isfile, places)) and not os.path.samefile(*places)


def _changes_folder(cells: Iterable[str], mentions: Mentions) -> bool:
    """Then it is not known where its paths start."""
    in_commands = bool(mentions.started_elsewhere) or any(call[0] in _ENTERING for call in mentions.calls)
    return in_commands or _FOLDER_CHANGE.search("\n".join(cells)) is not None


def doubtful_paths(folder: str, cells: Sequence[str], project: str) -> list[str]:
    """The paths that lead to another file from the top than from this folder, or out of the project."""
    mentions = mentions_in(cells)
    different = {path for path in mentions.names if _is_twice(folder, path, project)}
    return sorted(different if _changes_folder(cells, mentions) else different | _climbing(folder, mentions))


def _climbing(folder: str, mentions: Mentions) -> set[str]:
    """The files and new folders that are in the project from this folder, but outside from the top. A folder that is
    only named may be for `sys.path`."""
    named = {*mentions.names, *mentions.patterns, *mentions.guesses}
    paths = {*(path for path in named if posixpath.splitext(path)[1]), *_made(mentions)}
    return {path for path in paths if path.startswith(_UP) and not any(map(is_outside, _from(folder, [f"{path}/"])))}


def _made(mentions: Mentions) -> set[str]:
    return {path.replace(UNKNOWN, "*") for path in mentions.written | mentions.made_folders}


def is_written_for(
    folder: str, mentions: Mentions, declared: Sequence[str], project: str, *, has_own_file: bool = False
) -> bool:
    """Whether the paths of a notebook lead to files from this folder of the project, and to none from the top.
    `has_own_file`: one such file is already known."""
    patterns = [*map(Pattern, declared)]

    def leads_to_file(path: str) -> bool:
        is_data = not path.endswith(SUFFIXES) and not is_outside(path) and has_file(path)
        return is_data or is_declared(path)

    def has_file(path: str) -> bool:
        is_pattern = "*" in path and "/" in path
        found = glob.iglob(path, root_dir=project) if is_pattern else [path]
        return any(os.path.isfile(f"{project}/{each}") for each in found)

    def is_declared(path: str) -> bool:
        return any(each.covers(path) or Pattern(path).covers(each.text) for each in patterns if any(each.literals))

    paths = {*mentions.names, *mentions.patterns, *mentions.guesses}
    if any(map(is_declared, paths)) or any(map(leads_to_file, paths - mentions.written)):
        return False
    return has_own_file or any(map(leads_to_file, _from(folder, paths)))


def from_top(folder: str, mentions: Mentions, *, leaves_folder: bool = False) -> Mentions:
    """The mentions of code that starts in this folder. `leaves_folder`: it changes to the top, where only the paths
    that climb cannot start."""

    def located(paths: set[str]) -> set[str]:
        moved = {path for path in paths if path.startswith(_UP)} if leaves_folder else paths
        return _from(folder, moved) | (paths - moved)

    history = mentions.history
    return replace(
        mentions,
        names=located(mentions.names),
        patterns=located(mentions.patterns),
        guesses=located(mentions.guesses),
        written=located(mentions.written),
        made_folders=located(mentions.made_folders),
        removed=located(mentions.removed),
        history=FileHistory(
            appended=located(history.appended),
            updated=located(history.updated),
            replaced=located(history.replaced),
        ),
    )


def _from(folder: str, paths: Iterable[str]) -> set[str]:
    return {posixpath.normpath(f"{folder}/{path}") + "/" * path.endswith("/") for path in paths}
