"""Shares the instruments of a host between the nodes of a mesh and `meshflow run`, and stores their last holders.

Each unit has a folder `NAME/NUMBER` with these files:

    offered    locked by the node of the mesh that offers the unit, so that its other nodes get other numbers
    used       locked by the node whose tasks may use the unit; it contains the run that has got the unit last
    next       locked by a node that waits for `used`, which nobody takes without it; so nodes take turns
    holders    a line for each of the last holders (`core/limits/instruments.py`)

Invariants:
1. A node unlocks `used` only when no process is left that may be connected to the instrument.
2. The disk has forgotten a holder before another job starts. A lost line only makes a caller repeat its calls.
"""

import itertools
import os
from collections.abc import Callable, Container, Iterable
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import IO

from meshflow.core.limits.instruments import Instruments
from meshflow.event_log import log_problem
from meshflow.ids import RunId, is_calls, workflow_of
from meshflow.protocol.attempts import Attempt
from meshflow.protocol.needs import Unit
from meshflow.protocol.structs import Struct, msgspec
from meshflow.system.file_locks import is_locked, try_lock

_FOLDER = "instruments.d"
_OFFERED = "offered"
_USED = "used"
_NEXT = "next"
_HOLDERS = "holders"

_KEPT_POLLS = 3
"""A lock waits this long for its job. Owners repeat their wants once a second."""


class _Lock(Struct, frozen=False):
    file: IO[bytes]
    polls_left: int = _KEPT_POLLS


def offered_units(locks: Path, name: str) -> list[Path]:
    """The folders of the units that running nodes offer. `locks` is the `lock_folder` of their mesh."""
    return sorted(path.parent for path in (locks / _FOLDER / name).glob(f"*/{_OFFERED}") if is_locked(path))


