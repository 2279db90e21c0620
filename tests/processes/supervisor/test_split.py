"""What a timer knows of a pack does not outlive it."""

import asyncio
import gc
import os
import weakref
from types import SimpleNamespace
from typing import cast

from meshflow.processes.supervisor.assignment import Assignment
from meshflow.processes.supervisor.split import divide, watch
from meshflow.processes.supervisor.task_process import TaskProcess


class Pack:
    """As much of an `Assignment` as is looked at."""

    first_number = 1
    timeout: asyncio.TimerHandle | None = None


def test_ended_pack_is_freed_without_gc() -> None:
    loop = asyncio.new_event_loop()
    process = cast(
        TaskProcess, SimpleNamespace(progress=SimpleNamespace(started_count=lambda _: 1, halt=lambda _: None))
    )
    gc.disable()
    try:
        ended, parted = Pack(), Pack()
        watch(loop, process, cast(Assignment, ended), os.getpid(), print)
        assert ended.timeout is not None
        ended.timeout.cancel()
        divide(loop, process, cast(Assignment, parted), lambda _count: loop.stop())
        loop.run_forever()
        there = [weakref.ref(ended), weakref.ref(parted)]
        del ended, parted
        assert [each() for each in there] == [None, None]
    finally:
        gc.enable()
        loop.close()
