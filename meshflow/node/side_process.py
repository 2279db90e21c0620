"""The one way to start a process beside a node, to exchange lines of JSON with it, and to end it.

Invariants:
1. The node never waits for it, so a disk or a scheduler that hangs blocks only that process.
2. It has the code and the module path of its node (`system/pinned_code.py`).
3. It ends with its node in every case, because its standard input then ends.
"""

import asyncio
from asyncio.subprocess import PIPE, Process
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from typing import Any

from meshflow.protocol.structs import to_line
from meshflow.system import pinned_code

_KILLED_S = 1.0
"""The longest wait for a killed process. It may hang in the kernel."""


class SideProcess:
    """The pipes of a running process."""

    def __init__(self, process: Process) -> None:
        assert process.stdin is not None
        assert process.stdout is not None
        self.process, self.input, self.output = process, process.stdin, process.stdout

    def send(self, value: object) -> None:
        """Write a line for `from_line`. Unlike arguments, it cannot be read by other users of the host."""
        self.input.write(to_line(value).encode() + b"\n")

    async def ask(self, value: object) -> bytes:
        """Send a line, and return the next one of the process.

        Raises:
            OSError: it has ended.
            ValueError: its line is too long.
        """
        self.send(value)
        line = await self.output.readline()
        if not line:
            raise OSError(f"its process has ended with exit code {await self.process.wait()}")
        return line

    async def end(self, grace_s: float) -> None:
        """Close its input, and kill it if it has not ended after this time."""
        self.input.close()
        with suppress(TimeoutError):
            await asyncio.wait_for(self.process.wait(), grace_s)
            return
        with suppress(ProcessLookupError):
            self.process.kill()
        with suppress(TimeoutError):
            await asyncio.wait_for(self.process.wait(), _KILLED_S)


def program_of(module: str) -> str:
    """The program for `python -c` that calls `main` of a module of MeshFlow."""
    return f"from meshflow.{module} import main; main()"


@asynccontextmanager
async def side_process(
    module: str, *arguments: str, grace_s: float | None = 0.0, **options: Any
) -> AsyncIterator[SideProcess]:
    """A process that runs `main` of a module during this block. Then it has `grace_s` to end by itself; None: any time,
    and nobody waits for it. `options` are those of `asyncio.create_subprocess_exec`.

    Raises:
        OSError: no further process can be started.
    """
    command = pinned_code.command(program_of(module), *arguments)
    # The node handles Ctrl-C at its terminal.
    process = await asyncio.create_subprocess_exec(*command, stdin=PIPE, stdout=PIPE, start_new_session=True, **options)
    side = SideProcess(process)
    try:
        yield side
    finally:
        if grace_s is None:
            side.input.close()
        else:
            await side.end(grace_s)
