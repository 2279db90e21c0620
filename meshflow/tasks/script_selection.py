"""At a submission: finds the scripts that each step may use, and adds them to the snapshot of the run.

A schedule, a watch and a registered flow make their steps later, from a stored snapshot. So their snapshot gets the
scripts in advance (`with_possible_scripts`), and the steps select among these. So do the steps that tasks call.

Invariants:
1. A file that the workflow is known to write is data, whatever its name is (`generated_files.py`).
2. Only code is added, and the search for code has limits, whatever the project folder contains.
"""

import glob
import logging
import os
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import cache
from itertools import islice
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple, Protocol, cast

from meshflow.dependencies.named_files import read_text
from meshflow.dependencies.scripts import NOWHERE, SUFFIXES, ScriptReader, is_script
from meshflow.interpreter import outline
from meshflow.interpreter.loaded_modules import is_installed
from meshflow.interpreter.misfit import python_for_programs
from meshflow.models.task import BaseTask
from meshflow.models.workflow import Workflow
from meshflow.packing.submission import CodeSource
from meshflow.sources import distributions, importer
from meshflow.sources.importer import origin_of_snapshot
from meshflow.sources.project import key_in, project_folder, script_folder
from meshflow.sources.script import current_folder
from meshflow.sources.snapshot import Snapshot
from meshflow.sources.snapshot_builder import MAX_BYTES, MAX_FILES, is_environment, with_files
from meshflow.system.node_paths import source_name
from meshflow.tasks.input_selection import InputSelector
from meshflow.tasks.package_selection import Invocation, with_editable_packages
from meshflow.volumes.keys import ALL, format_keys, is_tree
from meshflow.volumes.patterns import Pattern
from meshflow.volumes.places import local_folder_of

if TYPE_CHECKING:
    from meshflow.tasks.file_names import FileName
    from meshflow.tasks.generated_files import GeneratedFiles
    from meshflow.tasks.step import Step

    class _Notebook(Protocol):
        """A `NotebookTask`, which this layer cannot import."""

        _notebook: str
        _output: FileName
        _shares_output: bool

        def _submission_warnings(self) -> list[str]: ...

        def _other_python(self, notebook: Path) -> str: ...


_MAX_FOLDERS = 200
_MAX_ENTRIES = 500
"""A search looks at so many folders, and at so many entries of each folder."""
_MAX_SEARCHED_BYTES = 1024 * 1024
"""A larger file is only sent if a step names the file."""
_NOTEBOOK_KIND = "notebook"
_ON_HOST = (("subprocess",), (_NOTEBOOK_KIND,))

_log = logging.getLogger(__name__)


class _Selection(NamedTuple):
    """The scripts of one step."""

    project: str
    keys: set[str]
    named: set[str]
    """The keys that its commands spell out, and those that these scripts use."""


def _as_notebook(step: "Step") -> "_Notebook | None":
    is_notebook = _NOTEBOOK_KIND in step.KINDS and hasattr(step, "_submission_warnings")
    return cast("_Notebook", step) if is_notebook else None


def _warn_of_notebooks(steps: Iterable["Step"]) -> None:
    notebooks = filter(None, map(_as_notebook, steps))
    for warning in dict.fromkeys(text for each in notebooks for text in each._submission_warnings()):
        _log.warning("note: %s", warning)


def _mark_shared_outputs(steps: Iterable["Step"], *, are_called: bool) -> None:
    """Tell the notebooks whose executed notebooks replace each other. A task may call a notebook many times."""
    notebooks = [*filter(None, map(_as_notebook, steps))]
    counts = Counter(each._output.text for each in notebooks)
    for each in notebooks:
        vars(each).pop("_shares_output", None)  # The step of a `Dag` may have been submitted before.
        if are_called or counts[each._output.text] > 1:
            each._shares_output = True


def _commands_of(step: "Step", values: Mapping[str, object]) -> list[str | Sequence[str]]:
    """A notebook may start in its own folder, which is only decided when it has its scripts. A reader that enters a
    folder looks there too."""
    notebook = _as_notebook(step)
    folder = "" if notebook is None else os.path.dirname(notebook._notebook)
    return [*([("cd", folder)] if folder else []), *step._foreseen_commands(values)]


