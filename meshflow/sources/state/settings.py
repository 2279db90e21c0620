"""Takes the settings of libraries (`interpreter/library_settings.py`) and the global seeds from a script or program to
its tasks and calls, and undoes those that a task has made.

Settings have flat names, such as `matplotlib.rcParams savefig.dpi` or `seed numpy.random`. Only those that differ from
the defaults are sent. A task process makes them when it has imported their library, and never imports one for this.

Invariants:
1. The settings of a script do not stay in the program that has imported it.
2. Each task finds the settings of its script, whatever earlier tasks have set. A task that sets none costs nothing.
"""

import logging
import sys
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from functools import cache, partial
from typing import Any

from meshflow.errors import PickleFailed, WorkflowImportError
from meshflow.interpreter import library_settings, process_environment
from meshflow.interpreter.import_hooks import once_imported
from meshflow.interpreter.library_settings import TABLE, Row, Unsendable, Values
from meshflow.interpreter.wrapping import wrap
from meshflow.pickling import pickler, random_streams
from meshflow.sources.state import unsent

Sent = Mapping[str, bytes]
"""Settings on their way. Each is pickled separately, because it may need its library."""

_SEED = "seed"
_SEEDERS = ("seed", "setstate", "set_state", "manual_seed", "set_rng_state", "random.manual_seed")

_loaded: dict[str, tuple[Row, Any, Values]] = {}
"""The rows whose library is imported, by name; each with its module and its defaults."""
_at_import: dict[str, Values] = {}
_is_writing = False


@cache
def watch() -> None:
    """From now on, follow the libraries that this process imports."""
    random_streams.watch()
    for row in TABLE:
        once_imported(row.module, partial(_load, row))


def _load(row: Row, module: Any) -> None:
    if row.name not in _loaded or _loaded[row.name][1] is not module:
        with suppress(Exception):  # It is an unknown version, or another module with this name.
            if row.watch is not None:
                row.watch(module)
            _at_import[row.name] = row.read(module)
            _loaded[row.name] = row, module, row.defaults(module)


def _read(name: str) -> Values:
    row, module, defaults = _loaded[name]
    try:
        return row.read(module)
    except Exception:  # torch refuses to tell a setting that was made in two ways.
        return defaults


def _differences(old: Values, new: Values) -> dict[str, Any]:
    if _are_equal(old, new):
        return {}
    return {key: new.get(key) for key in {**old, **new} if not _are_equal(old.get(key), new.get(key))}


def _are_equal(one: object, other: object) -> bool:
    try:
        return one is other or bool(one == other)
    except ValueError:  # They contain arrays.
        return False


def _write(name: str, values: Values) -> None:
    """Give these settings of a row these values."""
    global _is_writing
    row, module, _ = _loaded[name]
    now = _read(name)
    if changes := {key: value for key, value in values.items() if not _are_equal(now.get(key), value)}:
        was_writing, _is_writing = _is_writing, True
        try:
            row.write(module, changes)
        finally:
            _is_writing = was_writing


def _restore(name: str, values: Values) -> None:
    _write(name, _differences(_read(name), values))


# --- where code is sent ---


def _to_send(of_host: Mapping[str, Values] | None) -> dict[str, Any]:
    """The settings of this process, without seeds. `of_host` are those that the program around a script had; None: it
    is unknown which are its own."""
    found: dict[str, Any] = {}
    for name, (row, _, defaults) in sorted(_loaded.items()):
        if row.is_of_host and of_host is None:
            continue
        base = (of_host or {}).get(name, defaults) if row.is_of_host else defaults
        own = {f"{name} {key}".strip(): row.send(value) for key, value in _differences(base, _read(name)).items()}
        sendable = {flat: value for flat, value in sorted(own.items()) if _can_be_sent(flat, value)}
        # What was removed in favour of something that cannot be sent, such as a sink, stays.
        found |= {flat: value for flat, value in sendable.items() if value is not None or len(sendable) == len(own)}
    if "logging.handlers root" in found:  # Task processes have another default.
        found["logging.level root"] = logging.root.level
    return found


def _can_be_sent(name: str, value: object) -> bool:
    if isinstance(value, Unsendable):
        unsent.tell_of_logging(value.what)
        return False
    try:
        pickler.dumps(value)
    except PickleFailed as problem:
        unsent.tell(f"the setting {name}", f"it cannot be pickled ({problem.reason})")
        return False
    return True


def _seeded() -> dict[str, Any]:
    """The global generators that have a seed, by the names of their settings."""
    names = [name for name in random_streams.GLOBAL if name in sys.modules and random_streams.is_seeded(name)]
    return {f"{_SEED} {name}": random_streams.GLOBAL[name](sys.modules[name]) for name in names}


def _seeds() -> dict[str, str]:
    return {name: random_streams.seed_of(generator) for name, generator in _seeded().items()}


def of_program(*, is_launched: bool) -> dict[str, Any]:
    """The settings that this program has made. `is_launched`: another program runs its code."""
    watch()
    return {**_to_send(None if is_launched else {}), **_seeds()}


def is_seed(name: str) -> bool:
    """Whether this setting is the seed of a global generator."""
    return name.startswith(f"{_SEED} ")


def dumped(settings: Mapping[str, object]) -> dict[str, bytes]:
    """Settings in the form for `apply`."""
    return {name: pickler.dumps(value) for name, value in settings.items()}


