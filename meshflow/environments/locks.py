"""Turns what the user has named into an `Environment`, in the process that submits.

The lock file of `FILE` is `FILE.meshflow-lock`. It has the pinned packages for each platform and use, and holds until
the wishes of the file, its project, its local wheels or the user's conda channels change. It contains no passwords, and
no paths within the file's folder.
For `uv.lock` and `pylock.toml`, which are locks already, it is kept only in the cache.
"""

import json
import logging
import os
import re
from contextlib import suppress
from functools import cache
from pathlib import Path

from meshflow.config.texts import read_text
from meshflow.environments import explicit, files, local_packages, projects
from meshflow.environments.channel_settings import ChannelSettings
from meshflow.environments.lock_entry import Format, LockEntry
from meshflow.environments.places import (
    PLATFORM,
    cache_folder,
    digest_of,
    folder_digest,
    is_environment,
    python_problem,
)
from meshflow.errors import UsageError
from meshflow.interpreter.python_version import PYTHON
from meshflow.passwords import hide_passwords
from meshflow.protocol.environment import BUILD_SETTING, CONDA, FOLDER, PIP_SECTION, REQUIREMENTS, Environment
from meshflow.protocol.structs import msgspec
from meshflow.system.durable_files import replace_file
from meshflow.system.platforms import IS_LINUX, NeedsLinux

HERE = "here"
LOCK_ENDING = ".meshflow-lock"

_FORMATS = {
    r"(?i).*\.(txt|in)": Format.REQUIREMENTS,
    r"(?i).*\.ya?ml": Format.CONDA,
    r"pyproject\.toml": Format.PROJECT,
    r"uv\.lock": Format.UV_LOCK,
    r"pylock(\..+)?\.toml": Format.PYLOCK,
}
_EXPECTED = (
    "expected a requirements file (.txt, .in), pyproject.toml, uv.lock, pylock.toml, a conda file (.yml, .yaml), "
    "the folder of an environment or a project, or here"
)
_GROUP_VARIABLES = ("UV_NO_DEV", "UV_NO_GROUP", "UV_NO_DEFAULT_GROUPS")
_OWN_FOLDER = "file:${FOLDER}/"
_END_BYTES = 64 * 1024


def lock(given: "str | os.PathLike[str]", base_folder: str, *, runs_functions: bool) -> Environment:
    """The environment of a file, of a folder, or of this process (`here`). A relative path starts at `base_folder`.

    For functions, it has this minor version of Python, and what task processes import. Only a folder, or a file whose
    sources do not offer these packages, may lack them. It never has MeshFlow from an index.

    Raises:
        UsageError: there is no such environment, or its packages do not fit together.
    """
    name = os.fspath(given)
    if given == HERE:
        from meshflow.environments.packages import builds

        digest = digest_of(PLATFORM, PYTHON, builds())
        return Environment(REQUIREMENTS, name, "\n".join(builds()), digest, PYTHON, skips_missing=True)
    if not IS_LINUX:  # Its solvers would choose packages for this system.
        if not name.startswith("/") or _format_of(Path(name)):
            raise NeedsLinux(f"the environment {name!r}, which is neither `here` nor a folder of the nodes,")
        return Environment(FOLDER, name, name, digest_of(name), PYTHON if runs_functions else "")
    path = Path(os.path.abspath(os.path.join(base_folder, os.path.expanduser(name))))
    try:
        if (path / "pyproject.toml").is_file() and not is_environment(path):
            path /= "pyproject.toml"
        if explicit.is_explicit(path):
            return explicit.environment_of(name, path, runs_functions=runs_functions)
        if (form := _format_of(path)) and not path.is_dir():
            return _lock_file(name, path, form, runs_functions)
        return _lock_folder(name, path, PYTHON if runs_functions else "")
    except (OSError, RuntimeError, ValueError) as problem:
        reason = f"{problem.filename}: {problem.strerror}" if isinstance(problem, OSError) else str(problem)
        raise UsageError(hide_passwords(f"the environment {name!r} cannot be used: {reason}")) from None


def _lock_folder(name: str, path: Path, python: str) -> Environment:
    if is_environment(path):
        if problem := python_problem(path, python):
            raise UsageError(problem)
    elif path.exists():
        raise UsageError(
            f"{path} is {'a folder without one' if path.is_dir() else 'another kind of file'}; {_EXPECTED}"
        )
    elif not os.path.isabs(name):  # An absolute one may exist only on the nodes.
        raise UsageError(f"{path} does not exist; {_EXPECTED}")
    return Environment(FOLDER, name, str(path), folder_digest(path), python)


