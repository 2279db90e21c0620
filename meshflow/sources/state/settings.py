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
from collections.abc import Callable, Container, Iterator, Mapping
from contextlib import contextmanager, suppress
from functools import cache, partial
from typing import Any

from meshflow.errors import PickleFailed, WorkflowImportError
from meshflow.interpreter import library_settings, process_environment
from meshflow.interpreter.import_hooks import once_imported
from meshflow.interpreter.library_settings import TABLE, SettingGroup, Unsendable, Values
from meshflow.interpreter.wrapping import wrap
from meshflow.pickling import pickler, random_streams
from meshflow.sources.state import unsent

PickledSettings = Mapping[str, bytes]
"""Settings on their way. Each is pickled separately, because it may need its library."""

_SEED = "seed"
_SEEDERS = ("seed", "setstate", "set_state", "manual_seed", "set_rng_state", "random.manual_seed")

_loaded: dict[str, tuple[SettingGroup, Any, Values]] = {}
"""The rows whose library is imported, by name; each with its module and its defaults."""
_at_import: dict[str, Values] = {}
_is_writing = False


@cache
def watch() -> None:
    """From now on, follow the libraries that this process imports."""
    random_streams.watch()
    for group in TABLE:
        once_imported(group.module, partial(_load, group))


def _load(group: SettingGroup, module: Any) -> None:
    if group.name not in _loaded or _loaded[group.name][1] is not module:
        with suppress(Exception):  # It is an unknown version, or another module with this name.
            if group.watch is not None:
                group.watch(module)
            _at_import[group.name] = group.read(module)
            _loaded[group.name] = group, module, group.defaults(module)


def _read(name: str) -> Values:
    group, module, defaults = _loaded[name]
    try:
        return group.read(module)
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
    group, module, _ = _loaded[name]
    now = _read(name)
    if changes := {key: value for key, value in values.items() if not _are_equal(now.get(key), value)}:
        was_writing, _is_writing = _is_writing, True
        try:
            group.write(module, changes)
        finally:
            _is_writing = was_writing


def _restore(name: str, values: Values) -> None:
    if changed := _differences(_read(name), values):
        _write(name, changed)


# --- where code is sent ---


def _sendable_settings(host_settings: Mapping[str, Values] | None) -> dict[str, Any]:
    """The settings of this process, without seeds. `host_settings` are those that the program around a script had;
    None: it is unknown which are its own."""
    found: dict[str, Any] = {}
    for name, (group, _, defaults) in sorted(_loaded.items()):
        if group.is_host_owned and host_settings is None:
            continue
        base = (host_settings or {}).get(name, defaults) if group.is_host_owned else defaults
        own = {
            f"{name} {key}".strip(): group.serialize(value) for key, value in _differences(base, _read(name)).items()
        }
        sendable = {flat: value for flat, value in sorted(own.items()) if _can_be_sent(flat, value)}
        # What was removed in favour of something that cannot be sent, such as a sink, stays.
        found |= {flat: value for flat, value in sendable.items() if value is not None or len(sendable) == len(own)}
    if "logging.handlers root" in found:  # Task processes have another default.
        found["logging.level root"] = logging.root.level
    return found


def _can_be_sent(name: str, value: object) -> bool:
    if isinstance(value, Unsendable):
        unsent.warn_of_logging(value.what)
        return False
    try:
        pickler.dumps(value)
    except PickleFailed as problem:
        unsent.warn(f"the setting {name}", f"it cannot be pickled ({problem.reason})")
        return False
    return True


def _seeded_generators() -> dict[str, Any]:
    """The global generators that have a seed, by the names of their settings."""
    names = [name for name in random_streams.GLOBAL if name in sys.modules and random_streams.is_seeded(name)]
    return {f"{_SEED} {name}": random_streams.GLOBAL[name](sys.modules[name]) for name in names}


def _seeds() -> dict[str, str]:
    return {name: random_streams.seed_of(generator) for name, generator in _seeded_generators().items()}


def program_settings(*, is_launched: bool) -> dict[str, Any]:
    """The settings that this program has made. `is_launched`: another program runs its code."""
    watch()
    return {**_sendable_settings(None if is_launched else {}), **_seeds()}


def is_seed(name: str) -> bool:
    """Whether this setting is the seed of a global generator."""
    return name.startswith(f"{_SEED} ")


def dump(settings: Mapping[str, object]) -> dict[str, bytes]:
    """Settings in the form for `apply`."""
    return {name: pickler.dumps(value) for name, value in settings.items()}


def restore(settings: Mapping[str, object]) -> None:
    """Make the settings from `ScriptSettings.values` in the libraries that are imported. The settings that belong to
    the program around a script, such as its logging, stay as they are."""
    by_group: dict[str, dict[str, object]] = {}
    for flat, value in settings.items():
        name, _, key = flat.partition(" ")
        if name in _loaded and not _loaded[name][0].is_host_owned:
            by_group.setdefault(name, {})[key] = value
    for name, values in by_group.items():
        _write(name, values)


