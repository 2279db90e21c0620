"""Logs in to the hosts of the roster (`roster.py`), and learns what they keep. Each host has one ssh connection and one
thread, so one that fails or is slow harms no other."""

import os
import re
import threading
from collections.abc import Callable, Iterable, Sequence
from contextlib import ExitStack, closing
from itertools import chain
from typing import Any, TypeVar
from urllib.parse import quote

from meshflow.errors import MeshflowError
from meshflow.machines import node_process, roster
from meshflow.machines.local_node import local_folder, local_name
from meshflow.machines.ssh import open_session
from meshflow.network.address import parse_address
from meshflow.network.ssh import SshError, SshSession, check_host, prompts_in_turn

T = TypeVar("T")


def other_hosts(mesh: str) -> dict[str, str]:
    """The names of the other hosts in the roster, by their words for ssh."""
    own = local_name(mesh)
    return {entry["word"]: name for name, entry in sorted(roster.read(mesh).items()) if name != own}


def meant_hosts(mesh: str, hosts: Sequence[str]) -> list[str]:
    """The hosts as the roster has them, for words that may lack the user.

    Raises:
        UsageError: a text is not the name of a host.
    """
    for host in hosts:
        check_host(host)
    known = [entry["word"] for entry in roster.read(mesh).values()]
    meant = [[each for each in known if host in (each, each.rpartition("@")[2])] or [host] for host in hosts]
    return [*chain(*meant)]


def on_each(hosts: Iterable[str], function: Callable[[str], T]) -> dict[str, T | MeshflowError]:
    """The result of a function for all hosts at the same time, or its error. Ctrl-C does not wait for the threads."""
    results: dict[str, T | MeshflowError] = {host: MeshflowError(f"{host}: no result") for host in hosts}

    def call(host: str) -> None:
        try:
            results[host] = function(host)
        except (MeshflowError, OSError) as problem:
            results[host] = problem if isinstance(problem, SshError) else MeshflowError(f"{host}: {problem}")

    threads = [threading.Thread(target=call, args=(host,), daemon=True) for host in results]
    with prompts_in_turn():
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
    return results


def on_all(mesh: str, function: Callable[[str], T]) -> dict[str, T | MeshflowError]:
    """`on_each` for the other hosts of the roster, and then for those that their visits have added to it."""
    results: dict[str, T | MeshflowError] = {}
    while hosts := [host for host in other_hosts(mesh) if host not in results]:
        results |= on_each(hosts, function)
    return results


def keys_in(survey: dict[str, Any]) -> set[str]:
    """The keys in a `roster.survey`."""
    return {*re.findall(r"meshkey[\w=-]+", survey["keys"])}


class Visit:
    """A session with a host, which `opened` closes.

    Raises: as `SshSession`.
    """

    def __init__(self, mesh: str, host: str, opened: ExitStack, python: str = "", *, may_ask: bool = True) -> None:
        self.mesh, self.host = mesh, host
        name = other_hosts(mesh).get(host) or quote(host, safe="")
        entry = roster.read(mesh).get(name) or roster.entry_for(name)
        self.session = opened.enter_context(closing(_log_in(host, entry, python, may_ask)))
        self.folder = self.session.call(node_process.folder_for, mesh, name)
        self.kept = self.session.call(roster.survey, mesh, self.folder)
        own = roster.survey(mesh, local_folder(mesh))
        knows_us = local_name(mesh) in self.kept["hosts"] or keys_in(own) & keys_in(self.kept)
        self.belongs = bool(self.kept["node"] and knows_us)
        """Whether it keeps a node of this mesh, and none of another mesh with the same name."""
        if not self.belongs:
            self.folder = self.session.call(node_process.folder_of, mesh, quote(host, safe=""))

    @property
    def name(self) -> str:
        """Its name in the roster."""
        return os.path.basename(self.folder)

    def learn_hosts(self) -> None:
        """Add the hosts that only its roster has to the one here."""
        if self.belongs:
            known = roster.read(self.mesh)
            roster.add(self.mesh, {name: each for name, each in self.kept["hosts"].items() if name not in known})

    def tell_hosts(self, forgotten: Sequence[str] = ()) -> None:
        """Give it the roster of this host, and remove these names from its own."""
        self.session.call(roster.add, self.mesh, roster.read(self.mesh))
        self.session.call(roster.forget, self.mesh, [*forgotten])


def _log_in(host: str, entry: dict[str, Any], python: str, may_ask: bool) -> SshSession:
    """Another host may have noted a word that means nothing here."""
    try:
        return open_session(host, python or entry["python"], may_ask=may_ask)
    except SshError as problem:
        if "Could not resolve hostname" not in str(problem) or not entry["addresses"]:
            raise
    user, sign, _ = host.rpartition("@")
    numeric = user + sign + parse_address(entry["addresses"][0]).host
    return open_session(numeric, python or entry["python"], may_ask=may_ask)


def spread_roster(mesh: str, hosts: Iterable[str], forgotten: Sequence[str] = ()) -> None:
    """Tell those of these hosts that need no password. The others learn of a change when they next visit a host."""

    def tell(host: str) -> None:
        with ExitStack() as opened:
            if (visit := Visit(mesh, host, opened, may_ask=False)).belongs:
                visit.tell_hosts(forgotten)

    on_each(hosts, tell)