class HostInstruments(Instruments):
    """`locks` is the `lock_folder` of the mesh. The node of a command uses the units that the mesh offers."""

    def __init__(self, locks: Path, *, is_command: bool) -> None:
        super().__init__()
        self._locks = locks
        self._is_command = is_command
        self._folders: dict[Unit, Path] = {}
        self._offered = ExitStack()
        self._used: dict[Unit, _Lock] = {}
        self._awaited: dict[Unit, _Lock] = {}
        self._refused: dict[Unit, int] = {}
        """The units that others have, each with the polls for which the status still says so."""
        self._has_warned = False

    # --- locks ---

    def offer(self, units: Iterable[Unit]) -> None:
        """The node has these units."""
        with suppress(OSError):  # `acquire` reports it.
            for unit in units:
                self._folder(unit)

    def _folder(self, unit: Unit) -> Path:
        if unit not in self._folders:
            numbered = (self._locks / _FOLDER / unit.name / str(number) for number in itertools.count())
            preferred = offered_units(self._locks, unit.name) if self._is_command else []
            self._folders[unit] = next(filter(self._claim, itertools.chain(preferred, numbered)))
        return self._folders[unit]

    def _claim(self, folder: Path) -> bool:
        if folder in self._folders.values():
            return False
        folder.mkdir(parents=True, exist_ok=True)
        if self._is_command:
            return True
        file = try_lock(folder / _OFFERED)
        if file is not None:
            self._offered.enter_context(file)
            self._offered.callback(_withdraw_offer, folder)
        return file is not None

    def acquire(self, unit: Unit, *, is_booked: bool = False) -> bool:
        """See `Instruments`. If the disk allows no locks, the node works without."""
        if unit in self._used:
            return is_booked or self._used[unit].polls_left > 0 or not self._is_wanted(unit)
        try:
            self._lock(unit)
        except OSError as problem:
            self._warn(problem)
            return True
        self._refused[unit] = 0 if unit in self._used else _KEPT_POLLS
        return unit in self._used

    def _lock(self, unit: Unit) -> None:
        folder = self._folder(unit)
        turn = self._awaited[unit].file if unit in self._awaited else try_lock(folder / _NEXT)
        if turn is None:
            return
        self._awaited[unit] = _Lock(turn)
        file = try_lock(folder / _USED)
        if file is not None:
            self._used[unit] = _Lock(file)
            self._awaited.pop(unit).file.close()

    def _is_wanted(self, unit: Unit) -> bool:
        return is_locked(self._folders[unit] / _NEXT)

    def poll(
        self, busy: Container[Unit], connected: Container[str | Unit], disconnect: Callable[[Unit], object]
    ) -> None:
        """Give up the locks that are not needed; to be called once a second. Jobs and bookings have the `busy` units,
        and processes have had the `connected` ones. `disconnect` ends the idle processes of a unit."""
        self._refused = {unit: left - 1 for unit, left in self._refused.items() if left}
        for unit, lock in [*self._awaited.items()]:
            lock.polls_left -= 1
            if lock.polls_left <= 0:
                self._awaited.pop(unit).file.close()
        for unit, lock in [*self._used.items()]:
            lock.polls_left -= 1
            if lock.polls_left > 0 or unit in busy:
                continue
            if unit not in connected:
                self._used.pop(unit).file.close()
            elif self._is_wanted(unit):
                disconnect(unit)

    @property
    def held_elsewhere(self) -> list[tuple[str, str]]:
        """See `Instruments`."""
        found = []
        for unit in [unit for unit, polls_left in self._refused.items() if polls_left]:
            with suppress(OSError):
                found.append((unit.name, (self._folders[unit] / _USED).read_text(errors="replace") or "another run"))
        return found

    def close(self) -> None:
        """Give up all locks."""
        for lock in (*self._used.values(), *self._awaited.values()):
            lock.file.close()
        self._offered.close()

    def _warn(self, problem: OSError) -> None:
        if not self._has_warned:
            log_problem(f"other processes of this host cannot see which instruments this node uses: {problem}")
        self._has_warned = True

    # --- the last holders ---

    def assign(self, attempt: Attempt, unit: Unit, depth: int) -> None:
        """See `Instruments`."""
        super().assign(attempt, unit, depth)
        if depth or unit not in self._used:
            return
        lock = self._used[unit]
        lock.polls_left = 0
        with suppress(OSError):
            self._forget_unoffered(unit)
            lock.file.truncate(0)
            lock.file.write(b"a call" if is_calls(attempt.run) else f"run {workflow_of(attempt.run)}".encode())

    def _forget_unoffered(self, unit: Unit) -> None:
        """A node that has started before its predecessor had ended has another number for the same instrument."""
        for folder in {*self._folders[unit].parent.iterdir()} - {*self._folders.values()}:
            if not is_locked(folder / _OFFERED) and not is_locked(folder / _USED):
                self._keep_lines(folder / _HOLDERS, 0)

    def _read(self, unit: Unit) -> list[Attempt]:
        try:
            lines = (self._folder(unit) / _HOLDERS).read_bytes().splitlines()
        except OSError:
            return []
        return [*map(_holder_in, lines)]

    def _append(self, unit: Unit, holder: Attempt) -> None:
        with suppress(OSError), (self._folder(unit) / _HOLDERS).open("ab") as file:
            file.write(msgspec.json.encode(holder) + b"\n")

    def _truncate(self, unit: Unit, count: int) -> None:
        if unit in self._folders:
            self._keep_lines(self._folders[unit] / _HOLDERS, count)

    def _keep_lines(self, path: Path, count: int) -> None:
        try:
            with path.open("r+b") as file:
                lines = file.readlines()
                if len(lines) > count:
                    file.truncate(sum(map(len, lines[:count])))
                    os.fsync(file.fileno())
        except FileNotFoundError:
            pass
        except OSError as problem:
            self._warn(problem)


def _withdraw_offer(folder: Path) -> None:
    """An instrument that was never used leaves no file on its host."""
    with suppress(OSError):
        (folder / _OFFERED).unlink()


def _holder_in(line: bytes) -> Attempt:
    try:
        return msgspec.json.decode(line, type=Attempt)
    except (ValueError, msgspec.DecodeError):  # A crash has cut the line, which now matches no task.
        return Attempt(RunId(""), 0, 0, 0)
