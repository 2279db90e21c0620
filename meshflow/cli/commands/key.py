"""`meshflow key`: the key that makes a node or client a member of the mesh."""

import os
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from typing import TYPE_CHECKING

import click

from meshflow.cli.arguments import TIME
from meshflow.cli.base import SETTINGS, Command, hint, load_config, mesh_options, output_option
from meshflow.cli.output import print_json
from meshflow.client.documents import document
from meshflow.errors import UsageError

if TYPE_CHECKING:
    from meshflow.client.key_rotation import KeyChange
    from meshflow.network.key_ring import KeyRing


@click.group("key", context_settings=SETTINGS)
def key() -> None:
    """Manage the mesh key. Anyone who has the key can run code on every node."""


@key.command("show", cls=Command)
@click.option("--secret", is_flag=True, help="Print the key itself, so that you can copy it to another host.")
@output_option
@mesh_options
def show(secret: bool, output: str) -> None:
    """Show where the mesh key is stored, and whether several hosts can use it."""
    from meshflow.network.folder import find_key, runtime_folder, state_path

    mesh = load_config().settings.mesh
    found = find_key(runtime_folder(mesh.name, os.environ), state_path(mesh.name, os.environ), mesh.key_file)
    if output == "json":
        text = found.key.text() if secret else None
        fingerprints = [each.fingerprint for each in found.keys]
        print_json(
            document(
                "key",
                str(found.path),
                path=str(found.path),
                is_shared=found.is_shared,
                key=text,
                fingerprints=fingerprints,
            )
        )
    elif secret:
        click.echo(found.key.text())
    else:
        click.echo(found.path)
        hint(f"fingerprint: {found.key.fingerprint}")
        for other in found.keys[1:]:
            hint(f"second key, while the key is being changed: {other.fingerprint}")
        if not found.is_shared:
            hint("this key is for this host only; to share it with other hosts: meshflow key make")


@key.command("make", cls=Command)
@mesh_options
def make() -> None:
    """Make this host's mesh key permanent, so that you can copy it to other hosts. Running nodes continue."""
    from meshflow.network.folder import runtime_folder, share_key, state_folder

    mesh = load_config().settings.mesh
    found = share_key(runtime_folder(mesh.name, os.environ), state_folder(mesh.name, os.environ))
    click.echo(found.path)
    hint("copy this file to the other hosts (it must stay private, mode 0600), and name it there in mesh.key_file,")
    hint("MESHFLOW_KEY_FILE or --key-file")


@key.command("rotate", cls=Command)
@click.option(
    "--keep-old", type=TIME, default=0.0, help="Keep accepting the old key for this long, for hosts that are down."
)
@mesh_options
def rotate(keep_old: float) -> None:
    """Give all nodes a new key, and revoke the old one. Runs continue.

    Prints the new key's fingerprint. With --keep-old, nodes hold both keys for that period and keep using the old one.
    To end the period early, or to finish an interrupted rotation, run `meshflow key revoke` with the old key's
    fingerprint.
    """
    with _key_change() as (change, ring):
        old = ring.keys[0]
        new, members = change.add()
        hint(f"{len(members)} nodes have the new key {new.fingerprint}: {', '.join(each.name for each in members)}")
        if keep_old:
            hint(f"the old key is accepted for {keep_old:g} s; to end this now: meshflow key revoke {old.fingerprint}")
            hint(f"hosts that are down now need this file before they come back: {ring.found.path}")
            time.sleep(keep_old)
        _revoke(change, old.fingerprint)
    click.echo(new.fingerprint)


@key.command("revoke", cls=Command)
@click.argument("fingerprint")
@mesh_options
def revoke(fingerprint: str) -> None:
    """Remove one of the two keys from all nodes, and close the connections that use it. Runs continue.

    Give the old key's fingerprint to complete a rotation, or the new key's to undo it. `meshflow key show` prints both.
    Prints the remaining key's fingerprint.
    """
    with _key_change() as (change, ring):
        _revoke(change, fingerprint)
    click.echo(ring.keys[0].fingerprint)


def _revoke(change: "KeyChange", fingerprint: str) -> None:
    members = change.revoke(fingerprint)
    hint(f"the key {fingerprint} was revoked on {len(members)} nodes: {', '.join(each.name for each in members)}")
    if absent := change.absent():
        names = ", ".join(sorted({each.name for each in absent}))
        hint(f"these nodes are down, and need the new key file before they can come back: {names}")


@contextmanager
def _key_change() -> "Iterator[tuple[KeyChange, KeyRing]]":
    """The object that changes the keys of the mesh, and those of this host."""
    from meshflow.client.key_rotation import KeyChange
    from meshflow.network.folder import runtime_folder, state_path
    from meshflow.network.key_ring import KeyRing
    from meshflow.session.connection.connect import open_mesh

    config = load_config()
    own = config.settings.mesh
    if own.is_over_ssh:
        raise UsageError(f"the key is changed on a host that has it, not through {own.connect}; type this there")
    ring = KeyRing(runtime_folder(own.name, os.environ), state_path(own.name, os.environ), own.key_file)
    with closing(open_mesh(config.settings)) as mesh:
        yield KeyChange(mesh, ring), ring
