"""The base class of steps that run commands, on the node or in containers.

All values are found before the first command starts. The output of the commands is in the log of the task.
"""

import logging
import re
from abc import ABC, abstractmethod
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextlib import AbstractContextManager, nullcontext, suppress
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple, Self, TypeAlias, Unpack

from meshflow.dependencies.observer import observer
from meshflow.errors import UsageError
from meshflow.models import job_needs, task_notes
from meshflow.models.action import Action
from meshflow.models.datastore import DataStoreDocument
from meshflow.models.signal import TaskSignal
from meshflow.models.task_context import TaskContext
from meshflow.models.task_data import MultiTaskData, TaskData
from meshflow.passwords import HIDDEN, is_secret_name
from meshflow.protocol.job_adapter import read_needs
from meshflow.protocol.outcomes import Note, Topic
from meshflow.protocol.resources import CPUS, MEMORY
from meshflow.system.bash_syntax import bash_syntax
from meshflow.system.output_stream import MAX_RECORDED_BYTES, RecordedOutput
from meshflow.system.process_group import Sink, StopSignal
from meshflow.system.shell_syntax import outline
from meshflow.tasks.abort_watch import abort_watch
from meshflow.tasks.executor import StepExecutor
from meshflow.tasks.options import StepOptions
from meshflow.tasks.shell_strict import Shell, is_changed_by_strict, is_undecided_block
from meshflow.tasks.shell_template import ArgumentsTemplate, ShellTemplate, elements_of, is_missing
from meshflow.tasks.step import Step
from meshflow.tasks.step_files import StepFiles
from meshflow.tasks.step_result import StepFailed, StepResult
from meshflow.tasks.step_rows import Rows
from meshflow.tasks.variables import UnresolvedName, Variables

_log = logging.getLogger(__name__)

_warned: set[tuple[str, ...]] = set()
"""The commands of which this program has warned. Many tasks may have the same."""

_OPTIONS = re.compile(r"\s*--?[A-Za-z@]\S*\s+\S")

Command: TypeAlias = str | tuple[str, ...]
"""A text for the shell; or a program and its arguments, which run without a shell."""

_Template: TypeAlias = ShellTemplate | ArgumentsTemplate

Execute: TypeAlias = Callable[[Command, Sink, Sink], int]
"""Runs a command, passes its output to the two sinks, and returns its exit code."""


class Launch(NamedTuple):
    """How the commands of an attempt find their submitted scripts."""

    commands: Sequence[Command]
    scripts: Collection[str] = ()
    """The keys of the scripts that the working folder of a step with files needs."""
    folder: Path | None = None
    """The folder in which a step without files starts; None: the usual one."""


def arguments_of(command: Command) -> tuple[str, ...]:
    """The program and the arguments that run a command."""
    return ("/bin/sh", "-c", command) if isinstance(command, str) else command