def with_scripts(
    workflow: Workflow,
    tasks: Sequence[BaseTask],
    steps: Sequence["Step"],
    arguments: Mapping[str, object],
    code: CodeSource,
    *,
    is_stored: bool,
    other_outputs: Sequence[str],
    readers: dict[str, list[BaseTask]],
) -> CodeSource:
    """Tell the steps their scripts and implicit inputs, and return the code with these scripts. `is_stored`: another
    process has packed the code, and this process imports from its snapshot. `other_outputs` are those of the steps that
    tasks may call. `readers` gets the steps that declare or mention a file, by its absolute path."""
    stored = "" if workflow.script is None else workflow.script.stored_in
    if is_stored:
        stored = NOWHERE if importer.active is None else importer.active.folder
    if code.origin is None or not (workflow.script or workflow.functions):
        return code
    roots = () if code.snapshot is None else code.snapshot.roots
    selector = _Selector(roots, _source_paths(code, stored), _project_of(workflow), stored)
    selections = selector.select_all(tasks, steps, arguments)
    if not stored:
        code = _extended(code, {(each.project, key) for _, each in selections for key in each.keys})
        is_generated = selector.generated_paths(tasks, steps, arguments)
        code = with_editable_packages(code, selector.invocations(steps, arguments), is_generated)
    for step, (project, keys, named) in selections:
        vars(step).pop("_scripts", None)  # The step of a `Dag` may have been submitted before.
        vars(step).pop("_named_scripts", None)
        if keys and code.snapshot is not None and project in code.snapshot.roots:
            root = code.snapshot.roots.index(project)
            if sent := [key for key in keys if f"{root}/{key}" in code.snapshot.paths]:
                step._take_scripts((source_name(project), root, tuple(sorted(sent))), selector.copy_of(project))
                if step.has_files and step._job_role == "command":
                    step._named_scripts = tuple(sorted(named.intersection(sent)))
    own = project_folder(next(iter(workflow.functions), None))
    inputs = InputSelector(_enclosing(_project_of(workflow), [own, current_folder()]) or [own], selector.copy_of)
    inputs.select_all(steps, arguments, other_outputs)
    _warn_of_notebooks(steps)
    _mark_shared_outputs(steps, are_called=False)
    readers.update({path: [*each] for path, each in inputs.readers.items()})
    return code


def select_stored_scripts(
    tasks: Sequence[BaseTask], steps: Sequence["Step"], project: str, roots: Sequence[str]
) -> None:
    """Tell the steps that a task calls their scripts, among those in the snapshot with these roots."""
    if importer.active is None:
        return
    selector = _Selector(
        roots, glob.glob(f"{glob.escape(importer.active.folder)}/0/*.py"), project, importer.active.folder
    )
    for step, (folder, keys, _) in selector.select_all(tasks, steps, {}):
        if keys:
            step._take_scripts(
                (source_name(folder), roots.index(folder), tuple(sorted(keys))), selector.copy_of(folder)
            )
    InputSelector([project], selector.copy_of).select_all(steps, {}, [ALL])  # The outputs of other calls are not known.
    _warn_of_notebooks(steps)
    _mark_shared_outputs(steps, are_called=True)


def with_possible_scripts(workflow: Workflow, code: CodeSource) -> CodeSource:
    """The code with the scripts that steps may use which do not exist yet."""
    sources = _source_paths(code)
    words = ("ShellTask", "ContainerTask", "NotebookTask", "inputs=")
    if not any(word in read_text(path) for path in sources for word in words):
        return code
    project = _project_of(workflow)
    wanted = {(project, key) for key in _search(project, "") if not key.endswith(".out.ipynb")}
    for folder in _enclosing(project, [project, current_folder()]):
        named = ScriptReader(folder, {}, folder).read([("python", path) for path in sources])
        wanted |= {(folder, key) for key in named if _is_portable(folder, key) and f"{folder}/{key}" not in sources}
    scripts = [f"{folder}/{key}" for folder, key in sorted(wanted)]
    return with_editable_packages(_extended(code, wanted), _possible_invocations(project, scripts, sources))


