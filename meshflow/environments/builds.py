"""Makes environments from their locks, in a root that many hosts may share.

    ROOT/meshflow-builds/HOST-PID-RANDOM/   a build: `environment/`, `built.json`, and `used-HOST` for each last use
    ROOT/DIGEST                             a link to it, made when it is complete

Invariants:
1. The first link wins, and a build without a link is never used. So nothing is locked on a shared disk.
2. Each build has its own package cache on the local disk, which ends with it. Cleaners of temporary files would damage
   one that stays.
"""

import fcntl
import json
import os
import re
import secrets
import shutil
import socket
import subprocess
import sys
from collections.abc import Callable, Mapping
from contextlib import suppress
from pathlib import Path

from meshflow.environments import upkeep
from meshflow.environments.installer import Installer, find_uv
from meshflow.environments.places import PLATFORM, digest_of, folder_digest, is_environment, python_problem
from meshflow.errors import UsageError
from meshflow.interpreter.python_version import PYTHON
from meshflow.passwords import HIDDEN, hide_passwords
from meshflow.protocol.environment import (
    BUILD_SETTING,
    CONDA,
    FOLDER,
    LOCAL_ENTRY,
    PIP_SECTION,
    SOURCE_SETTING,
    Environment,
)
from meshflow.protocol.structs import Struct, msgspec
from meshflow.system import pinned_code
from meshflow.system.durable_files import replace_file

Log = Callable[[str], None]

_ISOLATION = {"PYTHONNOUSERSITE": "1", "R_LIBS_USER": "NULL"}
"""Otherwise conda's Python and R prefer the packages in the user's home to the locked ones."""


class Built(Struct):
    """An environment that exists on this host."""

    name: str
    prefix: str
    python: str
    """Empty: it has none."""
    variables: dict[str, str]
    """What its activation sets; see `activated`."""

    def activated(self, base: Mapping[str, str]) -> dict[str, str]:
        """The variables `base`, with this environment activated."""
        return activated(self.variables, base)

    def to_json(self) -> str:
        """One line for `from_json`."""
        return json.dumps(msgspec.structs.asdict(self))  # type: ignore[arg-type]

    @staticmethod
    def from_json(text: str | bytes) -> "Built":
        """Raises ValueError."""
        return Built(**json.loads(text))


def make_command(environment: Environment, root: Path) -> tuple[list[str], bytes]:
    """The command and the standard input of a process that calls `make`. It writes the output of the installers to
    stderr, and `Built.to_json` to stdout. If it fails, the last lines of stderr say why. SIGTERM stops it cleanly."""
    encoded = json.dumps(msgspec.to_builtins(environment)).encode()
    program = pinned_code.prelude + "import runpy; runpy.run_module('meshflow.environments', run_name='__main__')"
    return [sys.executable, "-P", "-c", program, str(root)], encoded


def _links(environment: Environment, root: Path) -> list[Path]:
    """The second is for a host that lacks the Python from which the first was made."""
    name = environment.digest if environment.platform else f"{environment.digest}-{PLATFORM}"
    if environment.kind == FOLDER:
        folder = Path(environment.lock)
        scripts = [*folder.glob("etc/conda/*/*"), *folder.glob("conda-meta/state")]
        name = digest_of(name, environment.python, folder_digest(folder), [each.lstat().st_mtime for each in scripts])
    return [root / name, root / f"{name}-{digest_of(os.path.realpath(sys.executable))}"]


def find(environment: Environment, root: Path) -> Built | None:
    """The environment, if it was made for this host. It then counts as used."""
    for link in _links(environment, root) if environment.platform in ("", PLATFORM) else ():
        with suppress(OSError, ValueError):
            built = Built.from_json((link / upkeep.BUILT).read_bytes())
            if os.path.exists(built.python or built.prefix):
                upkeep.mark_used(link)
                return built
    return None


