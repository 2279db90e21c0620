"""Starts a node of `up`, here or on another host, as that host has kept it (`node_process.py`)."""

from collections.abc import Callable, Mapping, Sequence
from itertools import chain
from typing import Any

from meshflow.machines import node_process, roster
from meshflow.network.address import Address, parse_address
from meshflow.passwords import hide_passwords

_LASTING = (
    *("--mesh", "--name", "--config", "--preset", "--key-file", "--store"),
    *("--bind", "--advertise", "--toward", "--join", "--web", "--redis-port"),
)
"""The options that say where a node is, and not what it does."""


def option_value(words: Sequence[str], option: str) -> str:
    """The word after this option; empty: it is not there."""
    return words[words.index(option) + 1] if option in words else ""


def _by_option(words: Sequence[str]) -> dict[str, list[str]]:
    found: dict[str, list[str]] = {}
    option = ""
    for word in words:
        option = word if word.startswith("--") else option
        found.setdefault(option, []).append(word)
    return found


def changed(earlier: Sequence[str], typed: Sequence[str]) -> list[str]:
    """The options of a node after these were typed. Those for what it does are replaced together, the others one by
    one, because a node that forgets its store or port is one of another mesh."""
    old, new = _by_option(earlier), _by_option(typed)
    if any(option not in _LASTING for option in new):
        old = {option: words for option, words in old.items() if option in _LASTING}
    return [*chain(*(old | new).values())]


def start_node(
    call: Callable[..., Any],
    mesh: str,
    folder: str,
    python: str,
    words: Sequence[str],
    options: Sequence[str],
    variables: Mapping[str, str],
) -> str:
    """Start the node of a folder, and return its address. `call` runs a function on its host. `words` are all its
    options, and `options` those that a person has chosen. If it does not start, the host keeps what it had.

    Raises:
        RuntimeError, OSError, SshError: as `call`.
    """
    given = _by_option(words)
    if hide_passwords(url := option_value(words, "--store")) != url:  # Other users of the host see the arguments.
        variables = {**variables, "MESHFLOW_STORE__URL": given.pop("--store")[-1]}
    bind = parse_address(option_value(words, "--bind") or "0.0.0.0", 0)
    if "--bind" not in options and "--join" in words and not call(node_process.is_own, bind.host):
        given["--bind"] = ["--bind", str(Address("::" if bind.is_ipv6 else "0.0.0.0", bind.port))]  # It has moved.
    note = {"python": python, "words": [*chain(*given.values())], "options": [*options], "variables": {**variables}}
    peers = [address for entry in roster.read(mesh).values() for address in entry["addresses"]]
    command = [python, "-P", "-m", "meshflow", "node", *note["words"]]
    return str(call(node_process.start, folder, mesh, command, note, peers))
