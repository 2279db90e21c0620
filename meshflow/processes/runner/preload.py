"""In a new fork server: imports installed modules for all task processes that will be forked from it.

A fork copies neither threads nor child processes, and shares open files with its siblings. So a module whose import
leaves any of these is *refused*, and so is one that fails, or that imports code which the user may edit. An import
cannot be undone: the fork server then ends, and its node makes another one without this module.

Invariant: after `reseed`, a forked process draws other random numbers than its siblings.
"""

import atexit
import builtins
import gc
import importlib
import io
import os
import random
import signal
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from functools import cache, wraps
from importlib.machinery import PathFinder
from importlib.util import find_spec
from typing import Any, NoReturn

from meshflow.dependencies.observer import observer
from meshflow.interpreter.loaded_modules import is_installed, spec_of
from meshflow.interpreter.process_environment import assign
from meshflow.system import process_tree
from meshflow.system.file_stamps import CHANGING, FOLDER, Stamp, stamp

_METADATA = (".dist-info", ".egg-info", ".egg")


_HARMLESS_THREADS = ("jemalloc_bg_thd", "polars-ooc-clea")
"""Threads that only tidy up, by the names that the kernel shows. pyarrow and polars start them."""

_HARMLESS_FILES = ("/dev/null", "/dev/urandom", "/dev/random")

_NO_SETTINGS = ("/proc/", "/sys/", "/dev/")

_THREAD_END_S, _THREAD_POLL_S = 0.2, 0.002
"""The kernel still shows a thread for a moment after it was joined."""

_EXIT_S = 2

_MIN_RANDOM_SEED = 1 << 96
"""NumPy takes 128 bits from the system for a generator without a seed. People choose smaller numbers."""

_generators: list[Any] = []
"""The random generators that modules have created without a seed."""


class ImportRefused(Exception):
    """This process cannot be a fork server, because of the last import."""