class ScriptSettings:
    """The settings that a script has made."""

    def __init__(self) -> None:
        self._own: dict[str, Values] = {}
        self._seeds: list[Callable[[], None]] = []
        self._host_settings: dict[str, Values] = {}

    @contextmanager
    def applied(self) -> Iterator[None]:
        """Within the block, this process has them, and they may be changed."""
        watch()
        before = self._host_settings = {name: _read(name) for name in [*_loaded]}
        seeds = {name: random_streams.save_global(name) for name in random_streams.GLOBAL if name in sys.modules}
        host_settings = [name.partition(" ")[2] for name in _seeded_generators()]
        for name in host_settings:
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
            seeded = [name.partition(" ")[2] for name in _seeded_generators()]
            self._seeds = [*map(random_streams.save_global, seeded)]
            for name in dict.fromkeys([*seeded, *host_settings]):
                seeds.get(name, partial(random_streams.unseed, name))()

    def values(self) -> dict[str, Any]:
        """The settings for its tasks. Must be called within `applied`."""
        return {**_sendable_settings(self._host_settings), **_seeds()}


_call_cache: tuple[object, dict[str, bytes]] = None, {}
"""The last stamps of all rows, and the settings at that time."""


def for_calls(*, is_launched: bool) -> tuple[PickledSettings, list[random_streams.Stream]]:
    """The settings that this thread of the program has now, and its global generators that have a seed. This is quick
    if nothing has changed, and then the first result is the same object."""
    global _call_cache
    watch()
    seeded = {
        name: random_streams.Stream(each, random_streams.call_seed(each)) for name, each in _seeded_generators().items()
    }
    seeds = {name: stream.seed for name, stream in seeded.items()}
    try:
        stamps: object = [(group.version or group.read)(module) for group, module, _ in [*_loaded.values()]], seeds
    except Exception:  # As in `_read`.
        stamps = object()
    last = _call_cache
    if not _are_equal(stamps, last[0]):
        last = _call_cache = stamps, dump({**_sendable_settings(None if is_launched else {}), **seeds})
    return last[1], [*seeded.values()]


# --- in a task process ---

_applied: PickledSettings = {}
_replaced: dict[str, Values] = {}
"""The values that the applied settings have replaced, by row."""
undo: dict[object, Callable[[], object]] = {}
"""The functions that undo what the running task has set."""
_before_task: dict[str, Values] = {}
"""The settings that the rows in `undo` had."""


def install_task_hooks(is_task_running: Callable[[], bool]) -> None:
    """From now on, this process runs tasks. `is_task_running` tells whether a task runs, and imports no module."""

    def record_undo(key: str, saved: Callable[[], Callable[[], object]]) -> None:
        if key not in undo and not _is_writing and is_task_running():
            undo[key] = dict  # Reading may call a setter.
            undo[key] = saved()

    def on_import(group: SettingGroup, module: Any) -> None:
        def saved() -> Callable[[], None]:
            _before_task[group.name] = _read(group.name)
            return partial(_restore, group.name, _before_task[group.name])

        if group.name in _loaded:
            for path in group.setters:
                wrap(module, path, before=partial(record_undo, group.name, saved))
            _apply_group(group.name)

    def on_generator_import(name: str, module: Any) -> None:
        for path in _SEEDERS:
            wrap(module, path, before=partial(record_undo, name, lambda: partial(random_streams.unseed, name)))
        _apply_seed(name)

    once_imported("dotenv.main", process_environment.patch_dotenv_search)
    library_settings.is_import = lambda: not _is_writing and not is_task_running()
    watch()
    for group in TABLE:
        once_imported(group.module, partial(on_import, group))
    for name in random_streams.GLOBAL:
        once_imported(name, partial(on_generator_import, name))


def apply(pickled: PickledSettings) -> None:
    """From now on, this process has these settings, in place of those that it got before.

    Raises:
        WorkflowImportError: one of them is not possible here.
    """
    global _applied
    if pickled is _applied:
        return
    before, _applied = _applied, pickled
    if pickled == before:
        return
    while _replaced:
        _write(*_replaced.popitem())
    try:
        reapply()
    except WorkflowImportError:
        _applied = {}  # The next task must fail too.
        raise
    for name in random_streams.GLOBAL:
        if name in sys.modules and before.get(f"{_SEED} {name}") != pickled.get(f"{_SEED} {name}"):
            _apply_seed(name)


def applied_seeds() -> list[bytes]:
    """The global seeds that this process has got."""
    return [each for name, each in sorted(_applied.items()) if is_seed(name)]


def reapply() -> None:
    """Make the settings again, after the import of a module that the script had imported before it made them."""
    if _applied:
        for name in [*_loaded]:
            _apply_group(name)


def _apply_group(name: str) -> None:
    values = {key: each for flat, each in _applied.items() for group, _, key in [flat.partition(" ")] if group == name}
    if values:
        now = _read(name)
        _replaced.setdefault(name, {key: now.get(key) for key in values})
        try:
            _write(name, {key: pickler.loads(each) for key, each in values.items()})
        except Exception as exc:  # A library may raise anything.
            raise WorkflowImportError(
                f"the script has set {name} {', '.join(values)}, which fails here: {pickler.format_error(exc)}"
            ) from exc


def _apply_seed(name: str) -> None:
    seed = _applied.get(f"{_SEED} {name}")
    random_streams.register_global(name, None if seed is None else pickler.loads(seed))


def changed_by_task(skipped: Container[str]) -> list[str]:
    """The names of the rows whose settings the running task has changed, apart from logging and the like."""
    names = [name for name in [*_before_task] if name in undo and name not in skipped]
    return [
        name for name in names if not _loaded[name][0].is_host_owned and _differences(_before_task[name], _read(name))
    ]


def undo_all() -> bool:
    """Undo what the last task has set. False: this has failed."""
    try:
        for restore in [*undo.values()]:
            restore()
    except Exception:  # Any version of a library may raise any error.
        return False
    undo.clear()
    return True
