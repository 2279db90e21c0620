"""What a retry keeps of a run whose workflow has changed since: the new run in a store in memory."""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from types import MappingProxyType

import pytest

from meshflow.core.retry.changes import Mended
from meshflow.core.retry.retry import Plan, Retry
from meshflow.errors import NotRetryable
from meshflow.ids import NodeId, RunId, dag_run_id
from meshflow.protocol import wire
from meshflow.protocol.graph import DagSpec, TaskSpec, WorkflowSpec
from meshflow.protocol.records import (
    Batch,
    Claimed,
    DagEnded,
    DagStarted,
    Entry,
    RunEnded,
    RunRecord,
    State,
    TaskEnded,
    Value,
)
from meshflow.protocol.requests import (
    Append,
    CreateRun,
    GetBlob,
    GetField,
    LoadRun,
    PutBlob,
    ReadLog,
)
from meshflow.store.base import perform_steps
from meshflow.store.memory import MemoryStore
from tests.core.builders import WF, dag, definition, ended, started, workflow, workflow_record
from tests.core.builders import task as bare_task

NEW = RunId("60" * 12)
FAILED = State.FAILED


def task(name: str, **fields: object) -> TaskSpec:
    """A task that is made of what it is called, unless `fields` say more."""
    return bare_task(name, **{"made_of": f"made of {name}", "store_keys": (), **fields})


def made(names: str, edges: str = "", *special: TaskSpec, name: str = "d") -> DagSpec:
    """A dag of which it is known what its tasks are made of."""
    own = {each.name: each for each in special}
    return dag(names, edges, *(own.get(each) or task(each) for each in names.split()), name=name)


class Story:
    """A run that has ended, and what its retry makes of it when the workflow has changed."""

    def __init__(
        self,
        logs: dict[str, Sequence[Entry]],
        *dags: DagSpec,
        state: State = FAILED,
        asking: Mapping[str, int] = MappingProxyType({}),
    ) -> None:
        """`logs` are those of the dag runs, by their names; the first is started by the run, the others by that task of
        it, or by its first."""
        self.store = MemoryStore()
        self.state = state
        blobs = {"workflow": wire.encode(self.spec(dags))}
        blobs |= {f"dag/{each.name}": wire.encode(definition(each)) for each in dags}
        document: dict[str, object] = {"meta": {}, "data": {"n": 5, "put": 1}}
        self.store.perform([CreateRun(workflow_record(state=state, arguments={"n": 5}), blobs, document)])
        entries: list[Entry] = [Claimed(NodeId("me"), 1)]
        for number, (name, log) in enumerate(logs.items()):
            key = f"{WF}/d:1/{asking.get(name, 0)}/start/{number}" if number else "autostart/d"
            is_well = not any(isinstance(entry, TaskEnded) and entry.state is FAILED for entry in log)
            end = State.COMPLETED if is_well else FAILED
            entries += [DagStarted(name, name[:-2], key, Value(b"given")), DagEnded(name, end, "", len(log), len(log))]
            self.log(dag_run_id(WF, name), *log, RunEnded(end))
        self.log(WF, *entries, RunEnded(state))

    @staticmethod
    def spec(dags: Sequence[DagSpec]) -> WorkflowSpec:
        return workflow(dags[0].name, " ".join(each.name for each in dags[1:]))

    def log(self, run: RunId, *entries: Entry) -> None:
        self.store.perform([Append(Batch(run, 0, str(run), entries, 1.0))])

    def retry(self, *dags: DagSpec, once: bool = False, **fields: object) -> tuple[Plan, RunRecord]:
        """Plan the retry with these dags, and make it."""
        spec = self.spec(dags)
        blobs = {"workflow": wire.encode(spec)} | {f"dag/{each.name}": wire.encode(definition(each)) for each in dags}
        requests = [PutBlob(NEW, key, data) for key, data in blobs.items()]
        record = workflow_record(run=NEW, arguments={"n": 6})
        mended = Mended(spec, {each.name: definition(each) for each in dags}, record, requests, {"n": 6})
        old = workflow_record(state=self.state)
        steps = Retry(
            old, NEW, wire.StoredDefinitions(), 2.0, rerun_at_most_once=once, mended=replace(mended, **fields)
        )
        plan = perform_steps(self.store, steps.plan())
        assert self.store.perform([LoadRun(NEW), GetBlob(NEW, "workflow")]) == [None, None]
        record = perform_steps(self.store, steps.steps())
        assert record.reused == plan.kept_count
        return plan, record

    def entries(self, name: str = "") -> list[Entry]:
        """A log of the new run."""
        (batches,) = self.store.perform([ReadLog(dag_run_id(NEW, name) if name else NEW)])
        assert isinstance(batches, tuple)
        return [entry for batch in batches for entry in batch.entries]

    def data(self) -> object:
        return self.store.perform([GetField(NEW, "data", "")])[0]


