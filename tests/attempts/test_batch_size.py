"""Maps with `batch_size`, through the real core and pipeline. Plain Python is the reference."""

import re
from pathlib import Path

import pytest

import meshflow
from meshflow import RunFailed, ShellTask, task, workflow
from meshflow.attempts import inputs
from meshflow.errors import StopTask, UsageError
from meshflow.models import Action
from meshflow.protocol.outcome_adapter import read_outcome
from meshflow.protocol.outcomes import Topic
from meshflow.session.runs.return_values import final_results
from meshflow.tasks import call_wiring, mapping
from meshflow.volumes import Volume

ROWS = [*range(5)]


@task
def give(value):
    return value


@task(batch_size=2)
def double(batch):
    return [2 * each for each in batch]


@task(batch_size=2)
def add(left, right):
    return [one + other for one, other in zip(left, right, strict=True)]


@task(batch_size=2)
def seen(batch):
    """Tells each row what the function has got."""
    return [(type(batch).__name__, len(batch))] * len(batch)


@task(batch_size=2)
def picky(batch, bad):
    if bad in batch:
        raise ValueError(bad)
    return batch


@task
def double_one(number):
    return 2 * number


def doubling(size):
    return double.options(batch_size=size) if size else double_one


@pytest.fixture
def run_of(client, mesh, project):
    return lambda function, **defaults: mesh.finish(client.submit(workflow(**defaults)(function)))


def executed(mesh):
    """The instances of the last run whose functions were called."""
    return sorted(each.name for each in mesh.ended if each.has_executed and "[" in each.name)


# --- slices and results ---


@pytest.mark.parametrize("source", [list, iter, give])
def test_the_function_gets_slices_and_the_result_has_rows(run_of, source):
    run = run_of(lambda: seen.map(source(ROWS)))
    expected = [("list", 2)] * 4 + [("list", 1)]
    assert run.result() == expected
    assert final_results(run, run.view()) == {"seen": expected}
    assert [row.label for row in run.rows()] == ["rows=0-1", "rows=2-3", "rows=4-4"]


def test_an_empty_list_makes_no_call(run_of, mesh):
    assert run_of(lambda: give(double.map(double.map([])))).result() == []
    assert executed(mesh) == []


@pytest.mark.parametrize("source", [lambda each: each, give], ids=["argument", "result"])
def test_a_data_frame_is_paired_with_an_array_by_position(run_of, source):
    numpy = pytest.importorskip("numpy")
    frame = pytest.importorskip("pandas").DataFrame({"x": [1, 2, 3]}, index=[2, 0, 0])

    @task(batch_size=2)
    def scale(part, factors):
        return part.assign(y=part.x * factors)

    run = run_of(lambda: give(scale.map(source(frame), source(numpy.array([10, 20, 30])))))
    assert run.result() == [{"x": 1, "y": 10}, {"x": 2, "y": 40}, {"x": 3, "y": 90}]


def test_a_keyword_of_map_and_a_direct_call_are_not_sliced(run_of):
    @task
    def own(value, batch_size):
        return [batch_size] * 2

    def flow():
        return own.map([1], batch_size=7), own.options(batch_size=2).map([1, 2], batch_size=7), seen(ROWS)

    assert run_of(flow).result() == ([[7, 7]], [7, 7], [("list", 5)] * 5)


def test_the_limit_of_instances_counts_slices(monkeypatch):
    monkeypatch.setattr(mapping, "MAX_ROWS", 3)
    assert workflow(lambda: double.map(iter(range(5))))().spec().tasks[0].row_count == 3
    with pytest.raises(UsageError, match="more than 6 elements; choose a batch_size"):
        workflow(lambda: double.map(iter(range(7))))()


# --- maps of maps ---


@pytest.mark.parametrize(("first", "second"), [(2, 2), (2, 3), (3, 2), (None, 2), (2, None), (1, None), (None, 1)])
def test_chained_maps_have_any_sizes(run_of, first, second):
    run = run_of(lambda: doubling(second).map(doubling(first).map(ROWS)))
    assert run.result() == [4 * each for each in ROWS]


def test_slices_are_pipelined_after_any_size():
    def follows(first, second):
        return workflow(lambda: doubling(second).map(doubling(first).map(ROWS)))().spec().tasks[1].follows

    assert follows(2, 2) == follows(2, 3) == ("double",)
    assert follows(None, 2) == ("double_one",)
    assert follows(2, None) == ("double",)
    assert follows(1000, None) == ()


