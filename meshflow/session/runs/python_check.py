"""Refuses the functions of a remote client if no node has its minor version of Python, which their byte code needs."""

import json
import shlex
import shutil
import subprocess
from collections.abc import Iterable
from pathlib import Path
from urllib.parse import urlsplit

from meshflow.errors import UsageError
from meshflow.interpreter.python_version import PYTHON, has_byte_code
from meshflow.protocol.graph import DagDefinition
from meshflow.protocol.member import Member
from meshflow.protocol.profile import profile_of
from meshflow.system.platforms import IS_WINDOWS
from meshflow.version import __version__

_DISTRIBUTION = "meshflow-mesh"


def check_python(name: str, dags: Iterable[DagDefinition], members: Iterable[Member]) -> None:
    """Only a client on the disks of the nodes can lend them its own Python. Nodes of 0.4.0 do not tell theirs.

    Raises:
        UsageError: the workflow with this name would fail on every node.
    """
    versions = sorted({each.python for each in members if not each.is_keeper})
    if not versions or "" in versions or PYTHON in versions or not any(map(_needs_own_python, dags)):
        return
    problem = UsageError(
        f"workflow {name!r} cannot be submitted: its functions are sent from Python {PYTHON}, and the nodes have "
        f"Python {' and '.join(versions)}"
    )
    problem.hint = f"submit it from a new environment, with your packages: {_environment_command(versions[0])}"
    raise problem


def _needs_own_python(dag: DagDefinition) -> bool:
    """A declared environment is built with the submitter's version."""
    return any(
        has_byte_code(payload) and profile_of(dag.spec.profile_for(digest)).environment is None
        for digest, payload in dag.payloads.items()
    )


def _environment_command(version: str) -> str:
    """uv can also download the Python."""
    folder = f".venv-{version}"
    python = f"{folder}\\Scripts\\python" if IS_WINDOWS else f"{folder}/bin/python"
    if shutil.which("uv"):
        commands = [["uv", "venv", "--python", version, folder], ["uv", "pip", "install", "--python", python]]
    else:
        base = ["py", f"-{version}"] if IS_WINDOWS else [f"python{version}"]
        commands = [[*base, "-m", "venv", folder], [python, "-m", "pip", "install"]]
    commands[1].append(_own_requirement())
    return " && ".join(map(subprocess.list2cmdline if IS_WINDOWS else shlex.join, commands))


def _own_requirement() -> str:
    """From where this MeshFlow was installed. Source: the Direct URL data structure of Python's packaging."""
    from importlib import metadata  # These take long to import.
    from urllib.request import url2pathname

    checkout = Path(__file__).parents[3]
    if (checkout / "setup.cfg").is_file():
        return str(checkout)
    try:
        origin = json.loads(metadata.distribution(_DISTRIBUTION).read_text("direct_url.json") or "{}")
    except metadata.PackageNotFoundError:
        origin = {}
    if "vcs_info" in origin:
        return f"{origin['vcs_info']['vcs']}+{origin['url']}@{origin['vcs_info']['commit_id']}"
    if "url" in origin:
        url = urlsplit(origin["url"])
        return url2pathname(url.path) if url.scheme == "file" else str(origin["url"])
    return f"{_DISTRIBUTION}=={__version__}"