def _possible_invocations(project: str, scripts: Iterable[str], sources: Iterable[str]) -> Iterator[Invocation]:
    """Each script may be run, and each text in the sources may be a command."""
    python = python_for_programs()
    for path in scripts:
        if not path.endswith((".py", ".ipynb")):
            yield Invocation((("sh", path),), project)
        elif distributions.editable_modules():  # Otherwise this Python has nothing to send.
            yield Invocation(((python, path),), project)
    for path in [path for path in sources if path.endswith(".py") and "ShellTask" in read_text(path)]:
        for text in outline.of_file(path).texts:
            yield Invocation((text,), project, (("python", python),))


class _Selector:
    """Reads the commands and the inputs of the steps of one workflow."""

    def __init__(self, roots: Sequence[str], sources: Sequence[str], project: str, stored: str) -> None:
        self._project, self._stored, self._roots = project, stored, roots
        self._sources = cache(lambda: "".join(map(read_text, sources)))
        self._current = current_folder()
        self._search, self._is_portable, self._real = cache(_search), cache(_is_portable), cache(os.path.realpath)
        self.written: set[str] = set()
        """The files of which a command shows that it writes them into the project."""

    def copy_of(self, project: str) -> str:
        """The folder from which the scripts of a project folder are read."""
        if not self._stored:
            return project
        return f"{self._stored}/{self._roots.index(project)}" if project in self._roots else NOWHERE

    def select_all(
        self, tasks: Sequence[BaseTask], steps: Sequence["Step"], arguments: Mapping[str, object]
    ) -> list[tuple["Step", _Selection]]:
        """The scripts of each step, without the files that the tasks write."""
        selections = [(step, self.select(step, step._known_values(arguments))) for step in steps]
        if any(each.keys for _, each in selections):
            from meshflow.tasks.generated_files import GeneratedFiles  # Workflows without scripts do not need it.

            generated = GeneratedFiles(tasks, steps, arguments, self.written)
            for step, (_, keys, named) in selections:
                keys.difference_update([key for key in keys if generated.includes(key, step, is_named=key in named)])
        return selections

    def invocations(self, steps: Iterable["Step"], arguments: Mapping[str, object]) -> Iterator[Invocation]:
        """The commands of those steps that run directly on hosts."""
        for step in steps:
            commands = _commands_of(step, step._known_values(arguments)) if step.kinds[:1] in _ON_HOST else []
            if not commands:
                continue
            start = self._start_of(step)
            folder = step._start_in(start, start) or start
            if (notebook := _as_notebook(step)) is not None:
                python = notebook._other_python(Path(folder, notebook._notebook)) or python_for_programs()
                commands = [(python, *each[1:]) if each[0] == "python" else each for each in commands]
            hashable = tuple([each if isinstance(each, str) else tuple(each) for each in commands])
            is_untraced = step.has_files and not step._trace
            yield Invocation(hashable, folder, tuple(step._env.items()), is_untraced, notebook is not None)

    def generated_paths(
        self, tasks: Sequence[BaseTask], steps: Sequence["Step"], arguments: Mapping[str, object]
    ) -> Callable[[str], bool]:
        """The function that tells whether the workflow is known to write the file at an absolute path."""

        @cache
        def generated() -> "GeneratedFiles":
            from meshflow.tasks.generated_files import GeneratedFiles  # Few workflows need it.

            return GeneratedFiles(tasks, steps, arguments, self.written)

        def is_generated(path: str) -> bool:
            keys = filter(None, (key_in(folder, path) for folder in (self._project, self._current)))
            return any(generated().names(key) for key in keys)

        return is_generated

    def _start_of(self, step: "Step") -> str:
        return self._real(local_folder_of(step.volume) or self._project) if step.has_files else self._current

    def select(self, step: "Step", values: Mapping[str, object]) -> _Selection:
        """The workflow script may be in a subfolder of the project, so enclosing folders are tried too."""
        for project in _enclosing(self._project, [self._start_of(step), self._project, self._current]):
            copy = self.copy_of(project)
            reader = ScriptReader(step._start_in(project, copy) or NOWHERE, step._env, copy, project)
            named = reader.read(_commands_of(step, values))
            written = {*reader.found.outputs, *reader.found.logs}
            self.written |= reader.keys_of(written & reader.found.of_project if step.has_files else written)
            keys = set(named)
            if reader.has_unknown_script and project in (self._project, local_folder_of(step.volume)):
                keys.update(key for key in self._search(copy, "") if not key.endswith(".out.ipynb"))
            for found in self._declared(step, values, project):
                # A folder of scripts may be the data of a step. It is code if the workflow names one of the scripts.
                if any(key in keys or os.path.basename(key) in self._sources() for key in found):
                    keys.update(found)
            if keys := {key for key in keys if self._is_portable(copy, key)}:
                return _Selection(project, keys, named)
        return _Selection("", set(), set())

    def _declared(self, step: "Step", values: Mapping[str, object], project: str) -> Iterator[list[str]]:
        """The scripts of each declared input."""
        copy = self.copy_of(project)
        for text in [text for name in step._inputs for text in name.patterns(values)]:
            pattern = Pattern(text.removeprefix(f"{project}/"))
            if text == ALL or not pattern.text or pattern.text.startswith(("/", "../", "~/")):
                continue
            if not pattern.wildcards and is_tree(text):
                yield self._search(copy, pattern.literals[0])
            elif not pattern.wildcards and is_script(f"{copy}/{pattern.literals[0]}"):
                yield [pattern.literals[0]]
            elif text.endswith((*SUFFIXES, "*")):
                matches = glob.iglob("*".join(map(glob.escape, pattern.literals)), root_dir=copy)
                yield [key for key in islice(matches, _MAX_ENTRIES) if key.endswith(SUFFIXES)]


