"""`meshflow deploy`: prints the file with which systemd, Kubernetes or Slurm starts nodes."""

import os
import pwd
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from meshflow.cli.arguments import MEMORY, TIME_WITH_UNIT
from meshflow.cli.base import SETTINGS, Command, hint, load_config
from meshflow.cli.node_options import node_options, typed_options

if TYPE_CHECKING:
    from meshflow.config.config import Config
    from meshflow.machines.deploy.launch import Launch, Options

_NOT_PASSED = ("--until-eof", "--toward", "--connect")
_POD_HELP = dict.fromkeys(("--bind", "--advertise", "--key-file", "--config", "--lifetime", "--idle"), "") | {
    "--name": "Name of the StatefulSet and the Service.  [default: meshflow]",
    "--slots": "Concurrent tasks and CPUs per pod.  [default: 2]",
    "--gpus": "GPUs per pod.  [default: none]",
    "--store": "mongodb://...  [default: the first pod keeps the store]",
}
_JOB_HELP = dict.fromkeys(("--bind", "--advertise", "--name", "--join", "--lifetime", "--idle"), "") | {
    "--mesh": "Mesh name.  [default: batch]",
    "--slots": "Concurrent tasks and CPUs per host.  [default: whole hosts]",
    "--store": "mongodb://... or the path of a file.  [default: batch.sqlite in the state folder]",
}


def _typed(given: dict[str, Any]) -> "Options":
    """The options, after the checks that a node would make only when it starts."""
    from meshflow.network.address import parse_address
    from meshflow.network.private import PrivateFolder

    PrivateFolder(Path(), given["mesh"] or "default", "")
    for text, default_port in (*((each, None) for each in given["join"]), (given["bind"], 0), (given["advertise"], 0)):
        if text is not None:
            parse_address(text, default_port)
    if given["idle_s"] and not given["lifetime_s"]:
        raise click.UsageError("--idle is for nodes with a --lifetime")
    return tuple(typed_options(click.get_current_context(), given))


def _launch_here(config: "Config", given: dict[str, Any], **variables: str) -> "Launch":
    """A node on a host that has the files and the Python of this command."""
    from meshflow.machines.deploy.launch import Launch
    from meshflow.store.open import is_mongo, sqlite_path

    if given["key_file"]:
        given["key_file"] = os.path.abspath(given["key_file"])
    if (store := given["store"]) and not is_mongo(store) and store not in ("embedded", "memory:"):
        given["store"] = str(sqlite_path(store, None))
    file = () if config.path is None else (("--config", str(config.path.absolute())),)
    return Launch((*_typed(given), *file), variables=tuple(variables.items()))


@click.group("deploy", context_settings=SETTINGS)
def deploy() -> None:
    """Print a file that lets another system start nodes. This changes nothing, and never prints the key."""


@deploy.command("systemd", cls=Command, params=node_options(_NOT_PASSED, {}))
@click.option(
    "--user", "is_for_user", is_flag=True, help="Print a unit for `systemctl --user`, which does not need root."
)
def systemd(is_for_user: bool, **given: Any) -> None:
    """Print a unit that runs a node as this user, with this Python, in this folder. Accepts the options of `node`."""
    from meshflow.machines.deploy.launch import inherited_variables
    from meshflow.machines.deploy.systemd import unit
    from meshflow.network.private import runtime_location, state_location

    # A service has other variables than a shell, and commands must find its folders.
    runtime, state = (str(locate("default", os.environ).base) for locate in (runtime_location, state_location))
    inherited, secret = inherited_variables()
    for name in secret:
        hint(f"note: {name} is secret, and was left out; put it into the settings file")
    launch = _launch_here(
        load_config(), given, **inherited | {"MESHFLOW_RUNTIME_DIR": runtime, "MESHFLOW_STATE_DIR": state}
    )
    if (key_file := launch.value("--key-file")) and not os.path.exists(key_file):
        hint(f"warning: there is no key file {key_file}; copy it there before the service starts")
    try:
        user = pwd.getpwuid(os.getuid()).pw_name
    except KeyError:
        user = str(os.getuid())
    click.echo(unit(launch, Path.cwd(), user, is_for_user=is_for_user), nl=False)


@deploy.command("kubernetes", cls=Command, params=node_options(_NOT_PASSED, _POD_HELP))
@click.option(
    "--image", default="localhost/meshflow", show_default=True, metavar="IMAGE", help="Container image for the nodes."
)
@click.option(
    "--replicas", type=click.IntRange(min=1), default=3, show_default=True, metavar="N", help="Number of pods."
)
@click.option("--secret", default="", metavar="NAME", help="The Secret that contains mesh.key.  [default: NAME-key]")
@click.option("--storage", default="10GB", show_default=True, type=MEMORY, help="Size of each pod's persistent volume.")
def kubernetes(image: str, replicas: int, secret: str, storage: int, **given: Any) -> None:
    """Print a StatefulSet of nodes and its headless Service. Accepts the options of `node`."""
    from meshflow.machines.deploy.kubernetes import manifest
    from meshflow.machines.deploy.launch import Launch

    config = click.get_current_context().ensure_object(dict).get("config")
    launch = Launch((*_typed(given), *([("--config", config)] if config else [])))
    click.echo(manifest(launch, image, replicas, secret, storage), nl=False)


@deploy.command("slurm", cls=Command, params=node_options(_NOT_PASSED, _JOB_HELP))
@click.argument("command", nargs=-1, metavar="[-- COMMAND...]")
@click.option("--nodes", type=click.IntRange(min=1), default=1, show_default=True, metavar="N", help="Number of hosts.")
@click.option("--time", "time_s", default="1h", show_default=True, type=TIME_WITH_UNIT, help="Time limit.")
def slurm(command: tuple[str, ...], nodes: int, time_s: float, **given: Any) -> None:
    """Print an sbatch script that runs a whole mesh in one job, until COMMAND ends or the time limit is reached.

    The command accepts the options of `node`. The next job takes over the store and continues the unfinished runs.
    """
    from meshflow.config.config import store_url
    from meshflow.machines.deploy.slurm import script
    from meshflow.network.private import state_location

    if not time_s:
        raise click.BadParameter("it must be above 0", param_hint="--time")
    state = state_location("default", os.environ).base
    config = load_config()
    click.echo(
        script(_launch_here(config, given), state, store_url(config.settings.store), nodes, time_s, command), nl=False
    )