@pytest.mark.parametrize("stopped", [[1], [0, 1], [4], [2, 3, 4]])
def test_stopped_rows_keep_their_places_in_slices(run_of, stopped):
    @task
    def read(number):
        if number in stopped:
            raise StopTask("empty")
        return number

    run = run_of(lambda: task(repr_each, batch_size=2).map(read.map(range(5))))
    assert run.result() == [repr(None if number in stopped else number) for number in range(5)]


@pytest.mark.parametrize("kind", ["tuple", "array", "frame"])
@pytest.mark.parametrize(("first", "second"), [(1, 4), (3, 4), (4, 3), (7, 2), (20, 3), (3, 20)])
def test_slices_of_another_size_have_the_rows_of_plain_python(run_of, kind, first, second):
    pandas = pytest.importorskip("pandas")
    makers = {"tuple": tuple, "array": pandas.Series, "frame": lambda batch: pandas.DataFrame({"n": batch})}
    run = run_of(lambda: task(repr_each, batch_size=second).map(task(makers[kind], batch_size=first).map([*range(11)])))
    assert run.result() == [repr({"n": number} if kind == "frame" else number) for number in range(11)]


@pytest.mark.parametrize("kind", ["tuple", "array", "frame"])
@pytest.mark.parametrize("size", [1, 4, 20, 1000])
def test_single_rows_after_slices_are_those_of_plain_python(run_of, kind, size):
    pandas = pytest.importorskip("pandas")
    makers = {"tuple": tuple, "array": pandas.Series, "frame": lambda batch: pandas.DataFrame({"n": batch})}
    collect = task(lambda *cells: cells)
    rows = [*range(11)]
    run = run_of(lambda: collect.map(task(makers[kind], batch_size=size).map(rows), double_one.map(rows), rows))
    assert run.result() == [({"n": each} if kind == "frame" else each, 2 * each, each) for each in rows]


def test_single_rows_after_slices_have_their_own_labels_and_cache_entries(run_of, mesh):
    assert run_of(lambda: double_one.map(double.map(ROWS)), cache=True).result() == [0, 4, 8, 12, 16]
    run = run_of(lambda: double_one.map(double.map([0, 1, 2, 9, 4])), cache=True)
    assert run.result() == [0, 4, 8, 36, 16]
    assert executed(mesh) == ["double[1]", "double_one[3]"]
    assert [row.label for row in run.rows("double_one")] == [f"row={each}" for each in ROWS]


def test_a_failed_slice_blocks_only_its_single_rows(client, mesh, project):
    run = mesh.finish(client.submit(workflow(lambda: double_one.map(picky.map(ROWS, bad=2))), keep_going=True))
    assert [row.state for row in run.rows("double_one")] == [*["completed"] * 2, *["stopped"] * 2, "completed"]


def test_tables_and_steps_follow_single_rows_after_slices(run_of, project):
    describe = task(lambda number: {"number": number, "kind": number % 4}, name="describe")

    @task(outputs={"out": "$number.txt"})
    def write(number, out):
        Path(out).write_text(str(number))

    def flow():
        rows = describe.map(double.map(ROWS))
        write.map(rows)
        return rows.where(kind=2)

    run = run_of(flow, volume=Volume("lab", str(project)))
    assert [row["number"] for row in run.result()] == [2, 6]
    assert sorted(int(each.read_text()) for each in project.glob("*.txt")) == [2 * each for each in ROWS]


def repr_each(batch):
    return [*map(repr, batch)]


def test_slices_follow_single_rows_and_other_slices_at_once(run_of):
    assert run_of(lambda: add.map(double_one.map(ROWS), double.map(ROWS))).result() == [4 * each for each in ROWS]


@pytest.mark.parametrize("size", [2, 3])
def test_the_next_map_gets_lists_whether_it_follows_or_not(run_of, size):
    numpy = pytest.importorskip("numpy")
    as_array = task(batch_size=size)(lambda batch: numpy.array(batch))
    assert run_of(lambda: seen.map(as_array.map(ROWS))).result() == [("list", 2)] * 4 + [("list", 1)]


def test_a_followed_map_is_paired_with_other_lists(run_of):
    run = run_of(lambda: add.map(add.map(double.map(ROWS), ROWS), doubling(3).map(ROWS)))
    assert run.result() == [5 * each for each in ROWS]


def test_lists_with_equally_many_slices_must_still_be_equally_long(run_of, mesh):
    with pytest.raises(RunFailed, match=r"lists of \[5, 6\] elements"):
        run_of(lambda: add.map(double.map(ROWS), range(6))).result()
    assert not any(name.startswith("add") for name in executed(mesh))


