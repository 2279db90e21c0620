"""How the loop of a client waits for its descriptors, on every system."""

import os
import select
import selectors
import socket
import threading
from collections.abc import Iterable
from contextlib import suppress

from meshflow.system.platforms import IS_LINUX


class Wakeup:
    """A descriptor that becomes readable when `set` is called. Any thread may call it at any time, even after the
    wakeup was closed: another file may have the same descriptor number by then, and is not touched."""

    def __init__(self) -> None:
        """Raises OSError: no descriptors are left."""
        self._lock = threading.RLock()  # The garbage collector may call `set` at any moment.
        self._pair = () if IS_LINUX else socket.socketpair()
        for end in self._pair:
            end.setblocking(False)
        self._fileno = self._pair[0].fileno() if self._pair else os.eventfd(0, os.EFD_NONBLOCK | os.EFD_CLOEXEC)

    def fileno(self) -> int:
        """The descriptor to wait for; -1 once closed."""
        return self._fileno

    def set(self) -> None:
        """Wake the waiting thread. If no thread is waiting, the next wait ends at once."""
        with self._lock:
            if self._fileno < 0:
                return
            if not self._pair:
                os.eventfd_write(self._fileno, 1)
                return
            with suppress(BlockingIOError):  # It is readable already.
                self._pair[1].send(b"\0")

    def clear(self) -> None:
        """Make the descriptor unreadable until the next `set`."""
        with suppress(BlockingIOError):
            if not self._pair:
                os.eventfd_read(self._fileno)
            while self._pair and self._pair[0].recv(4096):
                pass

    def close(self) -> None:
        """Close the descriptor."""
        with self._lock:
            for end in self._pair:
                end.close()
            if self._fileno >= 0 and not self._pair:
                os.close(self._fileno)
            self._fileno = -1


class Poll:
    """Waits for single descriptors and for whole selectors. Linux can wait for the descriptor of a selector; on other
    systems, `select` gets the content of the selectors each time."""

    def __init__(self) -> None:
        self._poll = select.poll() if IS_LINUX else None
        self._descriptors: dict[int, None] = {}
        self._selectors: dict[int, selectors.BaseSelector] = {}

    def register(self, fileno: int) -> None:
        """Wait until this descriptor is readable."""
        self._descriptors[fileno] = None
        if self._poll is not None:
            self._poll.register(fileno, select.POLLIN)

    def unregister(self, fileno: int) -> None:
        """Wait for it no longer."""
        del self._descriptors[fileno]
        if self._poll is not None:
            self._poll.unregister(fileno)

    def register_selector(self, selector: selectors.DefaultSelector) -> int:
        """Wait until something in it is ready. Returns the number by which `wait` reports this."""
        if IS_LINUX:
            self.register(selector.fileno())
            return selector.fileno()
        number = -1 - len(self._selectors)
        self._selectors[number] = selector
        return number

    def wait(self, timeout_ms: int) -> set[int]:
        """The descriptors and selectors that are ready within this time."""
        if self._poll is not None:
            return {fileno for fileno, _ in self._poll.poll(timeout_ms)}
        with selectors.DefaultSelector() as selector:
            for fileno, events, number in self._everything():
                selector.register(fileno, events, number)
            return {key.data for key, _ in selector.select(timeout_ms / 1000)}

    def _everything(self) -> Iterable[tuple[int, int, int]]:
        for fileno in self._descriptors:
            yield fileno, selectors.EVENT_READ, fileno
        for number, selector in self._selectors.items():
            for key in selector.get_map().values():
                yield key.fd, key.events, number
