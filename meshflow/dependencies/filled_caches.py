"""Which cached functions have loaded what, so that a changed list of results does not cost the load of a model."""

import gc
import os
from collections import Counter
from collections.abc import Collection, Iterable
from typing import Any
from weakref import WeakSet

from meshflow.dependencies.literals import refers_to_any, texts_in, with_imported
from meshflow.dependencies.paths import WORKING_FOLDER
from meshflow.models import task_notes
from meshflow.protocol.outcomes import Note, Topic

_REPEATED_LOADS = 3


class FilledCaches:
    """Those of one process, also of functions that are no longer watched."""

    def __init__(self) -> None:
        self._functions: WeakSet[Any] = WeakSet()
        self._loaders: dict[str, WeakSet[Any]] = {}
        """By the name of a dependency."""

    def add(self, functions: Iterable[Any]) -> None:
        """These have been executed."""
        self._functions.update(functions)

    def add_loaders(self, name: str, functions: Iterable[Any]) -> None:
        """These may have kept something from the dependency with this name."""
        self._loaders.setdefault(name, WeakSet()).update(functions)

    def clear(self, names: Collection[str] | None = None) -> set[str]:
        """Clear the functions that have used these dependencies, or that may call such a function; None: all. Returns
        the names from which no cached function has anything left."""
        loaders = {each for name in (self._loaders if names is None else names) for each in self._loaders.get(name, ())}
        callers = {each for each in self._functions if names is None or refers_to_any(with_imported([each]), loaders)}
        cleared = loaders | callers
        for each in cleared:
            each.cache_clear()
        unused = {name for name, functions in self._loaders.items() if cleared.issuperset(functions)}
        for name in unused:
            del self._loaders[name]
        return unused


def note_loads_per_folder(function: Any) -> None:
    """Tell the user if a step has filled a cached function with a path that earlier ones had in their own folders."""
    paths = [text for text in texts_in(gc.get_referents(function)) if WORKING_FOLDER in text]
    if max(Counter(map(os.path.basename, paths)).values(), default=0) >= _REPEATED_LOADS:
        task_notes.add(Note(Topic.LOADED_PER_FOLDER, f"{getattr(function, '__name__', 'a function')}()"))
