"""A serial template as a workflow: its steps, one after the other, in one dag.

A template is read once and never changed. Each run has its own dag, which is made from the arguments of that run.
Values are passed like all other data: the parameters in `workflow.parameters` are in the data of the first step, and
each step passes on its data together with its results.
"""

import warnings
from collections.abc import Collection, Mapping, Sequence
from functools import partial
from typing import Any, NamedTuple

from meshflow.config.spelling import has_spelling, unspelled
from meshflow.errors import UsageError
from meshflow.executors.pool import ExecutorPool
from meshflow.flowserv.actions import make_step, names_used
from meshflow.flowserv.fields import BadTemplate, mapping, references, resolved, texts
from meshflow.flowserv.parameters import NOT_GIVEN, read_parameters
from meshflow.models.dag import Dag
from meshflow.models.task_data import MultiTaskData
from meshflow.models.wiring import current_wiring
from meshflow.models.workflow import require_arguments
from meshflow.models.workflow_function import WorkflowFunction
from meshflow.tasks.options import StepOptions
from meshflow.tasks.step import Step
from meshflow.volumes.keys import ALL, covers

DISPLAY_SECTIONS = ("parameterGroups", "outputs", "results")
"""Sections for the pages of flowserv. They have no effect on a run."""


_VALUES = "workflow.parameters"


class Entry(NamedTuple):
    """A step of the template."""

    name: str
    place: str
    action: Any
    inputs: Sequence[str]
    outputs: Sequence[str]
    implied: Sequence[str] = ()
    """The inputs that the step has not declared itself."""


class TemplateWorkflow(WorkflowFunction[...]):
    """The workflow of a template. Like a decorated function, it can be submitted, or be part of a workflow file."""

    def __init__(self, document: Mapping[str, Any], name: str, pool: ExecutorPool) -> None:
        """Raises:
        BadTemplate: the template cannot be run as it is.
        UsageError: a step or its executor is wrong.
        """
        super().__init__(_template, name)
        self.docstring = None
        mapping(document, "the template", ("workflow",), ("parameters", *DISPLAY_SECTIONS))
        flow = mapping(document["workflow"], "workflow", ("steps",), ("files", "parameters"))
        self.parameters = read_parameters(document.get("parameters"))
        self._pool = pool
        self._values = dict(mapping(flow.get("parameters") or {}, "workflow.parameters"))
        self._entries = _entries(flow)
        self._check_parameters()
        pool.warn_of_unknown_tasks([entry.name for entry in self._entries], stacklevel=4)
        if not any(isinstance(entry.action, str) for entry in self._entries):  # A text depends on the run.
            self._steps({option.name: option.name for option in self.parameters})
            self._check_values()

    def __call__(self, /, *arguments: Any, **keywords: Any) -> Dag:
        """The dag for these arguments, which are passed by name.

        Raises:
            WorkflowArgumentError: an argument is unknown or missing, or cannot be converted.
            UnresolvedName: a step needs a value that does not exist.
            UsageError: a step is wrong.
        """
        if current_wiring() is not None:
            raise UsageError(f"template {self.name!r} cannot be called in a workflow function; use a flow of flows")
        if arguments:
            raise UsageError(f"arguments of {self.name!r} are given by name: {self.name}(name=value)")
        self.check_known(keywords)
        require_arguments(self.name, self.parameters, keywords)
        steps = self._steps(self.parameters.consolidate(keywords))
        dag = Dag(self.name, queue=self.queue)
        dag.define(dict(zip(steps, [*steps[1:], None], strict=True)) if steps else {})
        return dag

    def _steps(self, arguments: Mapping[str, Any]) -> list[Step]:
        values = {name: resolved(each, arguments, _VALUES) for name, each in self._values.items()}
        known = dict.fromkeys(values)
        spellings = {name: value for name, value in values.items() if has_spelling(value)}
        steps: list[Step] = []
        for entry in self._entries:
            action = resolved(entry.action, arguments, entry.place)
            if action == NOT_GIVEN:
                continue
            options: StepOptions = {
                "inputs": [resolved(each, arguments, entry.place) for each in entry.inputs],
                "outputs": [resolved(each, arguments, entry.place) for each in entry.outputs],
            }
            if not steps:
                options["callback_init"] = partial(_begin, unspelled(values))
            step = make_step(entry.name, action, entry.place, self._pool, **options)
            if entry.implied:
                step.implied_inputs = tuple(resolved(each, arguments, entry.place) for each in entry.implied)
            if spellings:
                step.spellings = spellings
                spellings = {name: value for name, value in spellings.items() if name not in step.result_names}
            step.check(known)
            known |= dict.fromkeys(step.result_names)
            steps.append(step)
        return steps

    def _check_parameters(self) -> None:
        """Refuse references to undeclared parameters, and warn of parameters without a reference."""
        used = references([*self._values.values()], _VALUES)
        for entry in self._entries:
            used += references([entry.action, *entry.inputs, *entry.outputs], entry.place)
        declared = [option.name for option in self.parameters]
        if undefined := _missing(used, declared):
            raise BadTemplate(
                f"the template refers to {undefined}, which parameters does not declare; it has "
                f"{', '.join(map(repr, declared)) or 'none'}"
            )
        _warn_of_unused(self.name, "parameters", _missing(declared, used), "nothing refers to it by $[[...]]")

    def _check_values(self) -> None:
        """Warn of values that no step uses, because users would expect an effect."""
        used: list[str] = []
        for entry in self._entries:
            names = names_used(entry.action)
            if names is None:
                return
            used += names
        _warn_of_unused(self.name, _VALUES, _missing(self._values, used), "no step uses it")