class Preloader:
    """The imports of one fork server."""

    def __init__(self) -> None:
        self._began_ns = time.time_ns()
        self._known = dict(sys.modules)
        self._checked = set(self._known)
        self._open_files = process_tree.descriptors()
        self._read: dict[str, None] = {}
        """The files that imports have read or looked for, such as `matplotlibrc`."""
        self._listed: set[str] = set()
        """The folders that they have listed."""
        self._folders: list[str] = []
        """The temporary folders that they have made."""
        importlib.invalidate_caches()

    def add(self, name: str) -> str:
        """Import a module. Returns why it is left out; empty: it was imported.

        Raises:
            Refused: the import has made this process unfit.
        """
        try:
            spec = find_spec(top := name.partition(".")[0])
        except (ImportError, ValueError) as problem:
            return str(problem)
        if spec is None:
            return f"No module named {top!r}"
        if not _is_installed(spec):
            return "it is not an installed package, and runs bring their own version of such code"
        try:
            with self._observe_import():
                importlib.import_module(name)
        except BaseException as problem:  # An import may raise anything.
            if not (isinstance(problem, ModuleNotFoundError) and problem.name == name):
                raise ImportRefused(f"{type(problem).__name__}: {problem}") from None
            self._check()
            return str(problem)
        self._check()
        return ""

    def finish(self) -> tuple[list[Stamp], list[str]]:
        """The state of the few files that any upgrade changes, also one on another host; and the folders of all
        modules."""
        files = {name: file for name, module in self._new().items() if (file := _file_of(module))}
        settings = [path for path in self._read if not path.startswith(_NO_SETTINGS) and not is_installed(path)]
        if files and (bit_generator := getattr(sys.modules.get("numpy.random"), "BitGenerator", None)):
            generators = [each for each in gc.get_objects() if issubclass(type(each), bit_generator)]
            seeds = [getattr(getattr(each, "seed_seq", None), "entropy", None) for each in generators]
            _generators.extend(each for each, seed in zip(generators, seeds, strict=True) if _is_random_seed(seed))
        folders = [stamp(entry) for entry in sys.path if is_installed(os.path.join(entry, ""))]
        stamps = {name: stamp(file, self._began_ns) for name, file in files.items()}
        few = [each for name, each in stamps.items() if each[1] == CHANGING or _is_package(name)]
        return [*folders, *few, *map(self._stamp_of_setting, settings)], sorted({*map(os.path.dirname, files.values())})

    def _stamp_of_setting(self, path: str) -> Stamp:
        """`os.makedirs` asks whether the temporary folder exists, in which other programs keep creating files."""
        return (path, FOLDER) if path not in self._listed and os.path.isdir(path) else stamp(path)

    def _new(self) -> dict[str, Any]:
        return {name: module for name, module in sys.modules.copy().items() if name not in self._known}

    def _check(self) -> None:
        names = sys.modules.keys() - self._checked
        if not names:
            return
        self._checked |= names
        for name in names:
            if (file := _file_of(sys.modules.get(name))) and not is_installed(file):
                raise ImportRefused(f"it imports {file}, which is not installed")
        if threads := _persistent_threads():
            raise ImportRefused(f"it starts a thread ({threads[0]}), which a forked process would lack")
        if process_tree.has_children():
            raise ImportRefused("it starts another process")
        for _, file in process_tree.descriptors().items() - self._open_files.items():
            if file not in _HARMLESS_FILES:
                raise ImportRefused(f"it keeps {file} open, which all runs would share")
        for folder in filter(os.path.exists, self._folders):
            raise ImportRefused(f"it makes the folder {folder}, which all runs would share")

    @contextmanager
    def _observe_import(self) -> Iterator[None]:
        """Note what an import does besides importing."""

        def opened(file: object = None, mode: str = "r", *_: object, **__: object) -> None:
            if isinstance(file, str | os.PathLike) and "r" in mode:
                self._read[os.path.abspath(os.fsdecode(file))] = None

        def listed(path: object = ".") -> None:
            if isinstance(path, str | os.PathLike):
                self._listed.add(os.path.abspath(os.fsdecode(path)))

        def seeded(generator: random.Random, a: object = None, *_: object, **__: object) -> None:
            if a is None and type(generator) is random.Random:
                _generators.append(generator)

        with ExitStack() as watches:
            for holder, name in ((builtins, "open"), (io, "open"), (os.path, "exists"), (os.path, "isfile")):
                watches.enter_context(_intercept(holder, name, before=opened))
            for name in ("listdir", "scandir"):
                watches.enter_context(_intercept(os, name, before=listed))
            watches.enter_context(_intercept(random.Random, "seed", before=seeded))
            watches.enter_context(_intercept(tempfile, "mkdtemp", after=self._folders.append))
            yield


@cache
def cache_entry_points() -> None:
    """From now on, `importlib.metadata.entry_points` answers from memory while the same packages are installed.

    Many libraries look for plugins when they are first used: scikit-learn through narwhals, xarray, matplotlib, jax.
    For each such question Python reads a file of every installed package, which takes longer than a small run.
    """
    from importlib import metadata

    read = metadata.entry_points
    with suppress(Exception):  # The metadata of any package may be broken.
        locations, known = _package_locations(), read()

        @wraps(read)
        def entry_points(**selection: Any) -> Any:
            with observer.paused():
                is_current = selection and _package_locations() == locations
            return known.select(**selection) if is_current else read(**selection)

        metadata.entry_points = entry_points


def _package_locations() -> list[object]:
    """The finders and folders that provide packages, in a form that changes when one is installed or removed."""
    locations: list[object] = [each for each in sys.meta_path if hasattr(each, "find_distributions")]
    for entry in sys.path if PathFinder in locations else ():
        with suppress(OSError):
            if _may_have_packages(path := entry or "."):
                locations.append((entry, stamp(path)))
    return locations


def _may_have_packages(path: str) -> bool:
    return (
        is_installed(f"{path}/") or os.path.isfile(path) or any(each.endswith(_METADATA) for each in os.listdir(path))
    )


