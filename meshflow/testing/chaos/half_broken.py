"""An experiment in which one of three hosts only half works.

The fault lasts longer than a run may stand still, and until all runs have ended in spite of it, because its end would
hide a delay. Runs are submitted all the time, and `meshflow status` is asked whether it names the host.
"""

import json
import sys
import time
from collections.abc import Iterator, Mapping
from contextlib import ExitStack
from typing import Any

from meshflow.store.base import Store
from meshflow.testing.chaos.checker import MAX_HALF_BROKEN_PAUSE_S
from meshflow.testing.chaos.experiment import SUBMITTER
from meshflow.testing.chaos.faults import apply
from meshflow.testing.chaos.history import Applied, Proved, Reported
from meshflow.testing.chaos.hosts import ChaosFailed
from meshflow.testing.chaos.plans import DATA_FILE
from meshflow.testing.chaos.schedule import Fault, Round
from meshflow.testing.chaos.three_hosts import WRITER, ThreeHosts

_LONG, _READER = "long", "reads"

_STEP_S = 3.0
"""The time between two submissions during the fault."""

_PATIENCE_S = 2 * MAX_HALF_BROKEN_PAUSE_S
"""The time after the last submission at which the fault ends, even if runs have not."""

_USUAL_WARNING = "one_store_host"


class HalfBrokenExperiment(ThreeHosts):
    """The mesh and its faults. As after `meshflow up`, each node has its log on the disk of its host."""

    _HAS_REAL_DISKS = True

    _last_fault: Fault | None = None

    def _open_store(self, cleanup: ExitStack) -> Store:
        for host in self._hosts.nodes:
            (host.host.home / DATA_FILE).parent.mkdir()
            (host.host.home / DATA_FILE).write_text("1", "ascii")
        return super()._open_store(cleanup)

    def _play(self, round_: Round) -> str:
        victim = self._victim(round_)
        others = [host for host in self._hosts.nodes if host is not victim]
        # A warning may outlast the fault of an earlier round.
        stale = self._complaints() if self._last_fault not in (None, round_.fault) else []
        self._last_fault = round_.fault
        if round_.fault is Fault.DEAF_NEWCOMER:
            victim.stop()
        self._submit(round_, (_LONG, _LONG, WRITER, *round_.before[:2]))
        self._submitter.await_idle(_PATIENCE_S)
        time.sleep(round_.lead_s)
        began = time.monotonic()
        peers = [others[round_.choice // 2 % 2]] if round_.fault is Fault.CUT_LINK else []
        fault = apply(round_.fault, [victim, *peers], round_.choice, lambda: None)
        try:
            self._history.append(
                Applied(began, round_.number, round_.fault.value, round_.victim.value, fault.nodes, is_partial=True)
            )
            for kind in (_READER, *round_.before[2:], _READER):
                self._submit(round_, [kind])
                time.sleep(_STEP_S)
            naming = [text for text in self._complaints() if text not in stale and any(map(text.count, fault.nodes))]
            self._history.append(Reported(time.monotonic(), round_.number, bool(naming), "; ".join(naming)))
            self._has_ended_within(_PATIENCE_S)
            self._history.append(Proved(time.monotonic(), round_.number, *fault.prove()))
        finally:
            fault.heal()
        held_s = time.monotonic() - began
        if not victim.is_running:
            victim.restart()
        what = f"{round_.fault.value} of {' and '.join(fault.nodes)} ({round_.victim.value}) for {held_s:.1f} s"
        return f"{what}; the mesh was whole {self._recover(round_):.1f} s later"

    def _complaints(self) -> list[str]:
        joins = f"MESHFLOW_MESH__JOIN={','.join(each.address for each in self._hosts.nodes)}"
        command = ("env", joins, sys.executable, "-P", "-m", "meshflow", "status", "-o", "json")
        try:
            return [*complaints(json.loads(self._hosts.all[SUBMITTER].host.run(*command)))]
        except ChaosFailed:
            return []


def complaints(status: Mapping[str, Any]) -> Iterator[str]:
    """What the JSON of `meshflow status` says is wrong, which includes a gateway, because these hosts share a network.
    Nodes that have left or were replaced do not count."""
    yield from (each["text"] for each in status["warnings"] if each["code"] != _USUAL_WARNING)
    nodes = [each for each in status["nodes"]["items"] if each["state"] != "left"]
    alive = {each["name"] for each in nodes if each["state"] == "alive"}
    yield from (f"node {each['name']} is {each['state']}" for each in nodes if each["name"] not in alive)
    yield from (f"node {each['name']} has a gateway" for each in nodes if each["state"] == "alive" and each["gateway"])