def test_steps_and_tables_get_rows(run_of, project):
    @task(batch_size=2)
    def describe(batch):
        return [{"number": each, "kind": each % 2} for each in batch]

    @task(outputs={"out": "$number.txt"})
    def write(number, out):
        Path(out).write_text(str(number))

    def flow():
        rows = describe.map(ROWS)
        write.map(rows)
        return rows.where(kind=1)

    run = run_of(flow, volume=Volume("lab", str(project)))
    assert [row["number"] for row in run.result()] == [1, 3]
    assert sorted(int(each.read_text()) for each in project.glob("*.txt")) == ROWS


def test_a_task_calls_maps(run_of):
    @task
    def caller():
        doubled = double.map(ROWS)
        return doubled.result(), double.map(doubled).result(), double_one.map(doubled)

    twice = [2 * each for each in ROWS]
    assert run_of(lambda: caller()).result() == (twice, [2 * each for each in twice], [2 * each for each in twice])


def test_a_long_generator_in_a_task_is_not_cut_off(monkeypatch):
    monkeypatch.setattr(call_wiring, "MAX_ROWS", 3)
    with meshflow.inline(), pytest.raises(UsageError, match="more than 3 elements; give a list"):
        double.map(each for each in ROWS)


def test_inline_maps_have_the_same_rules():
    with meshflow.inline():
        assert seen.map(ROWS).result() == [("list", 2)] * 4 + [("list", 1)]
        with pytest.raises(UsageError, match=r"lists of \[5, 6\] elements"):
            add.map(ROWS, range(6))
        with pytest.raises(UsageError, match=r"slice one\[0\] \(rows 0-1\)"):
            task(name="one", batch_size=2)(lambda batch: [1]).map(ROWS)


# --- declared inputs ---


@task(batch_size=2, inputs={"weights": "models/gain.txt"})
def amplify(batch, weights):
    return [int(Path(weights).read_text()) * each for each in batch]


@pytest.fixture
def run_in_project(run_of, project):
    (project / "models").mkdir()
    (project / "models/gain.txt").write_text("10")
    return lambda function, **defaults: run_of(function, volume=Volume("lab", str(project)), **defaults)


@pytest.mark.parametrize(("before", "after"), [(2, 2), (3, 3), (None, None)])
def test_slices_get_their_declared_inputs(run_in_project, before, after):
    run = run_in_project(lambda: doubling(after).map(amplify.map(doubling(before).map(ROWS))))
    assert run.result() == [40 * each for each in ROWS]


def test_a_direct_call_with_inputs_is_not_sliced(run_in_project):
    assert run_in_project(lambda: amplify(ROWS)).result() == [10 * each for each in ROWS]


def test_cached_slices_repeat_only_for_new_inputs(run_in_project, project, mesh):
    def result():
        return run_in_project(lambda: amplify.map(ROWS), cache=True).result()

    assert result() == result() == [10 * each for each in ROWS]
    assert executed(mesh) == []
    (project / "models/gain.txt").write_text("300")
    assert result() == [300 * each for each in ROWS]


@pytest.mark.parametrize("source", [list, tuple, lambda rows: pytest.importorskip("numpy").array(rows)])
def test_a_placeholder_stands_for_the_files_of_a_slice(run_in_project, project, source):
    for number in ROWS:
        (project / f"{number}.txt").write_text(str(number))

    @task(batch_size=2, inputs=["$paths"])
    def read(paths):
        assert sorted(each.name for each in Path().glob("*.txt")) == [*paths]
        return [int(Path(each).read_text()) for each in paths]

    assert run_in_project(lambda: read.map(source([f"{number}.txt" for number in ROWS]))).result() == ROWS


def test_slices_with_inputs_may_be_dictionaries_and_frames(run_in_project):
    frame = pytest.importorskip("pandas").DataFrame({"x": ROWS})
    pair = task(lambda part, rows: [*zip(part.x, rows, strict=True)], batch_size=2, inputs=["models/gain.txt"])
    rows = [{"x": -each} for each in ROWS]
    assert run_in_project(lambda: pair.map(frame, rows)).result() == [(each, {"x": -each}) for each in ROWS]