def _print(line: str) -> None:
    print(line, file=sys.stderr, flush=True)


def make(environment: Environment, root: Path, log: Log = _print) -> Built:
    """As `find`, but makes what is missing. `log` gets the output of the installers.

    Raises:
        UsageError: it cannot be made. Nothing of it is left.
    """
    try:
        return find(environment, root) or _make(environment, root.absolute(), lambda line: log(hide_passwords(line)))
    except (OSError, RuntimeError, ValueError) as problem:
        text = f"the environment {environment.name!r} cannot be made on {socket.gethostname()}: {problem}"
        if HIDDEN in environment.lock:
            text += "\nPasswords are not sent to nodes; put them into ~/.netrc there, or write ${VARIABLE} in the file."
        raise UsageError(hide_passwords(text)) from None


def _make(environment: Environment, root: Path, log: Log) -> Built:
    if environment.platform not in ("", PLATFORM):
        raise UsageError(f"its lock is for {environment.platform}, and this is {PLATFORM}; submit from such a host")
    with (upkeep.local_folder().ready() / f"{digest_of(str(root), environment.digest)}.lock").open("w") as turn:
        fcntl.flock(turn, fcntl.LOCK_EX)
        if built := find(environment, root):
            return built
        upkeep.remove_unfinished(root)
        folder = root / upkeep.BUILDS / f"{socket.gethostname()}-{os.getpid()}-{secrets.token_hex(4)}"
        try:
            folder.mkdir(parents=True)
            replace_file(folder / upkeep.BUILT, _build(environment, folder, log).to_json().encode())
            (folder / upkeep.BUILT).chmod(0o644)
            for link in _links(environment, root):
                with suppress(FileExistsError):
                    link.symlink_to(folder.relative_to(root))
                if built := find(environment, root):
                    # A host that cannot build, for lack of a network, must keep what it has.
                    for each in upkeep.unused(root, upkeep.UNUSED_S) if environment.kind != FOLDER else ():
                        upkeep.remove(each)
                    return built
            raise UsageError(f"its build is damaged; remove {link}")
        finally:
            upkeep.finish(folder)


def _build(environment: Environment, folder: Path, log: Log) -> Built:
    if environment.kind == FOLDER:
        prefix = Path(environment.lock)
        if not is_environment(prefix):
            raise UsageError(f"this host has no environment in {prefix}; make it there, or name a file instead")
        if environment.digest not in (folder_digest(prefix), digest_of(str(prefix))):
            log(f"warning: {prefix} has other packages than it had where this work was submitted")
    else:
        log(f"making the environment {environment.name} in {folder}")
        installer = Installer(folder, upkeep.local_folder().path / folder.name, log)
        _install(environment, installer, log)
        prefix = installer.prefix
    if problem := python_problem(prefix, environment.python):
        raise UsageError(problem)
    python = prefix / "bin" / "python"
    variables = activation(prefix, ({} if environment.kind == FOLDER else _ISOLATION) | dict(environment.variables))
    return Built(environment.name, str(prefix), str(python) if python.exists() else "", variables)


def _install(environment: Environment, installer: Installer, log: Log) -> None:
    text = re.sub(r"/t/\*+/", "/", environment.lock.replace(f"//{HIDDEN}@", "//"))
    if environment.kind == CONDA:
        from meshflow.environments import conda

        addresses, _, text = text.partition(PIP_SECTION)
        conda.create(installer, addresses.splitlines())
        if text:  # A source package may need the compilers and libraries of the environment.
            variables = activation(installer.prefix, _ISOLATION | dict(environment.variables))
            installer.variables = activated(variables, installer.variables)
    else:
        installer.create(os.path.realpath(sys.executable) if environment.python == PYTHON else "", environment.python)
    lines = text.splitlines()
    if environment.skips_missing:
        installer.install(lines[:1])
        if missing := installer.install_available(lines[1:]):
            log(f"warning: these packages cannot be installed, and are left out: {', '.join(missing)}")
    else:
        _install_locked(installer, lines)


