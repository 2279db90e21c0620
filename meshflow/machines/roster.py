"""The *roster*: the hosts of `up`. Each of them has it in its state folder, so that any one can bring the mesh back.

    up/hosts/<name>   the `word` for ssh, the `python` and the last `addresses` of the node in `up/nodes/<name>` there

A roster may be outdated, because its host was away. So only a host itself knows whether it still belongs to the mesh.
This module runs here and on other hosts, under the rules of `network/remote_host.py`.
"""

from __future__ import annotations

import json
import os
import socket
from contextlib import suppress
from pathlib import Path
from typing import Any
from urllib.parse import unquote

from meshflow.machines.node_process import create, noted, write_durably
from meshflow.network.remote_host import key_file_of, own_node, state_folder


def _folder(mesh: str) -> Path:
    return state_folder(mesh) / "up" / "hosts"


def entry_for(name: str) -> dict[str, Any]:
    """The entry of a host of which only the name is known."""
    return {"word": unquote(name.lstrip("@")), "python": "", "addresses": []}


def read(mesh: str) -> dict[str, dict[str, Any]]:
    """The entries by name. Version 0.2.0 has noted only a Python, and on the other hosts their `origin`."""
    origin = own_node(state_folder(mesh)).get("origin")
    entries = {f"@{origin}": entry_for(origin)} if origin else {}
    for path in sorted(_folder(mesh).glob("[!.]*")):
        with suppress(FileNotFoundError):
            text = path.read_text()
            entries[path.name] = json.loads(text) if text.startswith("{") else {**entry_for(path.name), "python": text}
    return entries


def add(mesh: str, entries: dict[str, dict[str, Any]]) -> None:
    """Add these entries. Known hosts keep their word, because it may differ from host to host."""
    known = read(mesh)
    for name, entry in entries.items():
        put(mesh, name, {**entry, "word": known.get(name, entry)["word"]})


def put(mesh: str, name: str, entry: dict[str, Any]) -> None:
    """Write one entry."""
    create(str(_folder(mesh)))
    write_durably(_folder(mesh) / name, json.dumps(entry))


def forget(mesh: str, names: list[str]) -> None:
    """Remove these entries."""
    for name in names:
        with suppress(FileNotFoundError):
            (_folder(mesh) / name).unlink()


def survey(mesh: str, folder: str) -> dict[str, Any]:
    """What this host keeps for the node of a folder: the `node` as it is `noted`, the roster of `hosts`, the text of
    its `keys`, the time `keys_at` at which these were made, whether it `has_store`, and whether it
    `has_own_runs` in an embedded store that has never moved."""
    node, keys, keys_at = noted(folder), "", 0.0
    with suppress(OSError):
        path = key_file_of(Path(folder), node)
        keys, keys_at = path.read_text("utf-8", "replace"), path.stat().st_mtime
    state = state_folder(mesh)
    is_only_history = (state / "store.sqlite.history").exists()  # See `host_file.history_mark`.
    has_store = (state / "store.json").exists() or ((state / "store.sqlite").exists() and not is_only_history)
    kept = {"node": node, "hosts": read(mesh), "keys": keys, "keys_at": keys_at}
    return {**kept, "has_store": has_store, "has_own_runs": _has_own_runs(state)}


def _has_own_runs(state: Path) -> bool:
    """In a shared folder, the file may be that of another host (`store/host_file.py`)."""
    mark = state / "store.sqlite.host"
    owner = host = socket.gethostname()
    with suppress(OSError):
        owner = os.readlink(mark) if mark.is_symlink() else mark.read_text("utf-8", "replace")
    return (state / "store.sqlite").exists() and owner.split()[:1] == [host] and not (state / "store.json").exists()


def give_keys(folder: str, node: dict[str, Any], keys: str, keys_at: float) -> None:
    """Write the key file of a node. A copy keeps the time of the keys, so an old key never passes for a new one."""
    create(folder)
    path = Path(os.path.realpath(key_file_of(Path(folder), node)))
    write_durably(path, keys)
    os.utime(path, (keys_at, keys_at))