def _template() -> None:
    """Takes the place of the function that creates the dag in other workflows."""


def _begin(values: Mapping[str, Any], data: MultiTaskData, store: object, signal: object, context: object) -> None:
    for name, value in values.items():
        data[name] = value


def _warn_of_unused(template: str, place: str, names: str, why: str) -> None:
    if names:
        warnings.warn(f"{place} of template {template!r} has {names}, which has no effect: {why}", stacklevel=5)


def _missing(names: Collection[str], known: Collection[str]) -> str:
    return ", ".join(repr(name) for name in dict.fromkeys(names) if name not in known)


def _entries(flow: Mapping[str, Any]) -> list[Entry]:
    """The steps. Each step gets the input files of the workflow, except those that it writes itself. A step without
    declared files gets all files that exist so far, and its outputs are those of the workflow that no other step
    writes. If there are several such steps, each has all its written files as outputs, as if the steps worked in one
    folder; and the outputs of the workflow that no other step makes must exist after the last of them."""
    given = flow["steps"]
    if not isinstance(given, list) or not given:
        raise BadTemplate(f"workflow.steps is {given!r:.80}, but must be a list of steps")
    given_files, wanted = _files(flow, "workflow")
    available = given_files
    steps = [mapping(each, f"workflow.steps[{at}]", ("name", "action"), ("files",)) for at, each in enumerate(given)]
    own = [_files(step, f"step {step['name']!r}") if "files" in step else None for step in steps]
    produced = [each for files in own if files is not None for each in files[1]]
    unassigned = [each for each in wanted if not any(covers(key, each) for key in produced)]
    open_count = own.count(None)
    if unassigned and not open_count:
        raise BadTemplate(
            f"workflow.files has the outputs {', '.join(map(repr, unassigned))}, but no step has them; add them to "
            "the files of the step that writes them"
        )
    shared = [ALL] if open_count > 1 and (available or wanted) else []
    entries = []
    for step, files in zip(steps, own, strict=True):
        open_count -= files is None
        inputs, outputs = files or ([*available, *shared], [*shared, *([] if open_count else unassigned)])
        if files is not None:
            inputs = [*inputs, *(each for each in given_files if not _is_within(each, inputs, outputs))]
        implied = inputs[0 if files is None else len(files[0]) :]
        entries.append(Entry(step["name"], f"step {step['name']!r}", step["action"], inputs, outputs, implied))
        available = list(dict.fromkeys([*available, *(each for each in outputs if each != ALL)]))
    return entries


def _is_within(file: str, inputs: Sequence[str], outputs: Sequence[str]) -> bool:
    """Whether a step already has the file, or writes it."""
    return any(covers(each, file) for each in (*inputs, *outputs)) or any(covers(file, each) for each in outputs)


def _files(given: Mapping[str, Any], place: str) -> tuple[list[str], list[str]]:
    """The inputs and outputs."""
    files = mapping(given.get("files") or {}, f"{place}.files", (), ("inputs", "outputs"))
    return texts(files.get("inputs"), f"{place}.files.inputs"), texts(files.get("outputs"), f"{place}.files.outputs")
