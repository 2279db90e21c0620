"""With a restart at any step, the calls of a program have the effects that they have in plain Python."""

import random
from pathlib import Path

import pytest

from meshflow.protocol.records import State
from tests.restarts.programs import FOOTER, HEADER, LEAVES, Behaviour, Ledger, in_plain_python, open_tasks, program
from tests.skips import LONG

OWNER = ("workflow", "dag")
WORKER = ("task",)
INTERRUPTIONS = ("kill", "sigterm", "drain", "takeover", "outage")


class Operator:
    """Runs a program on one owner and one worker, and replaces them."""

    def __init__(self, mesh, client, folder, seed):
        self.source = program(seed)
        print(self.source.removeprefix(LEAVES))
        self.expected = in_plain_python(self.source, folder)
        Path("flow.py").write_text(HEADER + self.source + FOOTER)
        self._mesh = mesh
        self._client = client
        self._folder = folder

    def check(self, interruptions):
        """They are given by their steps. Returns the number of steps."""
        mesh = self._mesh
        mesh.reset()
        self._owner = mesh.start(*OWNER)
        self._worker = mesh.start(*WORKER)
        ledger = Ledger(self._folder)
        run = self._client.submit("flow.py", {"folder": str(self._folder)})
        first_step = mesh.step_count

        def has_ended():
            ledger.serve(run, mesh.time_out)
            return mesh.has_ended(run)

        print(interruptions)
        for step, kind in sorted(interruptions.items()):
            mesh.work_until(lambda step=step: has_ended() or mesh.step_count >= first_step + step)
            is_worker_owner = mesh.cores[self._worker].owner.manages(f"{run.id}/main:1")
            if kind == "outage" or (is_worker_owner and kind in ("kill", "sigterm")):
                # Nobody is left who knows of an end that is not logged yet.
                mesh.interrupted |= open_tasks(run)
            self._interrupt(kind)
        try:
            mesh.work_until(has_ended)
        finally:
            print(ledger.lines(), open_tasks(run))
        result = run.result() if run.state is State.COMPLETED else None
        assert Behaviour(ledger.effects(mesh.interrupted), result) == self.expected, run.reason
        assert not run.view().outcome.notes
        return mesh.step_count - first_step

    def _interrupt(self, kind):
        mesh = self._mesh
        if kind in ("takeover", "outage"):
            mesh.kill(self._owner)
        if kind != "takeover":
            {"sigterm": mesh.terminate, "drain": mesh.drain}.get(kind, mesh.kill)(self._worker)
            self._worker = mesh.start(*WORKER)
        if kind in ("takeover", "outage"):
            self._owner = mesh.start(*OWNER)


@pytest.mark.parametrize("seed", range(16))
def test_restarts_at_some_steps(mesh, client, tmp_path, seed):
    operator = Operator(mesh, client, tmp_path / "effects", seed)
    draw = random.Random(seed)
    steps = range(1, 3 * len(operator.expected.effects) + 2)
    for kind in INTERRUPTIONS:
        operator.check({draw.choice(steps): draw.choice(INTERRUPTIONS), draw.choice(steps): kind})


@LONG
@pytest.mark.parametrize("kind", INTERRUPTIONS)
@pytest.mark.parametrize("seed", range(20))
def test_a_restart_at_every_step(mesh, client, tmp_path, seed, kind):
    operator = Operator(mesh, client, tmp_path / "effects", seed)
    for step in range(1, operator.check({})):
        operator.check({step: kind})
