"""What a retry keeps of a run whose workflow has changed since: the new run in a store in memory."""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from types import MappingProxyType

import pytest

from meshflow.core.retry.changes import Revision
from meshflow.core.retry.ledger import STORE_GONE
from meshflow.core.retry.retry import Plan, Retry
from meshflow.errors import NotRetryable
from meshflow.ids import NodeId, RunId, dag_run_id
from meshflow.protocol import dependencies, wire
from meshflow.protocol.dependencies import Dependency, Kind, Record, get_dependency, push_dependency, set_dependency
from meshflow.protocol.graph import DagDefinition, DagSpec, TaskSpec, WorkflowSpec
from meshflow.protocol.keys import reuse_key
from meshflow.protocol.records import (
    Batch,
    Claimed,
    DagEnded,
    DagStarted,
    Entry,
    Noted,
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
    SetFields,
)
from meshflow.store.base import perform_steps
from meshflow.store.memory import MemoryStore
from tests.core.builders import WF, dag, definition, ended, started, workflow, workflow_record
from tests.core.builders import task as bare_task

NEW = RunId("60" * 12)
FAILED = State.FAILED


def task(name: str, **fields: object) -> TaskSpec:
    """A task that is made of what it is called, unless `fields` say more."""
    return bare_task(name, **{"fingerprint": f"made of {name}", **fields})


def made(names: str, edges: str = "", *special: TaskSpec, name: str = "d") -> DagSpec:
    """A dag of which it is known what its tasks are made of."""
    own = {each.name: each for each in special}
    spec = dag(names, edges, *(own.get(each) or task(each) for each in names.split()), name=name)
    return replace(spec, ingredients={})


def using(number, *found, state=State.COMPLETED, at=None, **fields):
    """The end of an attempt with these dependencies. Tasks run in the order of their numbers."""
    at = 10.0 * number if at is None else at
    record = dependencies.encode(Record("host", found))
    return replace(ended(number, state, **fields), dependencies=record, started_at=at, ended_at=at + 1)


class World:
    """An inspector for whom these dependencies have changed."""

    def __init__(self, changed=None):
        self._changed = changed or {}

    def differences(self, records):
        return self._changed

    def row_digests(self, rows):
        return [(element or row).decode() for row, element in rows]


