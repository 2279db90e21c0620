"""What a task process does now: its stack, its programs, and the memory and CPU of all of them.

Reading a process blocks while it hangs in the kernel. So a thread does it, for which nobody waits long.
"""

import asyncio
import threading
import time
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from typing import TypeVar

from meshflow.protocol.client_messages import Vitals
from meshflow.system import process_tree, stacks
from meshflow.system.control_groups import read, read_numbers

T = TypeVar("T")

_SAMPLE_S = 0.25
_MAX_PROGRAMS = 5
_KIB = 1024


def read_stack(pid: int, then: Callable[[str], object]) -> None:
    """Call `then` once in this event loop, soon, with the stack of a process and the names of its programs."""

    def describe() -> str:
        programs = ", ".join(_programs(pid))
        return "\n".join(filter(None, (stacks.stacks_of(pid), programs and f"Its programs: {programs}")))

    _aside(describe, "", then)


def read_vitals(number: int, pid: int, then: Callable[[Vitals], object]) -> None:
    """The same with the answer to an AskVitals."""
    late = Vitals(number, pid, stack="the process cannot be read now: it hangs in the kernel, or its host is too busy")
    _aside(lambda: _vitals(number, pid), late, then)


def _vitals(number: int, pid: int) -> Vitals:
    stack = stacks.stacks_of(pid)
    began_at, before_s = time.monotonic(), sum(map(process_tree.cpu_s, process_tree.tree_of(pid)))
    time.sleep(_SAMPLE_S)
    tree = process_tree.tree_of(pid)
    cpus = max(0.0, sum(map(process_tree.cpu_s, tree)) - before_s) / (time.monotonic() - began_at)
    memory_bytes = sum(read_numbers(f"/proc/{each}", "smaps_rollup").get("Pss:", 0) for each in tree) * _KIB
    return Vitals(number, pid, memory_bytes, round(cpus, 2), _programs(pid), stack)


def _programs(pid: int) -> tuple[str, ...]:
    names = Counter(read(f"/proc/{each}", "comm").strip() for each in process_tree.tree_of(pid)[1:])
    return tuple(name if count == 1 else f"{name} ({count})" for name, count in names.items() if name)[:_MAX_PROGRAMS]


def _aside(work: Callable[[], T], late: T, then: Callable[[T], object]) -> None:
    loop = asyncio.get_running_loop()
    waiting = [then]

    def finish(result: T) -> None:
        timer.cancel()
        if waiting:
            waiting.pop()(result)

    def run() -> None:
        result = work()
        with suppress(RuntimeError):  # The node has ended.
            loop.call_soon_threadsafe(finish, result)

    timer = loop.call_later(stacks.LIMIT_S + 2 * _SAMPLE_S, finish, late)
    with suppress(RuntimeError):  # There is no room for a thread.
        threading.Thread(target=run, name="meshflow-vitals", daemon=True).start()