class CommandStep(Step, ABC):
    """Runs commands one after the other until one fails. Derive from it, and implement `_executing`."""

    _job_role = "command"
    _shell: tuple[Shell, ...] = ()

    def __init__(
        self,
        name: str,
        commands: str | Sequence[str | Sequence[str]],
        arg: str | None,
        env: Mapping[str, str | int] | None,
        executor: StepExecutor | None,
        **options: Unpack[StepOptions],
    ) -> None:
        """The arguments are those of `ShellTask`.

        Raises:
            UsageError: a command is invalid, a dollar sign is not a placeholder, or an option is out of its range.
        """
        super().__init__(name, executor, env, **options)
        listed = [commands] if isinstance(commands, str) else list(commands)
        if not listed:
            raise UsageError(f"task {name!r} has no command")
        self._commands = [ShellTemplate(each) if isinstance(each, str) else ArgumentsTemplate(each) for each in listed]
        self._arg = arg
        self._choose_shell()

    def _changed(self, name: str, changes: Mapping[str, Any]) -> Self:
        step = super()._changed(name, changes)
        step._choose_shell()
        return step

    @property
    def _sources(self) -> list[str]:
        return [each.source for each in self._commands if isinstance(each, ShellTemplate)]

    def _choose_shell(self) -> None:
        shell = []
        if any(map(bash_syntax, self._sources)):
            shell.append(Shell.BASH)
        if self._strict and any(map(is_changed_by_strict, self._sources)):
            shell.append(Shell.STRICT)
        if shell:
            self._shell = tuple(shell)
        else:
            vars(self).pop("_shell", None)

    def _check_for_mistakes(self) -> None:
        super()._check_for_mistakes()
        sources = tuple(self._sources)
        if any(span.end == len(text) for text in sources if "<<" in text for span in outline(text).documents):
            _log.warning("a here-document of task %r has no end; its last line must not be indented", self.name)
        if self._strict is None and sources not in _warned and any(map(is_undecided_block, sources)):
            _warned.add(sources)
            _log.warning(
                "task %r has several commands in one text, and goes on if one of them fails; to end it there, give it "
                "or its workflow strict=True, or begin the text with `set -e`; strict=False keeps it as it is",
                self.name,
            )

    @property
    def result_names(self) -> tuple[str, ...]:
        """The name under which successors find the output, if it is passed on."""
        return () if self._arg is None else (self._arg,)

    @property
    def value_names(self) -> tuple[str, ...]:
        """The names in its commands and files."""
        return (*[name for command in self._commands for name in command.names], *self._names_in_files)

    def check(self, names: Collection[str]) -> None:
        """Refuse a command with a placeholder that is neither among `names` nor a variable of the executor.

        Raises:
            UnresolvedName: the message names the command and the placeholder.

        And the errors of `Step.check`.
        """
        super().check(names)
        for command in self._commands:
            for name in command.names:
                if name not in names and name not in (*self._vars, *self._path_names, *self._amounts):
                    raise self._unresolved(command, name)

    def receipt_values(self, data: MultiTaskData, store: DataStoreDocument) -> dict[str, object]:
        """As for all steps, with its commands as they are written."""
        texts = [(type(each) is ShellTemplate, each.text) for each in self._commands]
        return {"its command": texts, **super().receipt_values(data, store)}

    def reachable_values(self, datasets: Iterable[TaskData]) -> Sequence[object]:
        """Values reach a program only through its command, which is observed, and through its environment."""
        return [*self._env.values()] if self.has_declared_inputs_only else super().reachable_values(datasets)

    @property
    def is_reusable(self) -> bool:
        """No code of the user gets hold of its attributes."""
        return self.has_declared_inputs_only

    def commands(self, data: MultiTaskData, store: DataStoreDocument, files: StepFiles) -> list[Command]:
        """Its commands with their values.

        Raises:
            UnresolvedName: a placeholder has no value.
        """
        return [self._render(*each) for each in self._with_values(data, store, files)]

    def _render(self, command: _Template, values: Mapping[str, Any]) -> Command:
        if isinstance(command, ShellTemplate):
            return command.render(values, is_strict=Shell.STRICT in self._shell)
        return command.render(values)

    def _with_values(
        self, data: MultiTaskData, store: DataStoreDocument, files: StepFiles
    ) -> list[tuple[_Template, dict[str, Any]]]:
        paths = {name: _argument(path) for name, path in files.paths.items()}
        variables = Variables(self._vars | paths, data, store)
        for name in (*self._inputs, *self._outputs):
            if name.text[0] == "$" and name.is_one_placeholder:  # Its value is a path too.
                paths[name.placeholders[0]] = _argument(variables[name.placeholders[0]])
                variables = Variables(self._vars | paths, data, store)
        return [(command, self._values(command, variables)) for command in self._commands]

    def run(
        self,
        data: MultiTaskData,
        store: DataStoreDocument,
        signal: TaskSignal,
        context: TaskContext,
        **kwargs: object,
    ) -> Action:
        """Run the commands, and pass on the data with their output.

        Raises:
            UnresolvedName: a placeholder has no value; no command was run.
            StepFailed: a command has failed; those after it were not run.
            WorkflowError: commands cannot be run here.
            StopTask: the run was aborted.

        And the errors of `Step._staged`.
        """
        return self._with_missed_files(store, partial(self._run_commands, data, store, signal))

    def _run_commands(
        self,
        data: MultiTaskData,
        store: DataStoreDocument,
        signal: TaskSignal,
        supplied: Collection[str],
        may_repeat: bool,
    ) -> Action:
        files = self.files(data, store)
        templates = self._with_values(data, store, files)
        commands = [self._render(*each) for each in templates]
        kept_bytes = MAX_RECORDED_BYTES if self._arg is None else None
        stdout: list[str] = []
        stderr: list[str] = []
        with (
            self._launch(commands) as launch,
            self._staged(data, store, files, None, launch.scripts, supplied, may_repeat) as (staged, log),
            self._executing(staged or launch.folder, abort_watch(signal)) as execute,
        ):
            for command, (template, values) in zip(launch.commands, templates, strict=True):
                self._note_doubts(template, values)
                if self._is_behind_group and self._bound is not None:
                    self._check_lists(self._bound.rows, values)
                outputs = RecordedOutput(1, kept_bytes, log), RecordedOutput(2, copy=log)
                code = execute(command, *outputs)
                stdout.append(outputs[0].text)
                stderr.append(outputs[1].text)
                if code:
                    shown = template.shown(values | dict.fromkeys(filter(is_secret_name, values), HIDDEN))
                    raise StepFailed(self.name, StepResult(code, tuple(stdout), tuple(stderr)), command=shown)
        if self._arg is not None:
            data[self._arg] = "".join(stdout).rstrip("\n")
        return Action(data)

    def _foreseen_commands(self, values: Mapping[str, object]) -> list[Command]:
        from meshflow.dependencies.scripts import UNKNOWN  # Task processes do not need it.

        for label, name in zip(self._inputs.labels, self._inputs, strict=False):
            path = name.render(self.name, {each: values.get(each, UNKNOWN) for each in name.placeholders})
            values = {**values, label: path}
        commands = []
        for command in self._commands:
            with suppress(UsageError):  # The attempt reports a wrong value.
                commands.append(self._render(command, {name: values.get(name, UNKNOWN) for name in command.names}))
        return commands

    def _launch(self, commands: Sequence[Command]) -> AbstractContextManager[Launch]:
        """Provide the submitted code for the commands of one attempt."""
        return self._launching(commands) if self._scripts else nullcontext(Launch(commands))

    def _launching(self, commands: Sequence[Command]) -> AbstractContextManager[Launch]:
        """Provide the submitted scripts for the commands of one attempt. This default gives all of them to a step
        with files."""
        scripts = self._submitted_scripts()
        observer.add(*map(scripts.dependency, scripts.keys))
        return nullcontext(Launch(commands, scripts.keys))

    @abstractmethod
    def _executing(self, staged: Path | None, stop: StopSignal | None) -> AbstractContextManager[Execute]:
        """The function that runs the commands of one attempt. `staged` is the folder with its files, None if it has
        none; `stop` is as `ProcessGroup.wait` takes it."""

    def _check_lists(self, rows: Rows, values: Mapping[str, Any]) -> None:
        """A column that is no key of its group is a list, even if it has one value. A command may pair it wrongly.

        Raises:
            UsageError: the lists of a merge do not line up for this reason.
        """
        step, given = self.name.partition("[")[0], self._keywords.keys() | self._path_names
        lists = {name: value for name, value in values.items() if type(value) is list and name not in given}
        shortest = min(lists, key=lambda name: len(lists[name]), default="")
        for name, value in lists.items():
            is_longer, count = len(value) > len(lists[shortest]) > 0, len({*map(str, value)})
            cells = [row.get(name) for each in rows.lists for row in each]
            is_per_group = bool(cells) and all(type(cell) is list and len({*map(str, cell)}) == 1 for cell in cells)
            if is_longer and is_per_group and len(cells) < len(value):
                raise UsageError(
                    f"task {step!r} would get {len(value)} values of ${name} and {len(lists[shortest])} of "
                    f"${shortest}, because groups repeat their {name}; to get it once, make it a key of group()"
                )
            if count < len(value) and (is_longer or (count == 1 and name in rows.row)):
                task_notes.add(Note(Topic.REPEATED, f"${name} of task {step!r}"))

    def _note_doubts(self, command: _Template, values: Mapping[str, Any]) -> None:
        for name, quote in command.places:
            for value in elements_of(values.get(name, ())):
                detail = f"${name} of task {self.name.partition('[')[0]!r}"
                if is_missing(value):
                    task_notes.add(Note(Topic.MISSING_VALUE, detail))
                elif not quote and isinstance(value, str) and _OPTIONS.match(value):
                    task_notes.add(Note(Topic.ONE_ARGUMENT, detail))

    @property
    def _amounts(self) -> dict[str, int]:
        """The values of `$cpus` and `$memory`, unless others have these names. A task without `cpus` has one slot."""
        declared = read_needs(self.job_needs)
        if not declared.memory_bytes and MEMORY not in self.job_need_functions:
            return {CPUS: 1}
        memory_bytes = job_needs.granted.memory_bytes or declared.memory_bytes
        return {CPUS: 1, MEMORY: max(1, memory_bytes >> 20)}

    def _values(self, command: _Template, variables: Variables) -> dict[str, Any]:
        values = {}
        for name in command.names:
            try:
                values[name] = variables[name]
            except KeyError:
                if name not in self._amounts:
                    raise self._unresolved(command, name) from None
                values[name] = self._amounts[name]
        if str(values.get(CPUS, 1)) != "1" and CPUS not in self._vars:
            _log.warning(
                "$cpus in task %r is %.20s, from a value of this name, but the task has one slot; give it "
                ".options(cpus=...), or rename the value",
                *(self.name, values[CPUS]),
            )
        return values

    def _unresolved(self, command: _Template, name: str) -> UnresolvedName:
        option = 'give the task memory="4 GB" or the like, or ' if name == MEMORY else ""
        return UnresolvedName(
            f"command {command.text!r} of task {self.name!r} has the placeholder {name!r}, for which neither the "
            f"executor nor the run has a value; {option}write $${name} if it is a variable of the shell"
        )


def _argument(path: object) -> object:
    """Paths that no program takes for options."""
    if isinstance(path, list | tuple):
        return [*map(_argument, path)]
    return f"./{path}" if str(path).startswith("-") else path
