"""A class that is pickled into stores changes only together with a way to read its earlier forms."""

import pickletools
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from enum import Enum
from pathlib import Path
from typing import NamedTuple

import pytest

from meshflow.client.load_task import with_loader
from meshflow.flows import Flow, FlowOfFlows
from meshflow.flows.shipped_flow import ShippedFlow
from meshflow.models import Workflow
from meshflow.packing.submission import pack
from tests.source_tree import refuse
from tests.stored_forms import NEVER, Form, reading_problem, recorded_forms, unrecorded_forms
from tests.stored_workflows import write_workflows


def test_all_recorded_forms_can_be_read() -> None:
    stored = [form for form in recorded_forms() if form.kind != NEVER]
    refuse(f"stores have {form.name} in another form: {text}" for form in stored if (text := reading_problem(form)))


def test_all_present_forms_are_recorded() -> None:
    refuse(
        f"{form.name} is new or has changed; run `python -m tests.stored_forms`, or list it as `{NEVER}` stored"
        for form in sorted(unrecorded_forms(recorded_forms()))
    )


def names_in(pickled: bytes) -> Iterator[str]:
    """The classes and functions that a pickle names, and the pickles within it."""
    memo, pushed = list[object](), list[object]()
    for opcode, argument, _ in pickletools.genops(pickled):
        if opcode.name == "STACK_GLOBAL":
            yield f"{pushed[-2]}:{pushed[-1]}"
        elif isinstance(argument, bytes) and argument.startswith(b"\x80\x05"):
            yield from names_in(argument)
        if opcode.name == "MEMOIZE":
            memo.append(pushed[-1])
        elif opcode.name != "FRAME":
            pushed.append(memo[argument] if opcode.name.endswith("BINGET") else argument)


def test_all_names_in_real_pickles_are_recorded(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("cloudpickle.cloudpickle._PICKLE_BY_VALUE_MODULES", set())  # A script adds to it.
    write_workflows(tmp_path, sys.maxsize)
    submissions = []
    for name in ("sums", "kinds", "letters"):
        arguments = {"scan": 1} if name == "sums" else {}
        workflow = Workflow.from_name(f"{tmp_path}/{name}.py", arguments=arguments)
        packed, flow = pack(workflow, arguments), ShippedFlow.of(workflow)
        survey = FlowOfFlows("survey", [Flow(name, shipped=flow)])
        submissions += [packed, with_loader(packed, {}), with_loader(flow.pack(arguments), {})]
        submissions.append(survey.pack({f"{name}-{key}": value for key, value in arguments.items()}))
    payloads = [payload for each in submissions for dag in each.dags.values() for payload in dag.payloads.values()]
    named = {name for payload in payloads for name in names_in(payload) if name.startswith("meshflow.")}
    assert {"meshflow.models.snapshot:Snapshot", "meshflow.protocol.graph:DagSpec"} <= named
    named = {name.removesuffix(".__annotate__") for name in named}  # From Python 3.14 on, a function has this part.
    unknown = named - {form.name for form in recorded_forms()}
    refuse(f"{name} is stored; run `python -m tests.stored_forms {name}`" for name in sorted(unknown))


def test_a_class_that_the_record_lacks_is_found() -> None:
    names = {"meshflow.tasks.table_operations:Cross", "meshflow.client.load_task:LoadFlow"}
    others = [form for form in recorded_forms() if form.name not in names]
    assert {form.name for form in unrecorded_forms(others)} >= names


@dataclass(frozen=True, slots=True)
class Slotted:
    a: int
    b: int = 0


class Named(NamedTuple):
    a: int
    b: int
    c: int = 0


class Plain:
    c = 0

    def __init__(self) -> None:
        self.a = self.b = 0


class Converting(Plain):
    def __setstate__(self, state: dict[str, int]) -> None:
        vars(self).update({"b" if name == "former" else name: value for name, value in state.items()})


class Choice(Enum):
    A = 1
    B = 2


Renamed = Plain


@pytest.mark.parametrize(
    ("line", "is_readable"),
    [
        ("Slotted fields a b", True),
        ("Slotted fields a", False),
        ("Slotted fields b a", False),
        ("Slotted fields a former", False),
        ("Slotted fields a former b", False),
        ("Slotted attributes a b", False),
        ("Named arguments a b", True),
        ("Named arguments a", False),
        ("Named arguments b a c", False),
        ("Named arguments a b c d", False),
        ("Named fields a b c", False),
        ("Plain attributes a b", True),
        ("Plain attributes a", False),
        ("Plain attributes a b?", False),
        ("Plain attributes a b former?", False),
        ("Converting attributes a former", True),
        ("Converting attributes a other", False),
        ("Choice values A=1", True),
        ("Choice values A=2 B=1", False),
        ("Renamed attributes a b c?", False),
        ("Gone attributes a", False),
    ],
)
def test_an_earlier_form_is_judged(line: str, is_readable: bool) -> None:
    name, kind, *parts = line.split()
    assert (not reading_problem(Form(f"{__name__}:{name}", kind, (*parts,)))) == is_readable
