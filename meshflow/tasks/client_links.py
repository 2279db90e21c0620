"""What a script without declared files finds beside itself if its project is on a client (`docs/internals/client.md`).

The script runs from a temporary copy. There, each other name of the client is a link into the stand-in, so a listing
is complete, and a use is noticed.
"""

import os
from collections.abc import Collection, Iterator
from contextlib import contextmanager

from meshflow.dependencies import states
from meshflow.dependencies.observer import observer
from meshflow.errors import WorkflowError
from meshflow.protocol.project import behind_stand_ins
from meshflow.system import lookup_watch
from meshflow.tasks.step_scripts import StepScripts
from meshflow.volumes.keys import format_keys, trees_of

_CACHE = "__pycache__"


class ClientLinks:
    """For the folder `copy`, which has the scripts with these `keys`."""

    def __init__(self, task: str, scripts: StepScripts, keys: Collection[str], copy: str, stand_in: str) -> None:
        self._task = task
        self._scripts = scripts
        self._keys = keys
        self._copy = copy
        self._stand_in = stand_in
        self._project = behind_stand_ins[stand_in]
        self._trees = {tree for key in keys for tree in ("", *trees_of(key))}

    @contextmanager
    def in_place(self) -> Iterator[None]:
        """The commands run within this block.

        Raises:
            WorkflowError: they have removed one of the names, or have made a folder.
        """
        with observer.paused():
            linked = self._link()
            watch = self._watch_listings(linked)
        states.hidden_links = frozenset(f"{self._copy}/{key}" for key in linked)
        try:
            yield
        finally:
            states.hidden_links = frozenset()
            with observer.paused():
                watch.stop()
                changed = self._unlink(linked, watch.listed)
        if changed:
            raise WorkflowError(
                f"task {self._task!r} has removed or made {format_keys(changed, 3)} only beside a copy of its script, "
                f"because the project is {self._project.host.place}; declare its files in inputs= and outputs="
            )

    def _link(self) -> list[str]:
        """Returns the keys of the links."""
        project = self._project
        top = self._scripts.project
        at_top = [f"{project.path}/{os.fsdecode(name)}" for name in project.names]
        submitted = [
            f"{top}/{tree}{entry.name}"
            for tree in self._trees
            for entry in states.entries_of(f"{self._scripts.folder}/{tree}")
        ]
        linked = []
        for path in (*at_top, *map(os.fsdecode, project.beside_scripts), *submitted):
            key = path.removeprefix(f"{top}/")
            is_beside = key[: key.rfind("/") + 1] in self._trees and not key.endswith(_CACHE)
            if is_beside and not os.path.lexists(f"{self._copy}/{key}"):
                os.symlink(f"{self._stand_in}/{os.path.relpath(path, project.path)}", f"{self._copy}/{key}")
                linked.append(key)
        return linked

    def _watch_listings(self, linked: Collection[str]) -> lookup_watch.LookupWatch:
        """`find -type f` skips links without following them. Python lists the folder of its script for imports."""
        has_imports = any(key.endswith(".py") for key in self._keys)
        is_watched = not has_imports and lookup_watch.sees_listings(self._copy)
        folders = {os.path.dirname(f"{self._copy}/{key}") for key in linked if is_watched}
        watch = lookup_watch.LookupWatch((), folders, self._copy)
        watch.start()
        return watch

    def _unlink(self, linked: Collection[str], listed: Collection[str]) -> list[str]:
        """Our own look at the copy would follow the links. Returns the missing ones, and the new folders."""
        changed = []
        for key in linked:
            path = f"{self._copy}/{key}"
            if not os.path.islink(path):
                changed.append(key)
                continue
            if os.path.dirname(path) in listed:
                os.path.exists(path)  # It counts as a use.
            os.unlink(path)
        for tree in self._trees:
            entries = states.entries_of(f"{self._copy}/{tree}")
            folders = [f"{tree}{each.name}/" for each in entries if each.is_dir(follow_symlinks=False)]
            changed += [each for each in folders if each not in self._trees]
        return changed