def _format_of(path: Path) -> Format | None:
    return next((form for pattern, form in _FORMATS.items() if re.fullmatch(pattern, path.name)), None)


def _lock_file(name: str, path: Path, form: Format, runs_functions: bool) -> Environment:
    path.stat()  # A missing file is an error in each format.
    readers = {Format.CONDA: files.read_conda, Format.REQUIREMENTS: files.read_requirements}
    wishes = readers[form](path) if form in readers else files.Wishes()
    python = PYTHON if runs_functions or form is not Format.CONDA else ""
    entry = _current_entry(path, form, wishes, python, runs_functions)
    for note in entry.notes:
        _note_once(f"the environment {name!r} {note}")
    lines = [*entry.settings, *map(files.without_login, wishes.options), *_requirements(entry, wishes)]
    kind = REQUIREMENTS
    text = "\n".join([*(lines if entry.pip else ()), *_local_lines(name, path, form, entry)])
    if form is Format.CONDA:
        kind, text = CONDA, "\n".join(entry.conda) + PIP_SECTION + text
    variables = tuple(sorted(wishes.variables.items()))
    return Environment(
        kind, name, text, digest_of(entry.digest, variables), entry.python or python, PLATFORM, variables
    )


def _local_lines(name: str, path: Path, form: Format, entry: LockEntry) -> list[str]:
    """The lines for the packages in folders, which no lock can pin."""
    folders = [*map(files.local_path, entry.folders)]
    if form is Format.PROJECT and path.parent not in folders and local_packages.is_packaged(path.parent):
        folders.insert(0, path.parent)
    found = {folder: local_packages.entries_of(folder) for folder in folders}
    if unknown := ", ".join(str(folder) for folder, entries in found.items() if not entries):
        _note_once(
            f"the environment {name!r} has only the dependencies of {unknown}, whose modules were not found; "
            "put them into src/, or name a wheel"
        )
    return [each.line() for entries in found.values() for each in entries]


@cache
def _note_once(text: str) -> None:
    logging.getLogger(__name__).warning("note: %s", text)


def _current_entry(path: Path, form: Format, wishes: files.Wishes, python: str, runs_functions: bool) -> LockEntry:
    """The entry of the lock file, which is solved and written if it is missing or outdated."""
    uses_uv = form is not Format.CONDA or wishes.requirements
    project = projects.find_project(path.parent) if uses_uv else projects.Project(path.parent, {}, path)
    if form is Format.PROJECT and (project.root / projects.UV_LOCK).exists():
        form = Format.UV_LOCK
    use = " ".join(filter(None, (PLATFORM, python, "functions" if runs_functions else "commands")))
    folder = path.parent.as_uri().rstrip("/") + "/"
    lines = [wishes.requirements, wishes.constraints, wishes.options, wishes.specs, wishes.channels]
    wished = digest_of([[files.without_login(each).replace(folder, _OWN_FOLDER) for each in part] for part in lines])
    places = [cache_folder() / "locks" / digest_of(str(path))]
    if form not in (Format.UV_LOCK, Format.PYLOCK):
        places.insert(0, path.with_name(path.name + LOCK_ENDING))
    entries = {
        key: each for place in places[::-1] for key, each in _read(place, folder).items() if each.wishes == wished
    }
    new = LockEntry(wished, "", [], [], project=_project_digest(path, form, project))
    old = entries.get(use)
    if form is Format.CONDA:  # The hardware of the nodes stays in the lock until it is stated again.
        for each in [old] if old else (each for key, each in entries.items() if key.startswith(PLATFORM)):
            new.overrides |= each.overrides
        new.overrides |= {name: value for name, value in os.environ.items() if name.startswith("CONDA_OVERRIDE_")}
    channels = ChannelSettings(path, use, has_nodefaults=wishes.has_nodefaults) if form is Format.CONDA else None
    if old is not None and channels and channels.have_changed:
        _note_once(f"{path.name} is solved again, because your conda channels have changed")
    elif (
        old is not None
        and (old.project, old.overrides) == (new.project, new.overrides)
        and all(projects.dependency_digest(files.local_path(each)) == old.folders[each] for each in old.folders)
        and old.digest == _entry_digest(old, python, wishes)
    ):
        if channels:
            channels.record()
        return old
    from meshflow.environments.solver import solve

    known = [line for each in entries.values() for line in each.pip]
    solve(path, form, wishes, project, new, known, runs_functions=runs_functions)
    new.digest = _entry_digest(new, python, wishes)
    _write(places, entries | {use: new}, folder)
    if channels:
        channels.record()
    return new


