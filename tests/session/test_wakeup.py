"""An alarm wakes, is quiet again, and harms nobody after its end."""

import os
import select

from meshflow.system.waiting import Wakeup


def rings(wakeup: Wakeup) -> bool:
    """Whether who waits is woken."""
    return bool(select.select([wakeup], [], [], 0)[0])


def test_wakeup_stays_readable_until_cleared() -> None:
    wakeup = Wakeup()
    assert not rings(wakeup)
    wakeup.set()
    wakeup.set()
    assert rings(wakeup)
    wakeup.clear()
    wakeup.clear()
    assert not rings(wakeup)
    wakeup.close()


def test_wakeup_after_close_does_not_write_to_reused_descriptor() -> None:
    reader, writer = os.pipe()
    wakeup = Wakeup()
    fileno = wakeup.fileno()
    wakeup.close()
    wakeup.close()
    os.dup2(writer, fileno)
    wakeup.set()
    os.close(fileno)
    os.close(writer)
    assert os.read(reader, 8) == b""
    os.close(reader)
