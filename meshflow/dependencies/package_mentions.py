"""The coarse rule for editable packages that a command may use without an import statement.

Any language, tool or configuration file can start a package, but must name the package or one of its console scripts.
So a package counts as a whole if such a word occurs. Code that unpickles, or imports by computed names, may use any.
"""

import os
import time
from collections.abc import Collection, Iterator, Sequence
from functools import lru_cache

from meshflow.dependencies.editable_installs import (
    MODULE_ENDS,
    EditableInstalls,
    editable_modules_of_submitter,
    modules_in_package,
)
from meshflow.dependencies.named_files import names_in, read_text
from meshflow.interpreter import outline
from meshflow.sources import importer
from meshflow.sources.source_files import PACKAGE, top_of

IMPORTING_CALLS = (
    *(f"{module}.load" for module in ("pickle", "cloudpickle", "dill", "joblib", "torch")),
    *("pickle.loads", "read_pickle", "hydra.main", "hydra.compose", "entry_points"),
)
"""These import the modules that data names."""


def own_packages(python: str) -> set[str]:
    """The top-level modules that this Python or the submitter has as editable, or that were sent for commands."""
    roots = importer.active.roots_for_commands if importer.active is not None else ()
    sent = (top_of(entry) for root in roots for entry in names_in(root) if _is_importable(f"{root}/{entry}"))
    return {*_editable_in(python, int(time.monotonic())), *editable_modules_of_submitter(), *sent}


@lru_cache(maxsize=16)
def _editable_in(python: str, _second: int) -> set[str]:
    """The instances of a step that start within a second share the search."""
    return EditableInstalls(python).packages()


def _is_importable(path: str) -> bool:
    return path.endswith(MODULE_ENDS) or os.path.exists(path + PACKAGE)


def modules_of_console_scripts(python: str, words: Collection[str]) -> Iterator[str]:
    """What those console scripts of this Python import whose names are among the words."""
    folder = os.path.dirname(python)
    for name in names_in(folder):
        if name in words and read_text(f"{folder}/{name}").startswith("#!"):
            yield from outline.of_file(f"{folder}/{name}").imported()


def modules_in(top: str, folders: Sequence[str]) -> Iterator[str]:
    """The names of a package and of all its modules, if it may be in these folders."""
    yield top
    for folder in folders:
        for path in modules_in_package(folder + PACKAGE):
            yield top + path[len(folder) :].partition(".")[0].removesuffix("/__init__").replace("/", ".")