def _project_digest(path: Path, form: Format, project: projects.Project) -> str:
    if form in (Format.REQUIREMENTS, Format.CONDA):
        return project.digest
    inputs = [project.digest, projects.pinned_python(path.parent, project.root)]
    if form is Format.PYLOCK:
        return digest_of(inputs, read_text(path))
    path.with_name(projects.PYPROJECT).stat()  # uv would take the project of a parent folder.
    inputs += map(projects.dependency_digest, (path.parent, project.root, *projects.members_of(project.root)))
    if form is Format.UV_LOCK:
        inputs += [read_text(project.root / projects.UV_LOCK), *(os.environ.get(each, "") for each in _GROUP_VARIABLES)]
    return digest_of(inputs)


def _spelled(text: str) -> str:
    """One spelling for `Name==1.0` and the beginning of the names of its files."""
    return re.sub("[-_.= ]+", "-", text).lower()


def _requirements(entry: LockEntry, wishes: files.Wishes) -> list[str]:
    """The lines that install the pins, with the hashes that the file gives for their versions, which uv leaves out."""
    given: dict[str, list[str]] = {}
    for each in (*wishes.requirements, *wishes.constraints):
        if "--hash" in each:  # A wheel may be given by its address alone.
            given.setdefault(each.split()[0] if re.match(r"\w+:/", each) else files.package_name(each), []).append(each)
    lines = []
    for pin in entry.pip:
        line = entry.files.get(pin, pin)
        written = given.get(files.package_name(pin)) or given.get(pin.rpartition(" @ ")[2], [])
        if len(written) > 1:
            written = [each for each in written if _admits(each, pin)] or written
        hashes = re.findall(r"--hash[= ]\S+", " ".join(written))
        lines.append(" ".join([line.partition(" --hash")[0], *hashes]) if hashes else line)
    return lines


def _admits(requirement: str, pin: str) -> bool:
    from meshflow.environments.pylock import allows

    if " @ " in pin:
        return pin.partition(" @ ")[2] in requirement
    exact = re.match(r"[^;@=]*(===? ?[^\s;,]+)", requirement)
    return exact is not None and allows(exact[1], pin.partition("==")[2])


def _entry_digest(entry: LockEntry, python: str, wishes: files.Wishes) -> str:
    """A package of PyPI counts by its version, whatever kind of file has named it."""
    options = [
        *map(files.without_login, wishes.options),
        *(each for each in entry.settings if each.startswith(BUILD_SETTING)),
    ]
    pip = [entry.files[pin] if " @ " in entry.files.get(pin, "") else pin for pin in entry.pip]
    return _digest(entry.python or python, options, entry.conda, pip)


def _digest(python: str, options: list[str], conda: list[str], pip: list[str]) -> str:
    """Local files count by their content, not by their place. A wheel is often built again with the same version."""
    local = [files.local_path(each.partition(" @ ")[2].partition(" --hash")[0]) for each in pip if " @ file:" in each]
    beginnings = tuple(_spelled(f"{each}-") for each in pip)
    for folder in (files.local_path(each.partition(" ")[2]) for each in options if " file:" in each):
        local += sorted(path for path in folder.glob("*") if _spelled(path.name).startswith(beginnings))
    remote = [each if "index-url" in each else re.sub(" file:.*", " ", each) for each in (*options, *pip)]
    return digest_of(
        PLATFORM, python, sorted(each.rpartition("/")[2] for each in conda), remote, [*map(_end_of, local)]
    )


def _end_of(archive: Path) -> str:
    """The end of an archive has checksums of its content, and is read at once."""
    with archive.open("rb") as file:
        file.seek(max(0, archive.stat().st_size - _END_BYTES))
        return file.read().hex()


def _read(place: Path, folder: str) -> dict[str, LockEntry]:
    try:
        return msgspec.json.decode(place.read_text("utf-8-sig").replace(_OWN_FOLDER, folder), type=dict[str, LockEntry])
    except OSError:
        return {}
    except (ValueError, msgspec.MsgspecError) as problem:
        raise UsageError(f"its lock is damaged ({problem}); restore or remove {place}") from None


def _write(places: list[Path], entries: dict[str, LockEntry], folder: str) -> None:
    text = json.dumps(msgspec.to_builtins(entries), indent=2, sort_keys=True).replace(folder, _OWN_FOLDER) + "\n"
    for place in places:
        try:
            place.parent.mkdir(parents=True, exist_ok=True)
            replace_file(place, text.encode())
        except OSError:
            if place != places[0]:  # If the cache is the only place, the user's own lock keeps the versions.
                raise
        else:
            with suppress(OSError):
                place.chmod(0o644)
            return