@contextmanager
def _intercept(
    holder: object, name: str, before: Callable[..., None] | None = None, after: Callable[[Any], None] | None = None
) -> Iterator[None]:
    """In this block, `before` gets the arguments of each call of a function, and `after` its result."""
    plain = getattr(holder, name)

    def call(*arguments: object, **keywords: object) -> object:
        if before is not None and getattr(holder, name) is watched:  # A module may keep this function.
            before(*arguments, **keywords)
        result = plain(*arguments, **keywords)
        if after is not None:
            after(result)
        return result

    # A function of C does not become a method if a class keeps it, and neither does a static method.
    watched = call if hasattr(plain, "__get__") else staticmethod(call)
    setattr(holder, name, watched)
    try:
        yield
    finally:
        if getattr(holder, name) is watched:
            setattr(holder, name, plain)


@contextmanager
def run_environment(variables: Mapping[bytes, bytes | None], folder: bytes) -> Iterator[None]:
    """In this block, the process has the variables and the folder of a run, and its output is dropped. The variables
    that imports set stay."""
    before = {name: os.environb.get(name) for name in variables}
    with ExitStack() as undo:
        assign(os.environb, variables.items())
        with suppress(OSError):  # The folder may be on another host.
            undo.callback(os.chdir, os.getcwd())
            os.chdir(folder)
        with open(os.devnull, "wb") as nothing:
            for fileno in (1, 2):
                undo.callback(os.close, saved := os.dup(fileno))
                undo.callback(os.dup2, saved, fileno)
                os.dup2(nothing.fileno(), fileno)
        for stream in (sys.stdout, sys.stderr):
            undo.callback(stream.flush)
        yield
        untouched = [(name, text) for name, text in before.items() if os.environb.get(name) == variables[name]]
        assign(os.environb, untouched)


def abort() -> NoReturn:
    """End a fork server that was refused. Exit handlers remove what the imports have made."""
    signal.alarm(_EXIT_S)
    atexit._run_exitfuncs()
    os._exit(1)


def reseed() -> None:
    """In a new task process: it must not draw the same random numbers as the others. `random` sees to that itself."""
    for generator in _generators:
        if isinstance(generator, random.Random):
            generator.seed()
        else:
            generator.state = type(generator)().state
    if (torch_generator := getattr(sys.modules.get("torch"), "default_generator", None)) is not None:
        torch_generator.seed()


def _is_package(name: str) -> bool:
    return "." not in name and name not in sys.stdlib_module_names


def _is_random_seed(seed: object) -> bool:
    return isinstance(seed, int) and seed >= _MIN_RANDOM_SEED


def _is_installed(spec: Any) -> bool:
    places = [spec.origin] if spec.has_location else spec.submodule_search_locations or []
    return all(is_installed(f"{place}/") for place in places)


def _file_of(module: object) -> str:
    """The file from which a module was loaded; empty: there is none."""
    spec = spec_of(module)
    return spec.origin or "" if spec is not None and spec.has_location else ""


def _persistent_threads() -> list[str]:
    """The names of other threads that matter, and that do not end for a fork, as those of OpenBLAS do."""
    if others := [each.name for each in threading.enumerate() if each is not threading.main_thread()]:
        return others
    if not _native_threads():
        return []
    if not (trial := os.fork()):
        os._exit(0)
    os.waitpid(trial, 0)
    give_up_at = time.monotonic() + _THREAD_END_S
    while (others := _native_threads()) and time.monotonic() < give_up_at:
        time.sleep(_THREAD_POLL_S)
    return others


def _native_threads() -> list[str]:
    names = []
    for thread in set(os.listdir("/proc/self/task")) - {str(os.getpid())}:
        with suppress(OSError), open(f"/proc/self/task/{thread}/comm", errors="replace") as file:
            names.append(file.read().strip())
    return [name for name in names if name not in _HARMLESS_THREADS]
