"""The variables that the activation of an environment sets, in a form that fits the variables of any task."""

import json
import os
import re
import shutil
import subprocess
from collections.abc import Mapping
from pathlib import Path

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
