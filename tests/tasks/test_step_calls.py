"""Calls and maps of steps, as far as they need no mesh: options, keys, and what is refused."""

from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from meshflow import task, workflow
from meshflow.errors import UsageError, WorkflowDefinitionError
from meshflow.fingerprints.fingerprint import Fingerprints
from meshflow.models.task_data import MultiTaskData, TaskData
from meshflow.models.wiring import record_wiring
from meshflow.packing.submission import pack_dag
from meshflow.tasks import ContainerTask, ShellTask
from meshflow.volumes import Volume, find_files

LAB, OTHER = Volume("lab", "/data/lab"), Volume("other", "/data/other")

fit = ShellTask("fit", "fit $width > $out", outputs={"out": "fits/$sample.json"})
table = ShellTask("table", "cat $fits", inputs={"fits": "fits/*.json"})


def tasks_of(function: Callable[[], object], **defaults: Any) -> dict[str, Any]:
    return {each.name: each for each in workflow(**{"volume": LAB, **defaults})(function)().tasks}


def test_own_options_precede_those_of_inner_and_outer_workflows() -> None:
    @workflow(retries=2)
    def inner() -> None:
        fit.options(name="inner")()

    def outer() -> None:
        inner()
        fit(find_files("$sample"))
        fit.options(name="own", cache=False, retries=0, volume=OTHER)()
        task(name="plain")(lambda: None)()

    found = {name: (each.cache, each.retries) for name, each in tasks_of(outer, cache=True, retries=1).items()}
    del found["check_outputs"]  # The calls of `fit` may write the same file.
    assert found == {"inner": (1, 2), "find_files": (0, 1), "fit": (1, 1), "own": (0, 0), "plain": (1, 1)}
    assert [tasks_of(outer)[name].volume for name in ("fit", "own")] == [LAB, OTHER]
    assert (fit.volume, fit.cache) == (None, False)


def test_options_can_be_taken_back() -> None:
    assert not fit.options(force_run=True).options(force_run=False).has_to_run
    assert not fit.options(outputs=[]).has_files


def test_a_container_gets_its_limits_from_defaults_too() -> None:
    step = ContainerTask("box", "debian", "true", memory="1 GiB")
    spec = tasks_of(lambda: step(), memory="2 GiB", cpus=1.5)["box"]._spec("debian", ("true",), "/work")
    assert (spec.memory_bytes, spec.cpus) == (2**30, 1.5)


def test_only_what_a_step_uses_is_in_its_fingerprint() -> None:
    def key(step: ShellTask, **values: object) -> object:
        return Fingerprints().for_cache(tasks_of(lambda: step.map([{"sample": "a"}], **values))["fit"])

    same = key(fit.options(log="$sample.log", copy_inputs=False, cpus=4, retries=3), unused=1, width=1)
    assert key(fit, width=1) == same != key(fit, width=2)


@pytest.mark.parametrize(
    ("make", "says"),
    [
        (lambda: fit.options(inputs=["raw/{sample}_1.csv"])(), r"written as in 'raw/\$\{sample\}_1.csv'"),
        (lambda: find_files("raw/{sample}.csv"), r"written as in 'raw/\$sample.csv'"),
        (lambda: fit.options(outputs=["fits/*.json"]).map([]), r"only inputs may have a \*; .*\$sample, .* 'fits/'"),
        (lambda: fit.options(inputs={"raw": "raw/**.csv"}), "never spans a slash"),
        (lambda: fit.options(inputs=["raw/*/"])(), r"write 'raw/\*/\*'"),
        (lambda: fit.options(inputs={"raw data": "a"}), "'raw data' cannot be a placeholder"),
        (lambda: fit.options(inputs={"out": "a"}), "an input and an output named 'out'"),
        (lambda: fit.options(log="fits/$sample.json"), "none of its outputs"),
        (lambda: fit.options(volume="/data"), r"write Volume\("),
        (lambda: ShellTask("in", "true", cwd="/").options(inputs=["a"]), "leave out cwd"),
        (lambda: fit("a"), "is given 'a', but a step takes rows"),
        (lambda: fit.map(["a"]), "is given 'a', but a step takes rows"),
        (lambda: fit.map({"sample": "a"}), "no list to map over"),
        (lambda: fit(out="a"), "the name of one of its files"),
        (lambda: fit(width=table()), "is given the step 'table' for it"),
        (lambda: find_files("raw/*.csv"), "has no placeholder"),
        (lambda: find_files("raw/$sample_$lane"), "nothing between two placeholders"),
        (lambda: find_files(".meshflow/$sample"), "is reserved"),
        (lambda: task(outputs=["a"])(lambda row, limit: None)({}), "missing a required argument: 'limit'"),
    ],
)
def test_bad_input_is_refused_with_the_spelling(make: Callable[[], object], says: str) -> None:
    with pytest.raises(UsageError, match=says):
        tasks_of(lambda: make())


def test_a_workflow_is_needed_and_has_a_default_volume() -> None:
    with pytest.raises(UsageError, match="'fit' is called outside of a workflow"):
        fit()
    for make in (fit, lambda: find_files("$sample")):
        with record_wiring("main") as wiring:
            wiring.function = lambda: None
            make()
        assert wiring.volumes == [Volume("project", str(Path(__file__).resolve().parent))]


def test_unknown_options_are_refused() -> None:
    with pytest.raises(TypeError, match="'inputs' does not apply to workflows"):
        workflow(inputs=["a"])(lambda: None)
    with pytest.raises(TypeError, match="steps have no option 'retry'"):
        fit.options(retry=1)  # type: ignore[call-arg]


def test_a_star_must_be_behind_the_step_whose_outputs_it_matches() -> None:
    pack_dag("ordered", workflow(volume=LAB)(lambda: table(fit.map([{"sample": "a"}])))())

    def unordered() -> None:
        fit.map([{"sample": "a"}])
        table()

    with pytest.raises(WorkflowDefinitionError, match=r"'table' reads 'fits/\*.json', and task 'fit' writes"):
        pack_dag("unordered", workflow(volume=LAB)(unordered)())


def test_key_in_the_store_has_the_row_that_a_function_passes_on():
    def inputs(group):
        (step,) = tasks_of(lambda: task(outputs=["$sample"])(lambda: None)({"sample": "a", "group": group})).values()
        return step.cache_inputs(step.bind_inputs(MultiTaskData(dataset=TaskData())), None)

    assert inputs(1) == inputs(1) != inputs(2)


def test_a_merge_that_gets_its_volume_later_knows_the_leftovers() -> None:
    merge = task(lambda rows: None, name="merge", inputs=["fits/*.json"])
    with record_wiring("main") as wiring:
        wiring.function = lambda: None
        merge(fit.map([{"sample": "a"}]))
    assert wiring.task("merge")._earlier_written == ("fits/$sample.json",)