def _install_locked(installer: Installer, lines: list[str]) -> None:
    if any(each.startswith(BUILD_SETTING) for each in lines) and not find_uv():
        raise UsageError("its project has build settings for uv, which this host lacks; install uv there")
    if settings := [each for each in lines if each.startswith((SOURCE_SETTING, BUILD_SETTING))]:
        installer.write("pyproject.toml", ["[tool.uv]", *(each.partition(" ")[2] for each in settings)])
    options = [each for each in lines if each.startswith("--") and each != "--require-hashes"]
    packages = [each for each in lines if not each.startswith(("--", LOCAL_ENTRY)) and each not in settings]
    for has_hash in (True, False):  # If one package has a hash, pip demands hashes for all.
        if group := [each for each in packages if (" --hash" in each) == has_hash]:
            installer.install([*options, *group])


# --- the variables that the activation of an environment sets, in a form that fits the variables of any task ---

FORMER = "{former}"
"""In a value, this stands for the value that the variable had before."""

_WITH_SEPARATOR = re.compile(f"[: ]{FORMER}|{FORMER}[: ]?")
_SOURCE = 'for script in "$@"; do . "$script" >&2; done; exec env -0'
_OF_THE_SHELL = ("_", "SHLVL", "PWD", "OLDPWD")


def activated(variables: Mapping[str, str], base: Mapping[str, str]) -> dict[str, str]:
    """The variables `base`, after an activation that sets `variables`."""
    result = dict(base)
    for name, value in variables.items():
        former = base.get(name, os.defpath if name == "PATH" else "")
        result[name] = value.replace(FORMER, former) if former else _WITH_SEPARATOR.sub("", value)
    return result


def activation(prefix: Path, declared: Mapping[str, str]) -> dict[str, str]:
    """What `activate` would set in the environment at `prefix`, whose file has `declared` some variables."""
    variables = {"PATH": f"{prefix}/bin:{FORMER}"}
    if not (prefix / "conda-meta").is_dir():
        return variables | {"VIRTUAL_ENV": str(prefix)}
    variables["CONDA_PREFIX"] = str(prefix)
    for path in sorted(prefix.glob("etc/conda/env_vars.d/*")):
        variables |= json.loads(path.read_bytes())
    for path in prefix.glob("conda-meta/state"):
        variables |= json.loads(path.read_bytes()).get("env_vars", {})
    variables |= declared
    if scripts := sorted(prefix.glob("etc/conda/activate.d/*.sh")):
        path_here = os.environ.get("PATH", os.defpath)
        base = activated(variables, {"HOME": os.path.expanduser("~"), "PATH": f"{FORMER}:{path_here}"})
        changed = {name: value for name, value in _after(scripts, base).items() if value != base.get(name)}
        # A second pass shows which of these variables the scripts extend, and which they replace.
        marked = _after(scripts, dict.fromkeys(changed, FORMER) | base)
        for name, value in changed.items():
            is_extended = FORMER in marked.get(name, "") and marked[name] != FORMER
            variables[name] = marked[name].replace(f"{FORMER}:{path_here}", FORMER) if is_extended else value
    return variables


def _after(scripts: list[Path], base: dict[str, str]) -> dict[str, str]:
    command = [shutil.which("bash") or "/bin/sh", "-c", _SOURCE, "activate", *map(str, scripts)]
    done = subprocess.run(command, input=b"", capture_output=True, env=base, cwd="/")
    if done.returncode or not done.stdout:
        raise RuntimeError(f"a script in {scripts[0].parent} has ended the shell: {os.fsdecode(done.stderr).strip()}")
    pairs = (each.partition("=") for each in os.fsdecode(done.stdout).split("\0"))
    return {name: value for name, _, value in pairs if name and name not in _OF_THE_SHELL}
