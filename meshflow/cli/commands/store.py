"""`meshflow store`: backups of the store, and its replicas."""

import os
from pathlib import Path
from typing import TYPE_CHECKING

import click

from meshflow.cli.base import SETTINGS, Command, echo, hint, load_config, mesh_options

if TYPE_CHECKING:
    from meshflow.client.store_admin import StoreAdmin

_FILE = click.argument("file", type=click.Path(path_type=Path, readable=False))
_URL = click.option("--store", "url", default="", metavar="URL", help="mongodb://... or a file.  [default: the mesh's]")


@click.group("store", context_settings=SETTINGS)
def store() -> None:
    """Back up or restore the store, or replicate it on up to three hosts."""


@store.command("backup", cls=Command)
@_FILE
@_URL
@mesh_options
def backup(file: Path, url: str) -> None:
    """Back up the whole store to FILE. Runs continue.

    The backup contains runs, results, output, schedules, registered workflows and the cache, but not the files on
    volumes.
    """
    from meshflow.client.documents import size

    run_count = _admin(url).backup(file := file.expanduser())
    echo(f"{file}: {_runs(run_count)}, {size(file.stat().st_size)}")


@store.command("restore", cls=Command)
@_FILE
@_URL
@mesh_options
def restore(file: Path, url: str) -> None:
    """Add the contents of the backup FILE to any kind of store. Runs continue.

    Existing data is not changed. Unfinished runs in the backup resume, and its schedules start. A damaged FILE is
    refused before anything changes. If the command is interrupted, run it again.
    """
    imported = _admin(url).restore(file.expanduser())
    present = f"; {imported.present_count} more already existed" if imported.present_count else ""
    echo(f"restored {_runs(imported.added_count)}{present}")
    if imported.schedule_count:
        hint(f"restored schedules: {imported.schedule_count}; meshflow schedule list shows them")
    if imported.has_left_keys:
        hint("the Redis keys were not restored: this mesh has used keys already; to get them, restore into a new one")
    for name in imported.left_out:
        hint(f"the registered workflow {name!r} was not restored: this store has other code under its name")


@store.command("replicate", cls=Command)
@mesh_options
def replicate() -> None:
    """Replicate the store on up to three hosts, so that it survives the loss of any one.

    Run this once, on the host with the embedded store. Every host that keeps a replica needs mongod. Runs pause while
    the store is copied.
    """
    admin = _admin()
    if admin.is_replicated:
        echo("the store is replicated already; meshflow status shows where")
        return
    echo(f"the store is replicated, with {_runs(admin.replicate(hint))}")
    follows = "other hosts with mongod now get replicas" if admin.await_nodes() else "start a node on this host"
    hint(f"{follows}; meshflow status says when a host may be lost")


@store.command("embed", cls=Command)
@mesh_options
def embed() -> None:
    """Move a replicated store into this host's embedded store. Runs pause during the copy."""
    admin = _admin()
    if not admin.is_replicated:
        echo("the store is not replicated")
        return
    echo(f"the store is embedded on this host, with {_runs(admin.embed(hint))}")
    if not admin.await_nodes():
        hint("start a node on this host; runs pause until then")


@store.command("lead", cls=Command)
@click.option("--accept-loss", is_flag=True, help="Proceed even if only the lost hosts may have the latest writes.")
@mesh_options
def lead(accept_loss: bool) -> None:
    """Continue with only this host's replica after the others were lost.

    Run this on one host only. If the store had two replicas, no data is lost. The other replicas catch up if they
    return.
    """
    _admin().lead(accepts_loss=accept_loss)
    echo("the store goes on")


@store.command("reclaim-keys", cls=Command)
@mesh_options
def reclaim_keys() -> None:
    """Serve the Redis keys from this host after most of their hosts were permanently lost.

    Run this on one host only, whose node answers CLUSTERDOWN. The keys come from that node's copy, or else from their
    last save. If the other hosts return, anything they wrote in the meantime is lost.
    """
    from meshflow.keyspace.vote_file import VoteFile
    from meshflow.network.folder import state_folder

    VoteFile(state_folder(load_config().settings.mesh.name, os.environ)).reclaim()
    echo("this host now serves the keys")


def _admin(url: str = "") -> "StoreAdmin":
    from meshflow.client.store_admin import StoreAdmin

    return StoreAdmin(load_config(), url)


def _runs(count: int) -> str:
    return f"{count} run{'' if count == 1 else 's'}"
