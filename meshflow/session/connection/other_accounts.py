"""Finds the nodes that other accounts run on this host, to tell a colleague how to join their mesh."""

import os
import re
from contextlib import suppress
from pathlib import Path

from meshflow.system.users import account_name

_NODE_COMMAND = re.compile(rb"[\0/]meshflow\0(node|worker\0start)\0")


def accounts_with_nodes() -> list[str]:
    """The folders of other accounts are private, so only the list of processes shows their nodes."""
    found = set()
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            user_id = process.stat().st_uid
            is_node = user_id != os.geteuid() and _NODE_COMMAND.search((process / "cmdline").read_bytes())
            if is_node and (process / "net/dev").samefile("/proc/self/net/dev"):  # Otherwise it is in a container.
                found.add(account_name(user_id))
    return sorted(found)


def joining_advice(account: str) -> str:
    """How to use the mesh of this account."""
    return (
        f"to join that mesh, ask {account} for the key file (meshflow key make) and an address (meshflow nodes); "
        "set MESHFLOW_KEY_FILE to your private copy of the file, and MESHFLOW_MESH__JOIN to the address"
    )