class Story:
    """A run that has ended, and what its retry makes of it when the workflow has changed."""

    def __init__(
        self,
        logs: dict[str, Sequence[Entry]],
        *dags: DagSpec,
        state: State = FAILED,
        asking: Mapping[str, int] = MappingProxyType({}),
        requested=(),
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
            record = dependencies.encode(Record("host", tuple(requested) if number == 1 else ()))
            is_well = not any(isinstance(entry, TaskEnded) and entry.state is FAILED for entry in log)
            end = State.COMPLETED if is_well else FAILED
            entries += [
                DagStarted(name, name[:-2], key, Value(b"given"), record),
                DagEnded(name, end, "", len(log), len(log)),
            ]
            self.log(dag_run_id(WF, name), *log, RunEnded(end))
        self.log(WF, *entries, RunEnded(state))

    @staticmethod
    def spec(dags: Sequence[DagSpec]) -> WorkflowSpec:
        return workflow(dags[0].name, " ".join(each.name for each in dags[1:]))

    def log(self, run: RunId, *entries: Entry) -> None:
        self.store.perform([Append(Batch(run, 0, str(run), entries, 1.0))])

    def retry(
        self, *dags: DagSpec, once: bool = False, world=None, forced=(), **fields: object
    ) -> tuple[Plan, RunRecord]:
        """Plan the retry with these dags, and make it."""
        spec = self.spec(dags)
        blobs = {"workflow": wire.encode(spec)} | {f"dag/{each.name}": wire.encode(definition(each)) for each in dags}
        requests = [PutBlob(NEW, key, data) for key, data in blobs.items()]
        record = workflow_record(run=NEW, arguments={"n": 6})
        revision = Revision(spec, {each.name: definition(each) for each in dags}, record, requests, {"n": 6})
        old = workflow_record(state=self.state)
        steps = Retry(
            old,
            NEW,
            wire.StoredDefinitions(),
            2.0,
            rerun_at_most_once=once,
            revision=replace(revision, **fields),
            inspector=World(world),
            forced=forced,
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


UNOBSERVED_NODE = "a node of version 0.1.0 does not record what its tasks use, so a retry runs all tasks again"
LINE = made("a b c", "a>b b>c")
BROKEN = (started(0), ended(0), started(1), ended(1), started(2), ended(2, FAILED))


def test_retry_uses_new_definition_and_keeps_unchanged_results() -> None:
    story = Story({"d:1": BROKEN}, LINE)
    revision = made("a b c", "a>b b>c", task("c", fingerprint="better"))
    plan, record = story.retry(revision)
    assert (again(plan), plan.kept_count) == ({"c": "changed"}, 2)
    assert story.entries("d:1") == [ended(0), ended(1)]
    assert story.store.perform([GetBlob(NEW, "dag/d")]) == [wire.encode(definition(revision))]
    assert (record.arguments, record.retry_of) == ({"n": 6}, WF)
    assert story.data() == (True, {"n": 5, "put": 1})


@pytest.mark.parametrize(
    ("now", "expected"),
    [
        (made("a b c", "a>b b>c"), {"c": "did not complete"}),
        (made("a b c", "a>b b>c", task("b", fingerprint="other")), {"b": "changed", "c": "depends on these"}),
        (
            made("a b c", "a>b b>c", task("a", fingerprint="")),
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
def test_added_removed_renamed_or_rewired_tasks_rerun_with_their_descendants(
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
        tasks += [
            task(names[0], fingerprint=letter, has_free_name=True),
            task(names[1], fingerprint="2", has_free_name=True),
        ]
        edges += [f"{names[0]}>{names[1]}", f"{names[1]}>all"]
    last = task("all", fingerprint=total or f"{len(contents)} {total}")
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
def test_renumbered_loop_tasks_keep_their_results(contents: str, kept: str, expected: dict[str, str]) -> None:
    story = Story({"d:1": (*(ended(number) for number in range(6)), ended(6, FAILED))}, numbered("abc"))
    plan, _ = story.retry(numbered(contents))
    assert again(plan) == expected
    values = {entry.task: entry.value.inline for entry in story.entries("d:1") if isinstance(entry, TaskEnded)}
    assert b"".join(values[number] for number in sorted(values)).decode() == kept


def test_task_that_selected_successors_by_name_reruns_when_renumbered() -> None:
    spec = numbered("abc")
    story = Story({"d:1": (ended(0, limit=("two",)), *(ended(number) for number in range(1, 7)))}, spec)
    plan, _ = story.retry(numbered("dabc"))
    assert again(plan)["one_2"] == "selected from other successors"


def test_a_run_that_completed_is_retried_only_if_something_has_changed() -> None:
    story = Story({"d:1": (ended(0), ended(1), ended(2))}, LINE, state=State.COMPLETED)
    with pytest.raises(NotRetryable, match="nothing to retry"):
        story.retry(LINE)
    plan, _ = story.retry(made("a b c", "a>b b>c", task("c", fingerprint="other")))
    assert again(plan) == {"c": "changed"}


def test_task_that_selected_successors_reruns_when_successors_change() -> None:
    story = Story({"d:1": (ended(0, limit=("b",)), ended(1), ended(2, FAILED))}, LINE)
    assert again(story.retry(made("a b c z", "a>b b>c a>z"))[0]) == {
        "a": "selected from other successors",
        "b": "depends on these",
        "c": "depends on these",
        "z": "new",
    }


def test_a_changed_argument_is_put_into_the_document_and_its_readers_run_again() -> None:
    story = Story(
        {"d:1": (using(0, get_dependency("m", (False, None))), using(1, get_dependency("n.x", (True, 5))), ended(2))},
        LINE,
    )
    plan, _ = story.retry(LINE, changed={"n": 6})
    assert again(plan) == {"b": "uses n", "c": "depends on these"}
    assert story.data() == (True, {"n": 6, "put": 1})


def test_rerun_reason_names_changed_fingerprint_parts() -> None:
    def version(fingerprint, **ingredients):
        return replace(made("a", "", task("a", fingerprint=fingerprint)), ingredients={fingerprint: ingredients})

    def why(now):
        story = Story({"d:1": (ended(0, FAILED),)}, version("1", GAIN="2", OFFSET="0", **{"": "f"}))
        return again(story.retry(now)[0])["a"]

    assert why(version("2", GAIN="3", OFFSET="0", **{"": "f"})) == "changed: GAIN"
    assert why(version("2", GAIN="2", SCALE="0", **{"": "g"})) == "changed"


@pytest.mark.parametrize(
    ("spec", "log"), [(replace(LINE, ingredients=None), BROKEN), (LINE, (Noted(UNOBSERVED_NODE), *BROKEN))]
)
def test_results_of_0_1_0_without_recorded_usage_are_recomputed(spec, log) -> None:
    plan, _ = Story({"d:1": log}, spec).retry(LINE)
    assert again(plan) == dict.fromkeys("abc", "made by MeshFlow 0.1.0")


APART = made("a b c")
TABLE, LISTED = Dependency(Kind.READ, "/lab/table", "1"), Dependency(Kind.LISTED, "/lab", "raw")
APPENDED = Dependency(Kind.APPENDED, "/lab/table")
WRITTEN, REMOVED = TABLE._replace(kind=Kind.WROTE), Dependency(Kind.WROTE, "/lab/table", "")


@pytest.mark.parametrize(
    ("a", "b", "world", "expected"),
    [
        ([TABLE], [], {}, {}),
        ([TABLE], [], {TABLE: "2"}, {"a": "/lab/table has changed"}),
        (
            [WRITTEN],
            [TABLE],
            {TABLE: "", WRITTEN: ""},
            {"a": "its output /lab/table is gone", "b": "/lab/table is gone"},
        ),
        ([WRITTEN], [REMOVED], {WRITTEN: ""}, {}),
        ([TABLE], [APPENDED], {TABLE: "2"}, {}),
        ([APPENDED], [TABLE], {TABLE: ""}, {"a": "its output /lab/table is gone", "b": "/lab/table is gone"}),
        ([LISTED], [], {LISTED: "raw\ntable"}, {"a": "/lab/table is new"}),
        ([LISTED], [WRITTEN], {LISTED: "raw\ntable"}, {}),
        ([LISTED], [WRITTEN], {LISTED: "table"}, {"a": "/lab/raw is gone"}),
        ([WRITTEN, LISTED], [TABLE], {LISTED: ""}, {"a": "/lab/raw is gone", "b": "uses /lab/table of a"}),
        (
            [WRITTEN],
            [REMOVED, LISTED],
            {WRITTEN: "", LISTED: ""},
            {"a": "its output /lab/table is gone", "b": "/lab/raw is gone"},
        ),
    ],
)
def test_changed_file_causes_rerun_unless_kept_task_wrote_it(a, b, world, expected) -> None:
    story = Story({"d:1": (using(0, *a), using(1, *b), ended(2, FAILED))}, APART)
    assert again(story.retry(APART, world=world)[0]) == {**expected, "c": "did not complete"}


LARGE = "x" * 2000


def with_data(story: Story, **data: object) -> Story:
    story.store.perform([SetFields(WF, "data", data)])
    return story


@pytest.mark.parametrize("value", [1, LARGE])
def test_document_writes_of_rerun_tasks_are_rolled_back(value) -> None:
    log = (
        using(0, set_dependency("peaks", []), push_dependency("peaks", [value]), set_dependency("fit.a", value)),
        using(1, push_dependency("peaks", [2]), set_dependency("put", 1), set_dependency("fit.b", 2)),
        using(2, push_dependency("peaks", [3]), state=FAILED),
    )
    story = with_data(Story({"d:1": log}, APART), peaks=[value, 2, 3], fit={"a": value, "b": 2}, own="by hand")
    plan, _ = story.retry(made("a b c", "", task("b", fingerprint="other")))
    assert list(again(plan)) == ["b", "c"]
    assert story.data() == (True, {"n": 5, "peaks": [value], "fit": {"a": value}, "own": "by hand"})


def test_document_writes_of_killed_task_are_rolled_back() -> None:
    log = (using(0, push_dependency("peaks", [1])), started(1), ended(1, State.CANCELLED), started(2))
    story = with_data(Story({"d:1": log}, APART), peaks=[1, 2, 3])
    story.retry(APART)
    assert story.data() == (True, {"n": 6, "peaks": [1]})


def test_task_reruns_if_its_large_value_was_overwritten_or_it_read_from_rerun_task() -> None:
    log = (
        using(0, set_dependency("put", LARGE)),
        using(1, set_dependency("put", 1)),
        using(2, get_dependency("put", (True, 1))),
    )
    plan, _ = Story({"d:1": log}, APART).retry(made("a b c", "", task("b", fingerprint="other")))
    assert again(plan) == {"a": STORE_GONE, "b": "changed", "c": "uses put of b"}
    assert [each.partition(",")[0] for each in plan.doubts] == ["c uses what b writes"]


def test_deleted_document_is_rebuilt_from_logged_writes() -> None:
    log = (
        ended(0),
        using(1, set_dependency("large", LARGE)),
        using(2, get_dependency("n", (True, 6)), push_dependency("small", [1])),
    )
    story = Story({"d:1": log}, APART, state=State.COMPLETED)
    with pytest.raises(NotRetryable, match="nothing to retry"):
        story.retry(APART, is_document_gone=True)
    plan, _ = story.retry(made("a b c", "", task("a", fingerprint="other")), is_document_gone=True)
    assert again(plan) == {"a": "changed", "b": STORE_GONE}
    assert story.data() == (True, {"n": 6, "small": [1]})


def test_task_stopped_by_failure_of_changed_task_reruns() -> None:
    story = Story({"d:1": (ended(0, FAILED), ended(1, State.STOPPED), ended(2))}, APART)
    assert list(again(story.retry(made("a b c", "", task("a", fingerprint="other")))[0])) == ["a", "b"]


def test_rerun_can_be_forced_by_task_name() -> None:
    story = Story({"d:1": BROKEN}, LINE)
    with pytest.raises(NotRetryable, match="it has no task 'z'; its tasks are a, b, c"):
        story.retry(LINE, forced=["z"])
    assert again(story.retry(LINE, forced=["b"])[0]) == {"b": "asked for", "c": "depends on these"}
    assert wire.decode(DagDefinition, story.store.perform([GetBlob(NEW, "dag/d")])[0]).spec.forced == ("b",)


def test_retry_that_keeps_no_task_starts_with_fresh_document() -> None:
    story = Story({"d:1": BROKEN}, LINE)
    plan, _ = story.retry(made("a b c", "a>b b>c", task("a", fingerprint="other")))
    assert plan.kept_count == 0
    assert story.data() == (True, {"n": 6})


def test_changed_at_most_once_task_reruns_only_with_explicit_flag() -> None:
    once = made("a b c", "a>b b>c", task("a", at_most_once=True))
    story = Story({"d:1": BROKEN}, once)
    changed = made("a b c", "a>b b>c", task("a", at_most_once=True, fingerprint="other"))
    with pytest.raises(NotRetryable, match=r"'a' of d:1; .*--rerun-at-most-once"):
        story.retry(changed)
    assert len(again(story.retry(changed, once=True)[0])) == 3


MAPPED = made("a m n z", "a>m n>z", task("m", splits=("a",)), task("n", splits=()))
ROWS = (Value(b"0"), Value(b"1"))
SPLIT = (ended(0), ended(1, rows=ROWS), ended(2, rows=ROWS), *(ended(task) for task in (4, 5, 6)), ended(7, FAILED))


def test_instances_of_unchanged_map_keep_results_when_earlier_map_changes() -> None:
    story = Story({"d:1": SPLIT}, MAPPED)
    changed = made("new a m n z", "a>m n>z", task("m", splits=("a",), fingerprint="other"), task("n", splits=()))
    plan, _ = story.retry(changed)
    assert again(plan) == {"new": "new", "m": "changed", "z": "did not complete", "n[1]": "did not complete"}
    kept = [(entry.task, entry.value.inline) for entry in story.entries("d:1") if isinstance(entry, TaskEnded)]
    assert kept == [(1, b"0"), (3, b"2"), (5, b"6")]


def test_changed_at_most_once_instances_block_retry() -> None:
    story = Story({"d:1": SPLIT}, MAPPED)
    changed = made(
        "a m n z", "a>m n>z", task("m", splits=("a",), fingerprint="x", at_most_once=True), task("n", splits=())
    )
    with pytest.raises(NotRetryable, match=r"'m\[0\]' of d:1, task 'm\[1\]' of d:1"):
        story.retry(changed)


FOLLOWING = made("m n z", "m>n n>z", task("m", splits=(), fingerprint="m/1"), task("n", splits=("m",), follows=("m",)))


def following(*found):
    ends = (ended(0, rows=ROWS), ended(1, rows=ROWS, follows=True), ended(3), using(4, *found), ended(5), ended(6))
    return Story({"d:1": (*ends, ended(2, FAILED))}, FOLLOWING)


def test_changed_instance_reruns_with_only_its_downstream_instance() -> None:
    after = {"n[1]": "depends on these", "z": "depends on these"}
    plan, _ = following(TABLE).retry(FOLLOWING, world={TABLE: "2"})
    assert again(plan) == {"m[1]": "/lab/table has changed", **after}
    assert again(following().retry(FOLLOWING, forced=["m[1]"])[0]) == {"m[1]": "asked for", **after}


def test_map_with_changed_list_offers_old_results_for_reuse_by_row() -> None:
    story = following(push_dependency("peaks", [1]))
    plan, _ = story.retry(
        replace(FOLLOWING, tasks=(FOLLOWING.tasks[0]._replace(fingerprint="m/2"), *FOLLOWING.tasks[1:]))
    )
    assert (again(plan)["m"], plan.reusing) == ("its list has changed", ("m", "n"))
    keys = [("m", "0"), ("m", "1"), ("n", "3"), ("n", "4")]
    offered = story.store.perform([GetBlob(NEW, reuse_key("d:1", *each)) for each in keys])
    assert [each and wire.decode(TaskEnded, each).value.inline for each in offered] == [b"3", None, b"5", b"6"]


SUB = made("x y", "x>y", name="sub")
WELL = (ended(0), ended(1))
NESTED = {"d:1": BROKEN, "sub:1": WELL, "sub:2": (ended(0), ended(1, FAILED))}


def started_dags(story: Story) -> list[str]:
    return [f"{entry.name} {entry.key.partition('/')[2]}" for entry in story.entries() if isinstance(entry, DagStarted)]


def test_sub_dag_run_of_changed_task_is_not_reused() -> None:
    story = Story(NESTED, LINE, SUB)
    plan, _ = story.retry(made("a b c", "a>b b>c", task("a", fingerprint="other")), SUB)
    assert (list(again(plan)), plan.sub_dags) == (["a", "b", "c"], ("sub",))
    assert started_dags(story) == ["d:1 d"]


def test_task_reruns_when_its_sub_dag_changed_and_reuses_its_dag_runs() -> None:
    story = Story(NESTED, LINE, SUB)
    plan, _ = story.retry(LINE, made("x y", "x>y", task("y", fingerprint="other"), name="sub"))
    assert again(plan) == {
        "a": "started a dag that has changed",
        "b": "depends on these",
        "c": "depends on these",
        "y": "changed",
    }
    assert started_dags(story) == ["d:1 d", "sub:1 d:1/0/start/1", "sub:2 d:1/0/start/2"]
    assert story.entries("sub:1") == story.entries("sub:2") == [ended(0)]


PLACE = set_dependency("place", "lab")


@pytest.mark.parametrize(
    ("requested", "within", "world", "why"),
    [
        ([TABLE, PLACE], [get_dependency("place", (True, "lab"))], {}, "did not complete"),
        ([TABLE], [], {TABLE: "2"}, "/lab/table has changed"),
        ([set_dependency("peaks", [])], [push_dependency("peaks", [1])], {}, "writes peaks before it starts sub:1"),
    ],
)
def test_interrupted_task_reuses_its_dag_runs_only_if_it_would_start_them_again(requested, within, world, why):
    logs = {"d:1": (started(0), ended(1, FAILED)), "sub:1": (using(0, *within), ended(1))}
    story = Story(logs, made("a b"), SUB, requested=requested)
    plan, _ = story.retry(made("a b"), SUB, world=world)
    is_found = why == "did not complete"
    assert (again(plan)["a"], plan.kept_count, len(started_dags(story))) == (why, 2 * is_found, 1 + is_found)
    assert story.data() == (True, {"n": 6, **({"place": "lab"} if is_found else {})})


def test_reused_dag_runs_keep_their_names_when_earlier_one_is_dropped() -> None:
    apart = made("a b c", "b>c")
    story = Story({"d:1": BROKEN, "sub:1": WELL, "sub:2": WELL}, apart, SUB, asking={"sub:2": 1})
    plan, _ = story.retry(made("a b c", "b>c", task("a", fingerprint="other")), SUB)
    assert again(plan) == {"a": "changed", "c": "did not complete"}
    assert started_dags(story) == ["d:1 d", "sub:1 sub:1", "sub:2 d:1/1/start/2"]
    ends = [(entry.name, entry.state) for entry in story.entries() if isinstance(entry, DagEnded)]
    assert ends == [("sub:1", State.SKIPPED), ("sub:2", State.COMPLETED)]


def test_retry_follows_changed_set_of_autostart_dags() -> None:
    story = Story({"d:1": BROKEN}, LINE)
    plan, _ = story.retry(made("p", name="e"))
    assert [(each.dag_run, each.task, each.why) for each in plan.again] == [("e", "p", "new")]
    assert started_dags(story) == []