class OfScript:
    """The settings that a script has made."""

    def __init__(self) -> None:
        self._own: dict[str, Values] = {}
        self._seeds: list[Callable[[], None]] = []
        self._of_host: dict[str, Values] = {}

    @contextmanager
    def in_force(self) -> Iterator[None]:
        """Within the block, this process has them, and they may be changed."""
        watch()
        before = self._of_host = {name: _read(name) for name in [*_loaded]}
        seeds = {name: random_streams.saved(name) for name in random_streams.GLOBAL if name in sys.modules}
        of_host = [name.partition(" ")[2] for name in _seeded()]
        for name in of_host:
            random_streams.unseed(name)
        for name, values in self._own.items():
            _write(name, values)
        for restore in self._seeds:
            restore()
        try:
            yield
        finally:
            for name in [*_loaded]:
                self._own[name] = _differences(first := before.get(name, _at_import[name]), _read(name))
                if self._own[name]:
                    with suppress(Exception):  # A sink of loguru cannot always be added again.
                        _restore(name, first)
            seeded = [name.partition(" ")[2] for name in _seeded()]
            self._seeds = [*map(random_streams.saved, seeded)]
            for name in dict.fromkeys([*seeded, *of_host]):
                seeds.get(name, partial(random_streams.unseed, name))()

    def values(self) -> dict[str, Any]:
        """The settings for its tasks. Must be called within `in_force`."""
        return {**_to_send(self._of_host), **_seeds()}


_for_calls: tuple[object, dict[str, bytes]] = None, {}
"""The last stamps of all rows, and the settings at that time."""


def for_calls(*, is_launched: bool) -> tuple[Sent, list[random_streams.Stream]]:
    """The settings that this thread of the program has now, and its global generators that have a seed. This is quick
    if nothing has changed, and then the first result is the same object."""
    global _for_calls
    watch()
    seeded = {name: random_streams.Stream(each, random_streams.call_seed(each)) for name, each in _seeded().items()}
    seeds = {name: stream.seed for name, stream in seeded.items()}
    try:
        stamps: object = [(row.stamp or row.read)(module) for row, module, _ in [*_loaded.values()]], seeds
    except Exception:  # As in `_read`.
        stamps = object()
    last = _for_calls
    if not _are_equal(stamps, last[0]):
        last = _for_calls = stamps, dumped({**_to_send(None if is_launched else {}), **seeds})
    return last[1], [*seeded.values()]


# --- in a task process ---

_applied: Sent = {}
_replaced: dict[str, Values] = {}
"""The values that the applied settings have replaced, by row."""
undo: dict[object, Callable[[], object]] = {}
"""The functions that undo what the running task has set."""


def serve(is_by_task: Callable[[], bool]) -> None:
    """From now on, this process runs tasks. `is_by_task` tells whether a task runs, and imports no module."""

    def note(key: str, saved: Callable[[], Callable[[], object]]) -> None:
        if key not in undo and not _is_writing and is_by_task():
            undo[key] = dict  # Reading may call a setter.
            undo[key] = saved()

    def imported(row: Row, module: Any) -> None:
        if row.name in _loaded:
            for path in row.setters:
                wrap(module, path, before=partial(note, row.name, lambda: partial(_restore, row.name, _read(row.name))))
            _apply_row(row.name)

    def imported_generator(name: str, module: Any) -> None:
        for path in _SEEDERS:
            wrap(module, path, before=partial(note, name, lambda: partial(random_streams.unseed, name)))
        _apply_seed(name)

    once_imported("dotenv.main", process_environment.let_dotenv_look_beside)
    library_settings.is_import = lambda: not _is_writing and not is_by_task()
    watch()
    for row in TABLE:
        once_imported(row.module, partial(imported, row))
    for name in random_streams.GLOBAL:
        once_imported(name, partial(imported_generator, name))


def apply(sent: Sent) -> None:
    """From now on, this process has these settings, in place of those that it got before.

    Raises:
        WorkflowImportError: one of them is not possible here.
    """
    global _applied
    if sent is _applied:
        return
    before, _applied = _applied, sent
    if sent == before:
        return
    while _replaced:
        _write(*_replaced.popitem())
    try:
        apply_again()
    except WorkflowImportError:
        _applied = {}  # The next task must fail too.
        raise
    for name in random_streams.GLOBAL:
        if name in sys.modules and before.get(f"{_SEED} {name}") != sent.get(f"{_SEED} {name}"):
            _apply_seed(name)


def applied_seeds() -> list[bytes]:
    """The global seeds that this process has got."""
    return [each for name, each in sorted(_applied.items()) if is_seed(name)]


def apply_again() -> None:
    """Make the settings again, after the import of a module that the script had imported before it made them."""
    for name in [*_loaded] if _applied else ():
        _apply_row(name)


def _apply_row(name: str) -> None:
    named = {key: each for flat, each in _applied.items() for row, _, key in [flat.partition(" ")] if row == name}
    if named:
        now = _read(name)
        _replaced.setdefault(name, {key: now.get(key) for key in named})
        try:
            _write(name, {key: pickler.loads(each) for key, each in named.items()})
        except Exception as exc:  # A library may raise anything.
            raise WorkflowImportError(
                f"the script has set {name} {', '.join(named)}, which fails here: {pickler.reason_of(exc)}"
            ) from exc


def _apply_seed(name: str) -> None:
    seed = _applied.get(f"{_SEED} {name}")
    random_streams.adopt_global(name, None if seed is None else pickler.loads(seed))


def undo_all() -> bool:
    """Undo what the last task has set. False: this has failed."""
    try:
        for put_back in [*undo.values()]:
            put_back()
    except Exception:  # Any version of a library may raise any error.
        return False
    undo.clear()
    return True
