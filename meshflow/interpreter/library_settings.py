"""The table of settings that libraries keep for a whole process. `sources/state/settings.py` uses it to take those of a
script to its tasks, and to undo those of a task. To support another library, add a row.

No library is imported here: a row gets its module when the user's code has imported it.
"""

import logging
import os
import sys
import warnings
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import cache
from typing import Any, NamedTuple
from weakref import WeakSet

from meshflow.interpreter import early_loggers, outline, process_environment, user_code
from meshflow.interpreter.wrapping import wrap

Values = Mapping[str, Any]
"""Settings by their names. A missing one is the same as None."""


class Unsendable(NamedTuple):
    """Stands for a value that other processes cannot have."""

    what: str


class SettingGroup(NamedTuple):
    """The settings of one kind."""

    name: str
    """The beginning of their names; it has no spaces."""
    module: str
    read: Callable[[Any], Values]
    write: Callable[[Any, Values], object]
    """Gets only the values that change."""
    defaults: Callable[[Any], Values]
    setters: tuple[str, ...]
    """Functions in the module, one of which is called before any change."""
    version: Callable[[Any], object] | None = None
    """A value that changes with the settings, if `read` is too slow for each call."""
    watch: Callable[[Any], None] | None = None
    """Prepares the module for `read`."""
    serialize: Callable[[Any], object] = lambda value: value
    """A value in the form in which another process gets it."""
    is_host_owned: bool = False
    """Whether programs that run the code of others, such as pytest, set these for their own use."""


is_import: Callable[[], bool] = process_environment.is_package_importing
"""Whether a change that is made now belongs to the import of a module, which makes it in other processes too."""


def _single_setting(
    name: str, module: str, get: Callable[[Any], object], setter: str, default: object, *, is_host_owned: bool = False
) -> SettingGroup:
    """The row of one value, which a function of the module sets."""
    return SettingGroup(
        name,
        module,
        lambda module: {"": get(module)},
        lambda module, values: getattr(module, setter)(values[""]),
        lambda _: {"": default},
        (setter,),
        is_host_owned=is_host_owned,
    )


# --- warnings ---

_Filter = tuple[Any, ...]

_import_filters: dict[int, _Filter] = {}
"""By `id`, because a task may set an equal filter."""
_DEFAULT_FILTERS = {
    ("default", "DeprecationWarning", "__main__"),
    *(("ignore", f"{each}Warning", None) for each in ("Deprecation", "PendingDeprecation", "Import", "Resource")),
}


class _Category(type):
    """A class of warnings that is known only by its name, so that a filter does not import its package."""

    def __subclasscheck__(cls, other: type) -> bool:
        return any((each.__module__, each.__name__) == (cls.__module__, cls.__name__) for each in other.__mro__)


def _watch_filters(module: Any) -> None:
    running_imports = sys.modules["_frozen_importlib"]._module_locks

    def on_add(*_: object, append: bool) -> None:
        if running_imports and is_import():  # pandas adds filters all the time, and `is_import` walks the stack.
            created = module.filters[-1 if append else 0]
            _import_filters[id(created)] = created

    for each in module.filters:
        if is_import() or (each[1] is None and (each[0], each[2].__name__, each[3]) in _DEFAULT_FILTERS):
            _import_filters[id(each)] = each
    _initial_filters.extend(_import_filters.values())
    wrap(module, "_add_filter", after=on_add)


_initial_filters: list[_Filter] = []


def _read_filters(module: Any) -> Values:
    own = [
        (action, _text(message), category.__module__, category.__name__, _text(where), line)
        for each in module.filters
        if id(each) not in _import_filters and each is not outline.QUIET
        for action, message, category, where, line in [each]
    ]
    is_reset = bool(_initial_filters) and not any(each in module.filters for each in _initial_filters)
    return {"filters": tuple(own) or None, "reset": is_reset or None}


def _text(pattern: Any) -> str:
    return str(getattr(pattern, "pattern", pattern) or "")