def _source_paths(code: CodeSource, stored: str = "") -> list[str]:
    """The workflow script and the modules that it has imported."""
    if code.snapshot is None:
        return []
    return [f"{stored}/{each}" if stored else code.snapshot.paths[each] for each in code.snapshot.imported or ()]


def _project_of(workflow: Workflow) -> str:
    return script_folder(workflow.functions[0]) if workflow.script is None else str(workflow.script.path.parent)


def _enclosing(project: str, folders: Iterable[str]) -> list[str]:
    return [each for each in dict.fromkeys(folders) if each == project or (each != "/" and key_in(each, project))]


def _search(project: str, tree: str) -> list[str]:
    """The scripts below a folder of the project, the upper ones first."""
    found, trees = [], [tree]
    for each in islice(trees, _MAX_FOLDERS):
        with suppress(OSError), os.scandir(f"{project}/{each}") as entries:
            for entry in islice(entries, _MAX_ENTRIES):
                if entry.name.startswith(".") or entry.name in ("__pycache__", "node_modules"):
                    continue
                if entry.is_dir(follow_symlinks=False):
                    trees += [] if is_environment(entry.path) else [f"{each}{entry.name}/"]
                elif entry.name.endswith(SUFFIXES) or "." not in entry.name:
                    is_small = is_script(entry.path) and entry.stat().st_size <= _MAX_SEARCHED_BYTES
                    found += [each + entry.name] if is_small else []
    return found


def _is_portable(project: str, key: str) -> bool:
    """Compiled programs and the programs of an environment belong to their host."""
    path = f"{project}/{key}"
    if is_installed(path) or any(is_environment(f"{project}/{each}") for each in Path(key).parents[:-1]):
        return False
    return key.isprintable() and os.path.isfile(path) and (key.endswith(SUFFIXES) or bool(read_text(path)))


def _extended(code: CodeSource, wanted: Iterable[tuple[str, str]]) -> CodeSource:
    """The code with these files, each given by its project folder and its key."""
    files, left_out, total_bytes = list[tuple[str, str]](), [], 0
    for size_bytes, project, key in sorted((os.path.getsize(os.path.join(*each)), *each) for each in wanted):
        total_bytes += size_bytes
        if total_bytes <= MAX_BYTES and len(files) < MAX_FILES:
            files.append((project, key))
        else:
            left_out.append(key)
    if left_out:
        _log.warning("too large to be sent with the run, so each host uses its own version: %s", format_keys(left_out))
    if not files or code.origin is None:
        return code
    snapshot = with_files(code.snapshot or Snapshot("", (), {}, (), (), {}, imported=()), sorted(files))
    origin = origin_of_snapshot(snapshot, code.origin.script, code.origin.file, code.origin.changes)
    return code._replace(snapshot=snapshot, origin=origin)