def again(plan: Plan) -> dict[str, str]:
    return {each.task: each.why for each in plan.again}


LINE = made("a b c", "a>b b>c")
BROKEN = (started(0), ended(0), started(1), ended(1), started(2), ended(2, FAILED))


def test_the_new_definition_runs_and_what_still_holds_is_kept() -> None:
    story = Story({"d:1": BROKEN}, LINE)
    mended = made("a b c", "a>b b>c", task("c", made_of="better"))
    plan, record = story.retry(mended)
    assert (again(plan), plan.kept_count) == ({"c": "changed"}, 2)
    assert story.entries("d:1") == [ended(0), ended(1)]
    assert story.store.perform([GetBlob(NEW, "dag/d")]) == [wire.encode(definition(mended))]
    assert (record.arguments, record.retry_of) == ({"n": 6}, WF)
    assert story.data() == (True, {"n": 5, "put": 1})


@pytest.mark.parametrize(
    ("now", "expected"),
    [
        (made("a b c", "a>b b>c"), {"c": "did not complete"}),
        (made("a b c", "a>b b>c", task("b", made_of="other")), {"b": "changed", "c": "depends on these"}),
        (
            made("a b c", "a>b b>c", task("a", made_of="")),
            {"a": "changed", "b": "depends on these", "c": "depends on these"},
        ),
        (made("a x b c", "a>x x>b b>c"), {"x": "new", "b": "has other parents", "c": "depends on these"}),
        (made("b c", "b>c"), {"b": "has other parents", "c": "depends on these"}),
        (made("c b a", "a>b b>c"), {"c": "did not complete"}),
        (made("a b2 c", "a>b2 b2>c"), {"b2": "new", "c": "has other parents"}),
        (made("a b c", "a>b:slot b>c"), {"b": "has other parents", "c": "depends on these"}),
        (made("a b c z", "a>b b>c a>z"), {"c": "did not complete", "z": "new"}),
        (made("a b", "a>b"), {}),
    ],
)
def test_tasks_that_were_added_removed_renamed_or_wired_anew_run_with_what_hangs_on_them(
    now: DagSpec, expected: dict[str, str]
) -> None:
    story = Story({"d:1": BROKEN}, LINE)
    plan, _ = story.retry(now)
    assert again(plan) == expected
    kept = [entry.value.inline for entry in story.entries("d:1") if isinstance(entry, TaskEnded)]
    assert len(kept) == len(now.tasks) - len(expected)
    names = {
        now.tasks[entry.task].name: entry.value.inline for entry in story.entries("d:1") if isinstance(entry, TaskEnded)
    }
    assert names == {name: value for name, value in {"a": b"0", "b": b"1"}.items() if name in names}


def numbered(contents: str, total: str = "") -> DagSpec:
    """What a loop makes: a `one` and a `two` for each letter, and a task for all of these."""
    tasks, edges = [], []
    for number, letter in enumerate(contents):
        suffix = f"_{number + 1}" if number else ""
        names = f"one{suffix}", f"two{suffix}"
        tasks += [task(names[0], made_of=letter, has_free_name=True), task(names[1], made_of="2", has_free_name=True)]
        edges += [f"{names[0]}>{names[1]}", f"{names[1]}>all"]
    last = task("all", made_of=total or f"{len(contents)} {total}")
    return made(" ".join([*(each.name for each in tasks), "all"]), " ".join(edges), *tasks, last)