def _write_filters(module: Any, values: Values) -> None:
    wanted = {**_read_filters(module), **values}
    others = [each for each in module.filters if id(each) in _import_filters]
    others += [each for each in _initial_filters if each not in others]
    module.resetwarnings()
    module.filters[:] = [] if wanted["reset"] else others
    for action, message, module_name, name, where, line in reversed(wanted["filters"] or ()):
        category = getattr(sys.modules["builtins"], name) if module_name == "builtins" else _category(module_name, name)
        warnings.filterwarnings(action, message, category, where, line)
        _import_filters.pop(id(module.filters[0]), None)


@cache
def _category(module: str, name: str) -> Any:
    return _Category(name, (Warning,), {"__module__": module})


# --- logging ---

_import_levels: dict[str, int] = {}
_import_handlers: "WeakSet[logging.Handler]" = WeakSet()
_log_changes = [0]

_STREAMS = ("stderr", "stdout")


def _watch_loggers(module: Any) -> None:
    def on_set_level(_: object, logger: logging.Logger, *__: object, **___: object) -> None:
        _log_changes[0] += 1
        if is_import() and logger is not logging.root:
            _import_levels[logger.name] = logger.level

    def on_add(_: object, logger: logging.Logger, hdlr: logging.Handler) -> None:
        _log_changes[0] += 1
        if is_import() and logger is not logging.root:
            _import_handlers.add(hdlr)

    for name, logger in _loggers().items():  # Nobody knows who has made these.
        if (package := sys.modules.get(name.partition(".")[0])) is not None and not user_code.is_own(package):
            _import_handlers.update(logger.handlers)
    wrap(module, "Logger.setLevel", after=on_set_level)
    wrap(module, "Logger.addHandler", after=on_add)
    wrap(module, "Logger.removeHandler", before=lambda: _log_changes.append(_log_changes.pop() + 1))


def _loggers() -> dict[str, logging.Logger]:
    found = {"root": logging.root, **logging.root.manager.loggerDict}
    return {name: each for name, each in found.items() if isinstance(each, logging.Logger)}


def _read_levels(_: object) -> Values:
    levels = {name: each.level for name, each in _loggers().items() if not name.startswith("meshflow")}
    return {name: level for name, level in levels.items() if level != _import_levels.get(name, 0)}


def _write_levels(_: object, values: Values) -> None:
    for name, level in values.items():
        early_loggers.logger(name).level = _import_levels.get(name, 0) if level is None else level
        early_loggers.repeat_after_import(name, _write_levels, level)
    logging.root.manager._clear_cache()  # type: ignore[attr-defined]
    _log_changes[0] += 1


def _read_handlers(_: object) -> Values:
    found: dict[str, object] = {}
    for name, logger in _loggers().items():
        own = [each for each in logger.handlers if each not in _import_handlers]
        if own := [each for each in own if type(each) is not logging.NullHandler]:
            found[name] = tuple(own), logger.propagate
    return found


def _serialize_handlers(value: tuple[tuple[logging.Handler, ...], bool] | None) -> object:
    if value is None:
        return None
    serialized = []
    for handler in value[0]:
        formatter = handler.formatter or logging.Formatter()
        if type(handler) is logging.FileHandler:
            target = handler.baseFilename
        elif type(handler) is logging.StreamHandler:
            target = _stream_name(handler.stream)
        else:
            target = ""
        if not target or handler.filters or type(formatter) is not logging.Formatter:
            return Unsendable(f"the log handler {handler!r}")
        style = {logging.StrFormatStyle: "{", logging.StringTemplateStyle: "$"}.get(type(formatter._style), "%")
        serialized.append((target, handler.level, formatter._fmt, formatter.datefmt, style))
    return tuple(serialized), value[1]


def _stream_name(stream: object) -> str:
    return next((name for name in _STREAMS if stream in (getattr(sys, name), getattr(sys, f"__{name}__"))), "")


def _write_handlers(module: Any, values: Values) -> None:
    before = _read_handlers(module)
    for name, value in values.items():
        logger, (handlers, propagates) = early_loggers.logger(name), value or ((), True)
        early_loggers.repeat_after_import(name, _write_handlers, value)
        old = before.get(name, [()])[0]
        new = [each if isinstance(each, logging.Handler) else _handler(*each) for each in handlers]
        logger.handlers = [*(each for each in logger.handlers if each not in old), *new]
        logger.propagate = propagates
        for each in old:
            each.flush()
    _log_changes[0] += 1


