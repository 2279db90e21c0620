"""Hooks that run as soon as a module is imported, so that MeshFlow need not import it in advance."""

import sys
from collections.abc import Callable, Sequence
from importlib.abc import Loader, MetaPathFinder
from importlib.machinery import ModuleSpec, PathFinder
from types import ModuleType
from typing import Any

_hooks: dict[str, list[Callable[[Any], None]]] = {}


def when_imported(name: str, hook: Callable[[Any], None]) -> None:
    """Call `hook` with the module of that name after its import."""
    if _finder not in sys.meta_path:
        sys.meta_path.insert(0, _finder)
    _hooks.setdefault(name, []).append(hook)


def once_imported(name: str, hook: Callable[[Any], None]) -> None:
    """The same, but at once if the module is there already."""
    when_imported(name, hook)
    if (module := sys.modules.get(name)) is not None:
        hook(module)


def run_import_hooks(module: ModuleType) -> None:
    """Call the functions that wait for this module."""
    for hook in _hooks.get(module.__name__, ()):
        hook(module)


class _Finder(MetaPathFinder):
    def find_spec(self, name: str, path: Sequence[str] | None, target: ModuleType | None = None) -> ModuleSpec | None:
        """Called by `importlib`. Finds only the modules that functions wait for."""
        if name not in _hooks:
            return None
        spec = PathFinder.find_spec(name, path, target)
        if spec is not None and spec.loader is not None:
            spec.loader = _HookLoader(spec.loader)
        return spec


_finder = _Finder()


class _HookLoader(Loader):
    def __init__(self, loader: Loader) -> None:
        self._loader = loader

    def create_module(self, spec: ModuleSpec) -> ModuleType | None:
        """Does the same as the original loader."""
        return self._loader.create_module(spec)

    def exec_module(self, module: ModuleType) -> None:
        """Does the same as the original loader, and then calls the registered functions."""
        if module.__spec__ is not None:  # Programs that look for its files use its loader.
            module.__loader__ = module.__spec__.loader = self._loader
        self._loader.exec_module(module)
        run_import_hooks(module)