@pytest.mark.parametrize("is_listed", [False, True], ids=["after", "argument"])
def test_slices_get_the_files_of_an_earlier_step_without_leftovers(run_in_project, is_listed):
    @task(outputs=["models/$name.txt"])
    def train(name):
        Path(f"models/{name}.txt").write_text("7")
        return ROWS

    @task(batch_size=2, inputs=["models/*.txt"])
    def predict(batch):
        return [sum(int(each.read_text()) for each in Path("models").iterdir()) * row for row in batch]

    def flow():
        trained = train("new")
        return predict.map(trained) if is_listed else predict.map(ROWS, after=trained)

    assert run_in_project(flow).result() == [7 * each for each in ROWS]


@pytest.mark.parametrize("has_inputs", [False, True])
def test_cached_slices_after_a_step_notice_its_new_files(run_in_project, project, has_inputs):
    @task(inputs=["models/gain.txt"], outputs={"frame": "frames/$number.txt"})
    def write(number, frame):
        Path(frame).write_text(str(number * int(Path("models/gain.txt").read_text())))

    def read(rows):
        return [int(Path("." if has_inputs else project, row["frame"]).read_text()) for row in rows]

    def flow():
        options = {"inputs": ["$frame"]} if has_inputs else {}
        return task(read, batch_size=2, **options).map(write.map([{"number": each} for each in ROWS]))

    for gain in (10, 300):
        (project / "models/gain.txt").write_text(str(gain))
        assert run_in_project(flow, cache=True).result() == [gain * each for each in ROWS]


def test_slices_follow_a_step_after_a_table(run_in_project):
    keep = task(lambda row: row, name="keep", inputs=["models/gain.txt"])
    numbers = task(lambda rows: [row["number"] for row in rows], name="numbers", batch_size=2)
    rows = [{"number": each, "kind": each % 2} for each in ROWS]
    assert run_in_project(lambda: numbers.map(keep.map(give.map(rows).where(kind=0)))).result() == [0, 2, 4]


def test_only_runs_the_slice_of_a_row(client, mesh, project):
    flow = workflow(lambda: task(repr_each, batch_size=2).map([{"sample": each} for each in "abcde"]))
    mesh.finish(client.submit(flow, only={"sample": "d"}))
    assert executed(mesh) == ["repr_each[1]"]


# --- failures ---


def test_a_wrong_count_names_the_slice(run_of):
    @task(batch_size=2)
    def lossy(batch):
        if 3 in batch:
            batch.pop()
        return batch

    with pytest.raises(RunFailed, match=re.escape("slice lossy[1] (rows 2-3) has returned 1 results instead of 2")):
        run_of(lambda: lossy.map(ROWS)).result()


def test_skip_failed_leaves_out_the_slice_and_keeps_the_others_paired(run_of):
    run = run_of(lambda: give(add.map(picky.options(skip_failed=True).map(ROWS, bad=2), ROWS)))
    assert run.result("give") == [0, 2, 8]
    assert [row.label for row in run.rows("picky") if row.state == "failed"] == ["rows=2-3"]


