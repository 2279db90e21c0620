"""What runs when a block is left."""

import multiprocessing
from pathlib import Path

from meshflow.system.reaper import run_at_exit
from tests.patience import PATIENCE_S


def test_cleanup_command_does_not_wait_for_process_forked_in_block(tmp_path: Path) -> None:
    """A program may start a pool or a manager there, and end it later."""
    done = tmp_path / "done"
    context = multiprocessing.get_context("fork")
    gate, held = context.Pipe()
    forked = context.Process(target=held.recv)
    with run_at_exit(["touch", str(done)], PATIENCE_S):
        forked.start()
    try:
        assert done.exists()
        assert forked.is_alive()
    finally:
        gate.send("go")
        forked.join()
