"""Turns what the user has named into an `Environment`, in the process that submits.

The lock file of `FILE` is `FILE.meshflow-lock`. It has the pinned packages for each platform and use, and holds until
the wishes of the file, or its local wheels, change. It contains no passwords, and no paths within the file's folder.
"""

import json
import os
import re
from contextlib import suppress
from pathlib import Path

from meshflow.environments import files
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
from meshflow.protocol.environment import CONDA, FOLDER, PIP_SECTION, REQUIREMENTS, Environment
from meshflow.protocol.structs import Struct, msgspec
from meshflow.system.durable_files import replace_file
from meshflow.system.platforms import IS_LINUX, NeedsLinux

HERE = "here"
LOCK_ENDING = ".meshflow-lock"

_KINDS = {".txt": REQUIREMENTS, ".in": REQUIREMENTS, ".yml": CONDA, ".yaml": CONDA}
_EXPECTED = (
    "expected a requirements file (.txt, .in), a conda file (.yml, .yaml), the folder of an environment, or here"
)
_OWN_FOLDER = "file:${FOLDER}/"
_END_BYTES = 64 * 1024


class _Pins(Struct, array_like=False):  # type: ignore[call-arg]
    """An entry of a lock file."""

    wishes: str
    digest: str
    conda: list[str]
    pip: list[str]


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
        if not name.startswith("/") or Path(name).suffix.lower() in _KINDS:
            raise NeedsLinux(f"the environment {name!r}, which is neither `here` nor a folder of the nodes,")
        return Environment(FOLDER, name, name, digest_of(name), PYTHON if runs_functions else "")
    path = Path(os.path.abspath(os.path.join(base_folder, os.path.expanduser(name))))
    try:
        if path.suffix.lower() in _KINDS and not path.is_dir():
            return _lock_file(name, path, runs_functions)
        return _lock_folder(name, path, PYTHON if runs_functions else "")
    except (OSError, RuntimeError) as problem:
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


def _lock_file(name: str, path: Path, runs_functions: bool) -> Environment:
    kind = _KINDS[path.suffix.lower()]
    wishes = files.read_conda(path) if kind == CONDA else files.read_requirements(path)
    python = PYTHON if runs_functions or kind == REQUIREMENTS else ""
    use = " ".join(filter(None, (PLATFORM, python, "functions" if runs_functions else "commands")))
    folder = path.parent.as_uri().rstrip("/") + "/"
    lines = [wishes.requirements, wishes.constraints, wishes.options, wishes.specs, wishes.channels]
    wished = digest_of([[files.without_login(each).replace(folder, _OWN_FOLDER) for each in part] for part in lines])
    options = [*map(files.without_login, wishes.options)]
    places = [path.with_name(path.name + LOCK_ENDING), cache_folder() / "locks" / digest_of(str(path))]
    entries = {
        key: each for place in places[::-1] for key, each in _read(place, folder).items() if each.wishes == wished
    }
    pins = entries.get(use)
    if pins is None or pins.digest != _digest(python, options, pins.conda, pins.pip):
        from meshflow.environments.solver import solve

        known = [line for each in entries.values() for line in each.pip]
        solved = solve(wishes, known, is_conda=kind == CONDA, runs_functions=runs_functions)
        conda, pip = ([*map(files.without_login, each)] for each in solved)
        pins = entries[use] = _Pins(wished, _digest(python, options, conda, pip), conda, pip)
        _write(places, entries, folder)
    text = "\n".join([*options, *_with_hashes(pins.pip, wishes.requirements)]) if pins.pip else ""
    text = "\n".join(pins.conda) + PIP_SECTION + text if kind == CONDA else text
    variables = tuple(sorted(wishes.variables.items()))
    return Environment(kind, name, text, digest_of(pins.digest, variables), python, PLATFORM, variables)


def _spelled(text: str) -> str:
    """One spelling for `Name==1.0` and the beginning of the names of its files."""
    return re.sub("[-_.= ]+", "-", text).lower()


def _with_hashes(pins: list[str], requirements: list[str]) -> list[str]:
    """uv leaves out the hashes that the file has given."""
    given = {files.package_name(each): re.findall(r"--hash[= ]\S+", each) for each in requirements if "--hash" in each}
    return [" ".join([pin, *given.get(files.package_name(pin), ())]) for pin in pins]


def _digest(python: str, options: list[str], conda: list[str], pip: list[str]) -> str:
    """Local files count by their content, not by their place. A wheel is often built again with the same version."""
    local = [files.local_path(each.partition(" @ ")[2]) for each in pip if " @ file:" in each]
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


def _read(place: Path, folder: str) -> dict[str, _Pins]:
    try:
        return msgspec.json.decode(place.read_text("utf-8-sig").replace(_OWN_FOLDER, folder), type=dict[str, _Pins])
    except OSError:
        return {}
    except (ValueError, msgspec.MsgspecError) as problem:
        raise UsageError(f"its lock is damaged ({problem}); restore or remove {place}") from None


def _write(places: list[Path], entries: dict[str, _Pins], folder: str) -> None:
    text = json.dumps(msgspec.to_builtins(entries), indent=2, sort_keys=True).replace(folder, _OWN_FOLDER) + "\n"
    beside, cached = places
    try:
        replace_file(beside, text.encode())
    except OSError:
        cached.parent.mkdir(parents=True, exist_ok=True)
        replace_file(cached, text.encode())
    with suppress(OSError):
        beside.chmod(0o644)
