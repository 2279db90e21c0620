"""An alarm wakes, is quiet again, and harms nobody after its end."""

import os
import select

from meshflow.session.connection.loop import Wakeup


def rings(wakeup: Wakeup) -> bool:
    """Whether who waits is woken."""
    return bool(select.select([wakeup], [], [], 0)[0])


def test_it_rings_until_it_is_told_to_be_quiet() -> None:
    wakeup = Wakeup()
    assert not rings(wakeup)
    wakeup.set()
    wakeup.set()
    assert rings(wakeup)
    wakeup.clear()
    wakeup.clear()
    assert not rings(wakeup)
    wakeup.close()


def test_who_rings_late_does_not_write_to_what_has_its_descriptor_now() -> None:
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