def _handler(target: str, level: int, *form: Any) -> logging.Handler:
    handler: logging.Handler = logging.StreamHandler(sys.stdout if target == "stdout" else sys.stderr)
    if target not in _STREAMS:
        with suppress(OSError):  # The folder is on another host, so the lines go to the output of the task.
            handler = logging.FileHandler(target)
    handler.setLevel(level)
    handler.setFormatter(logging.Formatter(*form))
    return handler


# --- loguru ---

_sinks: dict[int, tuple[object, ...]] = {0: ("stderr", ())}
"""The arguments with which each sink was added, by its number."""


def _watch_sinks(module: Any) -> None:
    def on_add(number: int, _: object, sink: Any, **options: object) -> None:
        target = os.path.abspath(sink) if isinstance(sink, str | os.PathLike) else _stream_name(sink) or sink
        _sinks[number] = target, tuple(each for each in options.items() if each[0] != "mode")

    wrap(module, "_logger.Logger.add", after=on_add)


def _numbered_sinks(module: Any) -> dict[int, tuple[str, object]]:
    """The name and the arguments of each sink."""
    found: dict[int, tuple[str, object]] = {}
    for number, handler in module.logger._core.handlers.items():
        sink = _sinks.get(number, Unsendable(f"the sink {handler._name} of loguru"))
        name = sink[0] if number in _sinks and isinstance(sink[0], str) else str(handler._name)
        count = sum(each.startswith(f"{name} ") for each, _ in found.values())
        found[number] = f"{name} {count + 1}", sink
    return found


def _write_sinks(module: Any, values: Values) -> None:
    for number, (name, _) in _numbered_sinks(module).items():
        if name in values:
            module.logger.remove(number)
    for target, options in filter(None, values.values()):
        module.logger.add(getattr(sys, target) if target in _STREAMS else target, **dict(options))


# --- others ---

_CONTEXT = {"prec": 28, "rounding": "ROUND_HALF_EVEN", "Emin": -999999, "Emax": 999999, "capitals": 1, "clamp": 0}


def _read_context(module: Any) -> Values:
    context = getattr(module.getcontext, "__wrapped__", module.getcontext)()
    traps = tuple(sorted(signal.__name__ for signal, is_set in context.traps.items() if is_set))
    return {**{name: getattr(context, name) for name in _CONTEXT}, "traps": traps}


def _write_context(module: Any, values: Values) -> None:
    wanted = {**_read_context(module), **values}
    module.setcontext(module.Context(**{**wanted, "traps": [getattr(module, name) for name in wanted["traps"]]}))


_CATEGORIES = ("LC_COLLATE", "LC_MONETARY", "LC_NUMERIC", "LC_TIME")


def _read_locale(module: Any) -> Values:
    return {name: module._setlocale(getattr(module, name)) for name in (*_CATEGORIES, "LC_CTYPE")}


_PRINT_OPTIONS = {
    **{"edgeitems": 3, "threshold": 1000, "floatmode": "maxprec", "precision": 8, "suppress": False, "linewidth": 75},
    **{"nanstr": "nan", "infstr": "inf", "sign": "-", "legacy": False},
}

_FILE_BACKENDS = ("agg", "cairo", "pdf", "pgf", "ps", "svg")
_DISPLAY_SETTINGS = ("backend", "backend_fallback", "interactive")


def _figure_settings(settings: Any) -> Values:
    # A list may be changed in place.
    found = {name: value.copy() if type(value) is list else value for name, value in dict.items(settings)}
    return {name: value for name, value in found.items() if name not in _DISPLAY_SETTINGS}


def _read_backend(module: Any) -> Values:
    name = dict.get(module.rcParams, "backend")
    return {"": name.lower()} if isinstance(name, str) and name.lower() in _FILE_BACKENDS else {}


def _read_pandas(module: Any) -> Values:
    config = module._config.config
    return {name: root[key] for name in config._registered_options for root, key in [config._get_root(name)]}