def test_skip_failed_before_the_slices_leaves_out_single_rows(run_of):
    inverse = task(skip_failed=True)(lambda number: 12 // number)
    assert run_of(lambda: double.map(inverse.map(ROWS))).result("double") == [24, 12, 8, 6]


@pytest.mark.parametrize(
    ("options", "size_bytes", "details"),
    [
        ({"skip_failed": True}, 1000, ["'decode' before 'predict'"]),
        ({"skip_failed": True}, 1, []),
        ({}, 1000, []),
    ],
)
def test_a_note_names_large_results_that_all_wait_for_slices(run_of, mesh, monkeypatch, options, size_bytes, details):
    monkeypatch.setattr(inputs, "BACKLOG_BYTES", 4000)
    decode = task(lambda number: bytes(size_bytes), name="decode", **options)
    predict = task(lambda batch: [*map(len, batch)], name="predict", batch_size=2)
    assert run_of(lambda: predict.map(decode.map(ROWS))).result() == [size_bytes] * 5
    notes = [note for each in mesh.ended for note in read_outcome(each.report).notes]
    assert [note.detail for note in notes if note.topic is Topic.NOT_PIPELINED] == details


@pytest.mark.parametrize("pair", [add.options(batch_size=3), task(lambda left, right: 0)])
def test_lists_with_different_gaps_are_not_paired(pair):
    tolerant = picky.options(skip_failed=True)
    with pytest.raises(UsageError, match="may lack different rows, because 'picky', 'picky_2' have skip_failed"):
        workflow(lambda: pair.map(double.map(tolerant.map(ROWS, bad=0)), tolerant.map(ROWS, bad=2)))()


def stop(*arguments):
    raise StopTask("no")


@pytest.mark.parametrize(
    "leaving", [task(stop), double.options(callback_finally=stop), task(lambda batch: Action.of(batch, limit=[]))]
)
def test_a_slice_cannot_drop_out(run_of, leaving):
    with pytest.raises(RunFailed, match="return None for each row without a result"):
        run_of(lambda: double.map(leaving.options(batch_size=2).map(ROWS))).result()


# --- the cache and retries ---


def test_the_cache_has_each_slice_for_one_size(run_of, mesh):
    def sizes(rows, size):
        run = run_of(lambda: seen.options(batch_size=size).map(rows), cache=True)
        return [count for _, count in run.result()]

    assert sizes(ROWS, 2) == [2, 2, 2, 2, 1]
    assert sizes([2, 3, 0, 9, 4], 2) == [2, 2, 2, 2, 1]
    assert executed(mesh) == ["seen[1]"]
    assert sizes(ROWS, 3) == [3, 3, 3, 2, 2]


SCRIPT = """\
from meshflow import task, workflow

@task(batch_size={size})
def first(batch):
    return tuple(each + 100 * len(batch) for each in batch)

@task(batch_size={size})
def second(batch):
    return [-each for each in batch]

@workflow
def flow():
    return second.map(first.map({rows}))
"""


@pytest.mark.parametrize(
    ("size", "rows", "expected", "repeated"),
    [
        (2, [0, 1, 2, 9], [-200, -201, -202, -209], ["first[1]", "second[1]"]),
        (3, [0, 1, 2, 3], [-300, -301, -302, -103], ["first[0]", "first[1]", "second[0]", "second[1]"]),
    ],
)
def test_a_retry_repeats_the_changed_slices(client, mesh, project, size, rows, expected, repeated):
    script = project / "flow.py"
    script.write_text(SCRIPT.format(size=2, rows=[0, 1, 2, 3]))
    run = mesh.finish(client.submit(script))
    script.write_text(SCRIPT.format(size=size, rows=rows) + "# changed\n")
    assert mesh.finish(run.retry()).result() == expected
    assert executed(mesh) == repeated


def test_a_retry_repeats_only_the_failed_slice(client, mesh, project):
    script = project / "flow.py"
    gate = project / "open"
    text = SCRIPT.format(size=2, rows=ROWS)
    script.write_text(
        text.replace("    return tuple", f"    2 in batch and open({str(gate)!r}).close()\n    return tuple")
    )
    run = mesh.finish(client.submit(script, keep_going=True))
    gate.touch()
    assert mesh.finish(run.retry()).result() == [-200, -201, -202, -203, -104]
    assert executed(mesh) == ["first[1]", "second[1]"]


def test_a_cached_caller_notices_the_size_of_its_map(run_of):
    def sizes(size):
        callee = seen.options(batch_size=size)
        caller = task(cache=True)(lambda: callee.map(ROWS).result())
        return [count for _, count in run_of(lambda: caller()).result()]

    assert sizes(2) == [2, 2, 2, 2, 1]
    assert sizes(3) == [3, 3, 3, 2, 2]


# --- the option ---


@pytest.mark.parametrize("size", [0, -1, 1.5, True, False, "64"])
def test_the_size_is_a_whole_number(client, size):
    for give_option in (task(batch_size=size), lambda _: client.options(batch_size=size)):
        with pytest.raises(UsageError, match=r"batch_size is .*, but must be a whole number, 1 or more"):
            give_option(len)


def test_the_option_is_refused_where_nothing_would_slice(client):
    with pytest.raises(UsageError, match="batch_size applies only to @task functions without"):
        double.options(outputs=["a.txt"])
    with pytest.raises(UsageError, match="batch_size applies only to @task functions without"):
        ShellTask("count", "true").options(batch_size=2)
    with pytest.raises(TypeError, match="'batch_size' does not apply to workflows"):
        workflow(batch_size=2)(lambda: None)
    with pytest.raises(UsageError, match="'batch_size', which durable calls do not support"):
        client.map_durable(double, ROWS)


def test_the_joblib_backend_refuses_the_option():
    joblib = pytest.importorskip("joblib")
    import meshflow.joblib_backend  # noqa: F401

    with pytest.raises(TypeError, match=r"write Parallel\(batch_size="):
        joblib.parallel_config(backend="meshflow", batch_size=2)


def test_a_keyword_of_map_durable_goes_to_the_function(client, mesh):
    run = client.map_durable(lambda value, batch_size: (value, batch_size), [1], batch_size=7)
    assert mesh.finish(run).results() == [(1, 7)]
