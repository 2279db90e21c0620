"""A step may only read the outputs of steps that are before it."""

from collections.abc import Sequence
from itertools import pairwise
from typing import Any

import pytest

from meshflow.errors import WorkflowDefinitionError
from meshflow.models import Dag
from meshflow.packing.submission import pack_dag
from meshflow.tasks import PythonTask, ShellTask
from meshflow.tasks.step import Step
from meshflow.volumes import Volume

LAB = Volume("lab", "/data/lab")


def step(name: str, inputs: Sequence[str] = (), outputs: Sequence[str] = (), volume: Volume = LAB) -> ShellTask:
    return ShellTask(name, "true", inputs=inputs, outputs=outputs, volume=volume)


def check(*schemas: Any, **arguments: Any) -> None:
    Step.check_order("flow", [Dag(f"dag{at}", schema=each) for at, each in enumerate(schemas)], arguments)


OVERLAPS = [
    ("a.txt", "a.txt"),
    ("out/", "out/deep/a.txt"),
    ("out/deep/a.txt", "out/"),
    ("out/", "out/"),
    ("out/deep/", "out/"),
    ("$sample.txt", "x.txt"),
    ("x.txt", "${sample}.txt"),
    ("y.txt", "$samples"),
    ("$later.txt", "${later}.txt"),
    ("out/$later.txt", "out/"),
]


@pytest.mark.parametrize(("output", "wanted"), OVERLAPS)
def test_reader_must_be_downstream_of_writer(output: str, wanted: str) -> None:
    writer, between, reader = step("writer", outputs=[output]), PythonTask("between"), step("reader", [wanted])
    arguments = {"sample": "x", "samples": ["x.txt", "y.txt"]}
    check({writer: between, between: reader}, **arguments)
    for schema in ({writer: None, reader: None}, {reader: writer}, {between: [writer, reader]}):
        with pytest.raises(WorkflowDefinitionError, match=r"task 'reader' reads .* task 'writer' writes"):
            check(schema, **arguments)


def test_pack_rejects_reader_without_edge_from_writer() -> None:
    dag = Dag("dag", schema={step("writer", outputs=["a"]): None, step("reader", ["a"]): None})
    with pytest.raises(WorkflowDefinitionError, match=r"add an edge from 'writer' to 'reader'"):
        pack_dag("flow", dag)


def test_other_files_and_other_volumes_need_no_order() -> None:
    other = Volume("other", "/data/other")
    check({step("a", outputs=["out/a", "outer/"]): None, step("b", ["out/b", "out/a2", "./"]): None})
    check({step("a", outputs=["x"], volume=other): None, step("b", ["x"], ["./"]): None})
    with pytest.raises(WorkflowDefinitionError):
        check({step("a", outputs=["x"], volume=Volume("inner", "/data/lab/in/")): None, step("b", ["in/x"]): None})


def test_upstream_writer_suffices_even_if_later_step_rewrites_file() -> None:
    first, reader, last = step("first", outputs=["x"]), step("reader", ["x"]), step("last", ["x"], ["x"])
    check({first: reader, reader: last})


def test_each_writer_of_a_folder_must_be_before_its_reader() -> None:
    one, two, merge = step("one", outputs=["out/1"]), step("two", outputs=["out/2"]), step("merge", ["out/"], ["out/3"])
    check({one: merge, two: merge})
    with pytest.raises(WorkflowDefinitionError, match="task 'two' writes 'out/2'"):
        check({one: merge, two: None})


def test_writer_in_other_dag_is_accepted_only_if_it_can_be_awaited() -> None:
    writer, reader = step("writer", outputs=["x"]), step("reader", ["x"])
    with pytest.raises(WorkflowDefinitionError, match="task 'writer' of dag 'dag0' writes"):
        check({writer: None}, {reader: None})
    check({writer: None}, {PythonTask("join"): reader})
    Step.check_order("flow", [Dag("a", schema={writer: None}), Dag("b", autostart=False, schema={reader: None})], {})


@pytest.mark.slow
def test_long_chain_of_steps_is_checked_quickly() -> None:
    steps = [step(f"s{at}", [f"out/{at // 2}", "raw/"] if at else [], [f"out/{at}"]) for at in range(10_000)]
    check(dict(pairwise([*steps, step("merge", ["out/"])])))