def _leaves(options: dict[str, Any]) -> list[object]:
    return [_leaves(each) if type(each) is dict else each for each in options.values()]


def _write_pandas(module: Any, values: Values) -> None:
    with warnings.catch_warnings(action="ignore"):  # Of options that will be removed.
        for name, value in values.items():
            module.set_option(name, value)


def _deterministic(torch: Any) -> tuple[bool, bool]:
    return torch.are_deterministic_algorithms_enabled(), torch.is_deterministic_algorithms_warn_only_enabled()


def _write_attributes(target: object, values: Values) -> None:
    for name, value in values.items():
        setattr(target, name, value)


_CUDNN = {"enabled": True, "benchmark": False, "deterministic": False}
_TENSOR_PRINT = {"precision": 4, "threshold": 1000, "edgeitems": 3, "linewidth": 80, "sci_mode": None}
_JAX = {"jax_enable_x64": False, "jax_debug_nans": False, "jax_default_matmul_precision": None, "jax_platforms": None}
"""jax does not keep its defaults. If a program has imported it before MeshFlow looks, only these are compared."""

TABLE = (
    SettingGroup(
        "warnings",
        "warnings",
        _read_filters,
        _write_filters,
        lambda _: {},
        ("_add_filter", "resetwarnings"),
        version=lambda module: [*module.filters],
        watch=_watch_filters,
        is_host_owned=True,
    ),
    SettingGroup(
        "logging.level",
        "logging",
        _read_levels,
        _write_levels,
        lambda _: {"root": logging.WARNING},
        ("Logger.setLevel",),
        version=lambda _: _log_changes[0],
        watch=_watch_loggers,
        is_host_owned=True,
    ),
    SettingGroup(
        "logging.handlers",
        "logging",
        _read_handlers,
        _write_handlers,
        lambda _: {},
        ("Handler.__init__", "Logger.addHandler", "Logger.removeHandler"),
        version=lambda _: _log_changes[0],
        serialize=_serialize_handlers,
        is_host_owned=True,
    ),
    _single_setting(
        "logging.disable", "logging", lambda module: module.root.manager.disable, "disable", 0, is_host_owned=True
    ),
    SettingGroup(
        "decimal",
        "decimal",
        _read_context,
        _write_context,
        lambda _: {**_CONTEXT, "traps": ("DivisionByZero", "InvalidOperation", "Overflow")},
        ("getcontext", "setcontext"),
        version=lambda module: repr(module.getcontext()),
    ),
    SettingGroup(
        "locale",
        "locale",
        _read_locale,
        lambda module, values: [module.setlocale(getattr(module, name), each) for name, each in values.items()],
        lambda module: {**_read_locale(module), **dict.fromkeys(_CATEGORIES, "C")},
        ("setlocale",),
        version=lambda module: module._setlocale(module.LC_ALL),
    ),
    _single_setting(
        "sys.recursionlimit", "sys", lambda _: sys.getrecursionlimit(), "setrecursionlimit", 1000, is_host_owned=True
    ),
    _single_setting(
        "sys.int_max_str_digits", "sys", lambda _: sys.get_int_max_str_digits(), "set_int_max_str_digits", 4300
    ),
    _single_setting("socket.timeout", "socket", lambda module: module.getdefaulttimeout(), "setdefaulttimeout", None),
    _single_setting(
        "csv.field_size_limit", "csv", lambda _: sys.modules["_csv"].field_size_limit(), "field_size_limit", 131072
    ),
    SettingGroup(
        "multiprocessing.start_method",
        "multiprocessing",
        lambda module: {"": getattr(module.context._default_context._actual_context, "_name", None)},
        lambda module, values: module.set_start_method(values[""], force=True),
        lambda _: {},
        ("get_context", "get_start_method", "context.DefaultContext.get_context"),
        is_host_owned=True,
    ),
    SettingGroup(
        "numpy.seterr",
        "numpy",
        lambda numpy: numpy.geterr(),
        lambda numpy, values: numpy.seterr(**values),
        lambda _: {"divide": "warn", "over": "warn", "under": "ignore", "invalid": "warn"},
        ("seterr",),
    ),
    SettingGroup(
        "numpy.printoptions",
        "numpy",
        lambda numpy: numpy.get_printoptions(),
        lambda numpy, values: numpy.set_printoptions(**{**numpy.get_printoptions(), **values}),
        lambda _: _PRINT_OPTIONS,
        ("set_printoptions",),
    ),
    SettingGroup(
        "matplotlib.rcParams",
        "matplotlib",
        lambda module: _figure_settings(module.rcParams),
        lambda module, values: dict.update(module.rcParams, values),
        lambda module: _figure_settings(module.rcParamsDefault),  # A file `matplotlibrc` beside the script counts too.
        ("RcParams.__setitem__", "RcParams._update_raw"),
        version=lambda module: [*dict.values(module.rcParams)],
    ),
    SettingGroup(
        "matplotlib.use",
        "matplotlib",
        _read_backend,
        lambda module, values: values[""] and module.use(values[""]),
        lambda _: {},
        ("use",),
    ),
    SettingGroup(
        "pandas.options",
        "pandas",
        _read_pandas,
        _write_pandas,
        lambda module: {name: each.defval for name, each in module._config.config._registered_options.items()},
        ("_config.config._get_registered_option",),
        version=lambda module: _leaves(module._config.config._global_config),
    ),
    SettingGroup(
        "sklearn.config",
        "sklearn",
        lambda module: module.get_config(),
        lambda module, values: module.set_config(**values),
        lambda module: {**module._config._global_config},
        ("set_config", "_config.set_config"),
    ),
    SettingGroup(
        "mpmath",
        "mpmath",
        lambda module: {"prec": module.mp.prec},
        lambda module, values: _write_attributes(module.mp, values),
        lambda _: {"prec": 53},
        ("ctx_mp_python.PythonMPContext.__setattr__",),
    ),
    SettingGroup(
        "torch.default_dtype",
        "torch",
        lambda torch: {"": str(torch.get_default_dtype()).removeprefix("torch.")},
        lambda torch, values: torch.set_default_dtype(getattr(torch, values[""])),
        lambda _: {"": "float32"},
        ("set_default_dtype",),
    ),
    _single_setting(
        "torch.grad_enabled", "torch", lambda torch: torch.is_grad_enabled(), "set_grad_enabled", True
    )._replace(setters=("set_grad_enabled.__init__",)),
    _single_setting(
        "torch.float32_matmul_precision",
        "torch",
        lambda torch: torch.get_float32_matmul_precision(),
        "set_float32_matmul_precision",
        "highest",
    ),
    SettingGroup(
        "torch.deterministic_algorithms",
        "torch",
        lambda torch: {"": _deterministic(torch)},
        lambda torch, values: torch.use_deterministic_algorithms(values[""][0], warn_only=values[""][1]),
        lambda _: {"": (False, False)},
        ("use_deterministic_algorithms",),
    ),
    SettingGroup(
        "torch.backends.cudnn",
        "torch",
        lambda torch: {name: getattr(torch.backends.cudnn, name) for name in _CUDNN},
        lambda torch, values: _write_attributes(torch.backends.cudnn, values),
        lambda _: _CUDNN,
        ("backends.ContextProp.__set__",),
    ),
    SettingGroup(
        "torch.printoptions",
        "torch",
        lambda torch: {name: getattr(torch._tensor_str.PRINT_OPTS, name) for name in _TENSOR_PRINT},
        lambda torch, values: _write_attributes(torch._tensor_str.PRINT_OPTS, values),
        lambda _: _TENSOR_PRINT,
        ("set_printoptions",),
    ),
    SettingGroup(
        "jax.config",
        "jax",
        lambda jax: {**jax.config.values},
        lambda jax, values: [jax.config.update(name, value) for name, value in values.items()],
        lambda jax: {**jax.config.values, **_JAX},
        ("_src.config.Config.update",),
    ),
    SettingGroup(
        "loguru",
        "loguru",
        lambda module: dict(_numbered_sinks(module).values()),
        _write_sinks,
        lambda _: {"stderr 1": _sinks[0]},
        ("_logger.Logger.add", "_logger.Logger.remove"),
        version=lambda module: [*module.logger._core.handlers],
        watch=_watch_sinks,
    ),
)