@pytest.mark.parametrize(
    ("contents", "kept", "expected"),
    [
        ("abc", "012345", {"all": "did not complete"}),
        ("adbc", "012345", {"one_2": "new", "two_2": "new", "all": "changed"}),
        ("bc", "2345", {"all": "changed"}),
        ("cba", "452301", {"all": "has other parents"}),
        ("adc", "0145", {"one_2": "changed", "two_2": "depends on these", "all": "depends on these"}),
        ("aabc", "012345", {"one_2": "new", "two_2": "new", "all": "changed"}),
    ],
)
def test_tasks_of_a_loop_are_found_again_under_other_numbers(
    contents: str, kept: str, expected: dict[str, str]
) -> None:
    story = Story({"d:1": (*(ended(number) for number in range(6)), ended(6, FAILED))}, numbered("abc"))
    plan, _ = story.retry(numbered(contents))
    assert again(plan) == expected
    values = {entry.task: entry.value.inline for entry in story.entries("d:1") if isinstance(entry, TaskEnded)}
    assert b"".join(values[number] for number in sorted(values)).decode() == kept


def test_tasks_that_one_has_chosen_by_their_names_keep_these() -> None:
    spec = numbered("abc")
    story = Story({"d:1": (ended(0, limit=("two",)), *(ended(number) for number in range(1, 7)))}, spec)
    plan, _ = story.retry(numbered("dabc"))
    assert again(plan)["one_2"] == "selected from other successors"


def test_a_run_that_completed_is_retried_only_if_something_has_changed() -> None:
    story = Story({"d:1": (ended(0), ended(1), ended(2))}, LINE, state=State.COMPLETED)
    with pytest.raises(NotRetryable, match="nothing to retry"):
        story.retry(LINE)
    plan, _ = story.retry(made("a b c", "a>b b>c", task("c", made_of="other")))
    assert again(plan) == {"c": "changed"}


def test_what_a_task_chose_counts_only_among_the_successors_that_it_had() -> None:
    story = Story({"d:1": (ended(0, limit=("b",)), ended(1), ended(2, FAILED))}, LINE)
    assert again(story.retry(made("a b c z", "a>b b>c a>z"))[0]) == {
        "a": "selected from other successors",
        "b": "depends on these",
        "c": "depends on these",
        "z": "new",
    }


def test_changed_arguments_are_put_into_the_document_and_reasons_of_others_count() -> None:
    story = Story({"d:1": BROKEN}, LINE)
    plan, _ = story.retry(LINE, changed={"n": 6}, reasons={"d:1": {"b": "is too old"}})
    assert again(plan) == {"b": "is too old", "c": "depends on these"}
    assert story.data() == (True, {"n": 6, "put": 1})


@pytest.mark.parametrize(
    ("keys", "changed", "why"),
    [
        (("n",), {"n": 6}, "uses n"),
        (("m",), {"n": 6}, ""),
        (None, {"n": 6, "m": 7}, "may use n, m"),
        (None, {}, ""),
    ],
)
def test_what_may_use_an_argument_runs_again_when_that_is_another(
    keys: tuple[str, ...] | None, changed: dict[str, object], why: str
) -> None:
    spec = made("a b c", "a>b b>c", task("b", store_keys=keys))
    plan, _ = Story({"d:1": BROKEN}, spec).retry(spec, changed=changed)
    assert again(plan).get("b", "") == why


def test_where_the_data_store_is_gone_what_uses_it_runs_again_with_what_has_changed() -> None:
    spec = made("a b c", "", task("b", store_keys=("n", "m")), task("c", store_keys=("n",)))
    story = Story({"d:1": (ended(0), ended(1), ended(2))}, spec, state=State.COMPLETED)
    with pytest.raises(NotRetryable, match="nothing to retry"):
        story.retry(spec, is_document_gone=True)
    now = made("a b c", "", task("a", made_of="other"), *spec.tasks[1:])
    plan, _ = story.retry(now, is_document_gone=True)
    assert again(plan) == {"a": "changed", "b": "uses the data store, which is gone"}
    assert story.data() == (True, {"n": 6})


def test_where_nothing_is_kept_the_document_is_new() -> None:
    story = Story({"d:1": BROKEN}, LINE)
    plan, _ = story.retry(made("a b c", "a>b b>c", task("a", made_of="other")))
    assert plan.kept_count == 0
    assert story.data() == (True, {"n": 6})


