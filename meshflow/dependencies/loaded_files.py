"""The files from which the values in a task process were loaded, and whether they have changed since.

If a file changes within a run or a program, plain Python keeps the old value, but a process that starts later loads the
new one. So cached functions load again, variables keep their values, and the user gets a note in both cases.
"""

import os
from collections.abc import Container, Iterable, Sequence

from meshflow.dependencies import states
from meshflow.dependencies.check import ON_DISK, current_state, first_change, own_view
from meshflow.dependencies.paths import CodeVersion
from meshflow.dependencies.recording import UNSTABLE
from meshflow.dependencies.versions import Versions
from meshflow.models import task_notes
from meshflow.protocol.dependencies import Dependency, Kind
from meshflow.protocol.outcomes import Note, Topic
from meshflow.system import file_times


class LoadedFiles:
    """Those of one process, each with its state at the time of loading."""

    def __init__(self) -> None:
        self._of_caches: dict[Dependency, None] = {}
        self._of_variables: dict[Dependency, None] = {}
        self._inputs: dict[tuple[str, str], str] = {}
        """The inputs of steps: `{(volume, key): checksum}`."""
        self._inputs_of_variables: set[str] = set()
        self._unchanged: dict[Dependency, object] = {}
        """The files that have not changed so far, each with its identity at the last look."""
        self._changed: dict[Dependency, None] = {}
        self._changed_names: set[str] = set()
        self._written: set[str] = set()
        self.change_count = 0
        """How many changes `find_changes` has found."""

    def add(self, sources: Iterable[Dependency], code: CodeVersion, *, is_cached: bool) -> None:
        """The ending task has loaded a value from these; `is_cached`: in a cached function."""
        table = self._of_caches if is_cached else self._of_variables
        for each in sources:
            table[each] = None
            if each in self._unchanged or not _is_comparable(each, code, is_cached=is_cached):
                continue
            self._unchanged[each] = None
            self._changed.pop(each, None)
            if is_cached and each.name in self._changed_names:
                task_notes.add(Note(Topic.LOADED_AGAIN, each.name))

    def add_written(self, names: Iterable[str]) -> None:
        """A cached function has written these files. They clear no cache, because loaders would take turns at that."""
        self._written.update(names)

    def add_input(self, file: Dependency, *, is_cached: bool) -> None:
        """A value was loaded from this input of a step."""
        self._inputs.setdefault((file.detail, file.name), file.state)
        if not is_cached:
            self._inputs_of_variables.add(file.name)

    @property
    def sources(self) -> list[Dependency]:
        """All from which a value was loaded."""
        return [*self._of_caches, *self._of_variables]

    def are_outdated(self, code: CodeVersion, *, only_cached: bool) -> bool:
        """Whether anything has changed from which a value was loaded; `only_cached`: by a cached function."""
        sources = [*self._of_caches] if only_cached else self.sources
        files = [each for each in sources if each.kind in ON_DISK]
        return bool(first_change(files, own_view(code)) or Versions().differences(sources))

    def outdated_inputs(self, events: Iterable[Dependency]) -> list[Dependency]:
        """The inputs of this step from which a value was loaded when they had another content."""
        inputs = (each for each in events if each.kind is Kind.INPUT)
        return [each for each in inputs if self._inputs.get((each.detail, each.name), each.state) != each.state]

    def renew_inputs(self, inputs: Sequence[Dependency]) -> list[Dependency]:
        """These have changed during a map, and cached functions are about to load them again. Variables keep their
        values, so this returns the dependencies that keep the result from being reused."""
        unknown = []
        for each in inputs:
            if each.name in self._inputs_of_variables:
                task_notes.add(Note(Topic.OLD_VALUES, each.name))
                unknown.append(Dependency(Kind.UNKNOWN, f"a variable may have kept an old value from {each.name}"))
            else:
                self._inputs.pop((each.detail, each.name), None)
                task_notes.add(Note(Topic.LOADED_AGAIN, each.name))
        return unknown

    def find_changes(self, code: CodeVersion) -> list[str]:
        """Look for changes. Returns the names of those after which cached functions must load again."""
        changed = [each for each in self._unchanged if self._has_new_content(each, code)]
        if not changed:
            return []
        connected = _files_open_for_writing()  # A connection to a database sees the changes itself.
        names = []
        for each in changed:
            del self._unchanged[each]
            if os.path.realpath(code.path_of(each.name)) in connected:
                continue
            self._changed[each] = None
            self._changed_names.add(each.name)
            self.change_count += 1
            if each in self._of_caches and each.name not in self._written:
                names.append(each.name)
        return names

    def _has_new_content(self, file: Dependency, code: CodeVersion) -> bool:
        path = code.path_of(file.name)
        found = states.status_of(path)
        if found is None:
            return False
        identity = file_times.identity(path, found)
        if identity == self._unchanged[file]:
            return False
        self._unchanged[file] = identity
        return current_state(file, code) != file.state

    def forget_cached(self, names: Container[str]) -> set[Dependency]:
        """No cached function has anything from these any more. Returns the sources that no variable has either."""
        cleared = {each for each in self._of_caches if each.name in names}
        for each in cleared:
            del self._of_caches[each]
        forgotten = cleared - self._of_variables.keys()
        for each in forgotten:
            self._unchanged.pop(each, None)
        return forgotten

    def note_old_values(self, inherited: Iterable[Dependency], events: Sequence[Dependency]) -> None:
        """Add a note for each changed file that the running task has inherited, and not read itself."""
        if not self._changed:
            return
        read = {each.name for each in events}
        for each in inherited:
            if each in self._changed and each.name not in read:
                task_notes.add(Note(Topic.OLD_VALUES, each.name))


def _is_comparable(source: Dependency, code: CodeVersion, *, is_cached: bool) -> bool:
    """A loader may look for the latest checkpoint. A folder that its own task has changed is one for outputs."""
    if source.kind is Kind.READ:
        return source.state != UNSTABLE
    is_search = source.kind is Kind.LINK or (is_cached and source.kind in (Kind.LISTED, Kind.EXISTS))
    return is_search and current_state(source, code) == source.state


def _files_open_for_writing() -> set[str]:
    from meshflow.system import process_tree  # Clients on other systems cannot import it.

    paths = process_tree.descriptors()
    return {path for fileno, path in paths.items() if process_tree.is_open_for_writing(int(fileno))}