def test_what_may_run_at_most_once_is_not_run_again_for_a_change_unless_that_is_asked_for() -> None:
    once = made("a b c", "a>b b>c", task("a", at_most_once=True))
    story = Story({"d:1": BROKEN}, once)
    changed = made("a b c", "a>b b>c", task("a", at_most_once=True, made_of="other"))
    with pytest.raises(NotRetryable, match=r"'a' of d:1; .*--rerun-at-most-once"):
        story.retry(changed)
    assert len(again(story.retry(changed, once=True)[0])) == 3


MAPPED = made("a m n z", "a>m n>z", task("m", splits=("a",)), task("n", splits=()))
ROWS = (Value(b"0"), Value(b"1"))
SPLIT = (ended(0), ended(1, rows=ROWS), ended(2, rows=ROWS), *(ended(task) for task in (4, 5, 6)), ended(7, FAILED))


def test_instances_keep_their_results_behind_those_of_a_task_that_has_changed() -> None:
    story = Story({"d:1": SPLIT}, MAPPED)
    changed = made("new a m n z", "a>m n>z", task("m", splits=("a",), made_of="other"), task("n", splits=()))
    plan, _ = story.retry(changed)
    assert again(plan) == {"new": "new", "m": "changed", "z": "did not complete", "n[1]": "did not complete"}
    kept = [(entry.task, entry.value.inline) for entry in story.entries("d:1") if isinstance(entry, TaskEnded)]
    assert kept == [(1, b"0"), (3, b"2"), (5, b"6")]


def test_instances_that_may_run_at_most_once_count_too() -> None:
    story = Story({"d:1": SPLIT}, MAPPED)
    changed = made("a m n z", "a>m n>z", task("m", splits=("a",), made_of="x", at_most_once=True), task("n", splits=()))
    with pytest.raises(NotRetryable, match=r"'m\[0\]' of d:1, task 'm\[1\]' of d:1"):
        story.retry(changed)


SUB = made("x y", "x>y", name="sub")
WELL = (ended(0), ended(1))
NESTED = {"d:1": BROKEN, "sub:1": WELL, "sub:2": (ended(0), ended(1, FAILED))}


def started_dags(story: Story) -> list[str]:
    return [f"{entry.name} {entry.key.partition('/')[2]}" for entry in story.entries() if isinstance(entry, DagStarted)]


def test_a_dag_run_of_a_task_that_has_changed_is_not_taken_over() -> None:
    story = Story(NESTED, LINE, SUB)
    plan, _ = story.retry(made("a b c", "a>b b>c", task("a", made_of="other")), SUB)
    assert (list(again(plan)), plan.sub_dags) == (["a", "b", "c"], ("sub",))
    assert started_dags(story) == ["d:1 d"]


def test_a_task_whose_dag_run_has_changed_runs_again_and_finds_that() -> None:
    story = Story(NESTED, LINE, SUB)
    plan, _ = story.retry(LINE, made("x y", "x>y", task("y", made_of="other"), name="sub"))
    assert again(plan) == {
        "a": "started a dag that has changed",
        "b": "depends on these",
        "c": "depends on these",
        "y": "changed",
    }
    assert started_dags(story) == ["d:1 d", "sub:1 d:1/0/start/1", "sub:2 d:1/0/start/2"]
    assert story.entries("sub:1") == story.entries("sub:2") == [ended(0)]


def test_dag_runs_keep_their_names_behind_one_that_is_not_taken_over() -> None:
    apart = made("a b c", "b>c")
    story = Story({"d:1": BROKEN, "sub:1": WELL, "sub:2": WELL}, apart, SUB, asking={"sub:2": 1})
    plan, _ = story.retry(made("a b c", "b>c", task("a", made_of="other")), SUB)
    assert again(plan) == {"a": "changed", "c": "did not complete"}
    assert started_dags(story) == ["d:1 d", "sub:1 sub:1", "sub:2 d:1/1/start/2"]
    ends = [(entry.name, entry.state) for entry in story.entries() if isinstance(entry, DagEnded)]
    assert ends == [("sub:1", State.SKIPPED), ("sub:2", State.COMPLETED)]


def test_a_dag_that_starts_by_itself_now_is_new_and_one_that_does_not_is_gone() -> None:
    story = Story({"d:1": BROKEN}, LINE)
    plan, _ = story.retry(made("p", name="e"))
    assert [(each.dag_run, each.task, each.why) for each in plan.again] == [("e", "p", "new")]
    assert started_dags(story) == []
