"""Steps that are called and mapped in workflow functions, on a mesh: what docs/files.md shows and says."""

import os
import re
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from meshflow import task, workflow
from meshflow.client.client import Client
from meshflow.client.planner import adopt, dry_run
from meshflow.errors import MeshflowError
from meshflow.models import Action, StopTask
from meshflow.protocol.records import State
from meshflow.session.runs.handle import RunHandle
from meshflow.tasks import FunctionTask, NotebookTask, ShellTask
from meshflow.views.plan import Prospect
from meshflow.volumes import Volume, find_files
from tests.patience import PATIENCE_S
from tests.source_tree import ROOT
from tests.system.real_mesh import local_mesh

pytestmark = pytest.mark.system

INTRO, *PAGE = re.findall(r"^```python\n(.*?)^```", (ROOT / "docs/files.md").read_text(), re.MULTILINE | re.DOTALL)

PROGRAMS = {
    "denoise": 'tr a-z A-Z < "$1"',
    "peakfit": 'echo "fitting $5" >&2; ! grep -q BAD "$5" && echo "$4 $(cat "$5")"',
}

Submit = Callable[..., RunHandle]

clean = ShellTask(
    "clean", "denoise $raw > $out", inputs={"raw": "raw/$sample.csv"}, outputs={"out": "clean/$sample.csv"}
)


@pytest.fixture(scope="module")
def programs(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("programs")
    for name, text in PROGRAMS.items():
        (folder / name).write_text(f"#!/bin/sh\n{text}\n")
        (folder / name).chmod(0o755)
    return folder


@pytest.fixture(scope="module")
def client(programs: Path) -> Iterator[Client]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("PATH", f"{programs}:{os.environ['PATH']}")
        with local_mesh(2) as client:
            yield client


@pytest.fixture
def lab(tmp_path: Path) -> Path:
    write(tmp_path / "lab", {"raw/a.csv": "one", "raw/b.csv": "two words"})
    return tmp_path / "lab"


@pytest.fixture
def submit(client: Client, lab: Path) -> Submit:
    """Runs a function as a workflow on the volume, or a block of the page by its number."""

    def submit(what: Any, state: State = State.COMPLETED, **arguments: Any) -> RunHandle:
        if isinstance(what, int):
            (path := lab.parent / f"page{what}.py").write_text(PAGE[what].replace("/data/lab", str(lab)))
        run = client.submit(
            path if isinstance(what, int) else workflow(volume=Volume("lab", str(lab)))(what), arguments
        )
        return ended(run, state)

    return submit


def write(folder: Path, files: dict[str, str]) -> None:
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(f"{text}\n")


def ended(run: RunHandle, state: State = State.COMPLETED) -> RunHandle:
    assert run.wait(PATIENCE_S) is state, run.reason
    return run


def executed(run: RunHandle) -> list[str]:
    """The steps and instances that have really run, with their labels."""
    [dag] = run.view().dags.values()
    own = [
        each for each in dag.tasks if each.instances is None and each.state is State.COMPLETED and not each.is_reused
    ]
    titles = [
        each.title for each in own if not each.reason.startswith(("cached", "kept")) and each.name != "find_files"
    ]
    return sorted(re.sub(r"\[\d+\]| sample=", lambda found: " " * (found[0][0] == " "), each) for each in titles)


def test_the_table_has_the_samples_that_there_are_now(submit: Submit, lab: Path) -> None:
    write(lab, {"raw/-c 'é' $x*.csv": "odd", "raw/.a.csv": "hidden", "raw/deep/d.csv": "deep"})
    run = submit(0)
    assert (lab / "table.json").read_text() == "0.5 ODD\n0.5 ONE\n0.5 TWO WORDS\n"
    assert (lab / "logs/a.txt").read_text() == "fitting clean/a.csv\n"
    assert run.result("fit")[1] == {"sample": "a", "clean": "clean/a.csv", "fit": "fits/a.json"}
    assert {each.file.key for each in run.files()} >= {"clean/a.csv", "fits/b.json", "table.json"}
    (lab / "raw/a.csv").unlink()
    (lab / "logs/b.txt").unlink()
    assert executed(submit(0)) == ["table"]
    assert (lab / "table.json").read_text() == "0.5 ODD\n0.5 TWO WORDS\n"
    assert (lab / "fits/a.json").exists()


def test_short_instances_find_nothing_of_each_other_and_leave_no_folder(submit: Submit, lab: Path) -> None:
    # Some leave a program running, which writes into their folder for a while.
    command = (
        "{ pwd; find . -mindepth 1; } > $out; touch litter seen/litter; "
        "case $n in ?9) (for _ in 1 2 3 4 5 6 7 8; do touch late; done) > /dev/null 2>&1 & esac"
    )

    def looking() -> None:
        ShellTask("look", command, outputs={"out": "seen/$n"}).map([{"n": n} for n in range(60)])

    submit(looking)
    for n in range(60):
        folder, *found = (lab / f"seen/{n}").read_text().splitlines()
        assert found == ["./seen", f"./seen/{n}"]
        assert n % 10 == 9 or not os.path.exists(folder)


def test_the_log_of_a_failed_step_is_kept(submit: Submit, lab: Path) -> None:
    write(lab, {"raw/b.csv": "bad"})
    assert "sample=b" in submit(0, State.FAILED).reason
    assert (lab / "logs/b.txt").read_text() == "fitting clean/b.csv\n"
    assert not (lab / "fits/b.json").exists()


def test_a_retry_finds_new_and_changed_files_without_a_cache(client: Client, lab: Path) -> None:
    write(lab, {"raw/c.csv": "three"})
    (script := lab.parent / "plain.py").write_text(PAGE[0].replace("/data/lab", str(lab)).replace(", cache=True", ""))
    first = ended(client.submit(script, keep_data=True))
    write(lab, {"raw/0.csv": "new", "raw/b.csv": "changed"})
    second = ended(first.retry())
    assert executed(second) == ["clean 0", "clean b", "fit 0", "fit b", "table"]
    assert (lab / "table.json").read_text() == "0.5 NEW\n0.5 ONE\n0.5 CHANGED\n0.5 THREE\n"


def test_the_first_example_counts_lines_beside_its_script(client: Client, lab: Path) -> None:
    (script := lab / "lines.py").write_text(INTRO)
    ended(client.submit(script))
    assert [(lab / f"lines/{name}.txt").read_text() for name in "ab"] == ["1 raw/a.csv\n", "1 raw/b.csv\n"]


def test_functions_with_files(submit: Submit, lab: Path) -> None:
    write(lab, {"counts/gone.txt": "leftover"})
    assert submit(1).result() == ["a: 1", "b: 2"]


def test_grouping_and_crossing(submit: Submit, lab: Path) -> None:
    write(lab, {"raw/c.csv": "three", "samples.csv": "sample,group\na,x\nb,y\nc,x"})
    submit(2)
    found = {path.name: path.read_text() for path in (lab / "sweep").iterdir()}
    assert found == {
        f"{group}-{width}.json": f"{width} {text}\n"
        for group, text in (("x", "ONE\nTHREE"), ("y", "TWO WORDS"))
        for width in (0.5, 2)
    }


def test_an_instance_waits_only_for_its_own_row(submit: Submit, lab: Path) -> None:
    wait = f"for _ in $$(seq {PATIENCE_S * 20:.0f}); do [ $sample = a -o -e {lab}/a.second ] && break; sleep 0.05; done"
    first = ShellTask(
        "first", f"{wait}; [ $sample = a -o -e {lab}/a.second ] && touch $one", outputs={"one": "$sample"}
    )
    second = ShellTask("second", "cp $one $two", inputs=["$one"], outputs={"two": "$sample.second"})
    submit(lambda: second.map(first.map([{"sample": "a"}, {"sample": "b"}])))


def test_rows_are_joined_by_position_and_must_agree(submit: Submit) -> None:
    count = ShellTask("count", "wc -w < $raw", arg="words", inputs={"raw": "raw/$sample.csv"})
    both = ShellTask("both", "echo $sample $words $unit $$(cat $out)", arg="line", inputs=["$out"])
    unit = ShellTask("unit", "echo w", arg="text")

    def joined() -> object:
        rows = find_files("raw/$sample.csv")
        return both.map(clean.map(rows), count.map(rows), unit=unit())

    assert [row["line"] for row in submit(joined).result()] == ["a 1 w ONE", "b 2 w TWO WORDS"]
    run = submit(lambda: both.map(clean.map([{"sample": "a"}]), count.map([{"sample": "b"}]), unit=1), State.FAILED)
    assert "uses 'sample', but joins a row in which this is 'a' with one in which it is 'b'" in run.reason


def test_two_rows_with_one_output_fail_before_any_instance_of_the_chain(submit: Submit, lab: Path) -> None:
    lanes = ShellTask("lanes", "touch $out", outputs={"out": "lanes/$sample-$lane"})
    rows = [{"sample": "a", "lane": 1}, {"sample": "b", "lane": 1}, {"sample": "a", "lane": 2}]
    run = submit(lambda: clean.map(lanes.map(rows)), State.FAILED)
    assert f"rows 0 ({rows[0]}) and 2 ({rows[2]}) of task 'clean' would both write 'clean/a.csv'" in run.reason
    assert not (lab / "lanes").exists()


def test_computed_rows_with_one_output_fail_too(submit: Submit, lab: Path) -> None:
    row = task(lambda number: {"sample": "a", "number": number})
    assert "would both write 'clean/a.csv'" in submit(lambda: clean.map(row.map([1, 2])), State.FAILED).reason
    assert not (lab / "clean").exists()


def test_a_star_finds_a_file_beside_new_outputs_but_not_its_own_output(submit: Submit, lab: Path) -> None:
    write(lab, {"genome.fa": "", "genome.fa.old.idx": "leftover", "genome.fa.list": "leftover"})
    index = ShellTask("index", "touch $idx", outputs={"idx": "genome.fa.$kind.idx"})
    use = ShellTask("use", "echo $all > $list", inputs={"all": "genome.fa*"}, outputs={"list": "genome.fa.list"})
    submit(lambda: use(index(kind="new")))
    assert (lab / "genome.fa.list").read_text() == "genome.fa genome.fa.new.idx\n"


def test_a_star_leaves_out_leftovers_in_a_dag_with_a_schema(client: Client, lab: Path) -> None:
    write(lab, {"clean/gone.csv": "leftover"})
    (script := lab.parent / "schema.py").write_text(f"""
from meshflow.models import Dag
from meshflow.tasks import ShellTask
from meshflow.volumes import Volume

lab = Volume("lab", {str(lab)!r})
make = ShellTask("make", "echo new > $out", outputs={{"out": "clean/$sample.csv"}}, volume=lab)
merge = ShellTask("merge", "cat $all > all", inputs={{"all": "clean/*.csv"}}, outputs=["all"], volume=lab)
dag = Dag("main", schema={{make: merge}})
""")
    ended(client.submit(script, {"sample": "a"}))
    assert (lab / "all").read_text() == "new\n"


def test_a_star_knows_the_files_of_a_step_behind_a_function(submit: Submit, lab: Path) -> None:
    write(lab, {"clean/ax.csv": "leftover"})
    groups = task(lambda rows: [{"start": row["sample"]} for row in rows])
    pool = ShellTask("pool", "cat $all", arg="text", inputs={"all": "clean/$start*.csv"})
    run = submit(lambda: pool.map(groups(clean.map(find_files("raw/$sample.csv")))))
    assert [row["text"] for row in run.result()] == ["ONE", "TWO WORDS"]


def test_a_step_that_needs_earlier_files_can_still_be_skipped(submit: Submit) -> None:
    choose = task(lambda rows: Action.of({}, limit=[]))
    merge = ShellTask("merge", "cat $all", inputs={"all": "clean/*.csv"})
    run = submit(lambda: merge(choose(clean.map(find_files("raw/$sample.csv")))))
    [dag] = run.view().dags.values()
    assert [each.state for each in dag.tasks if each.name == "merge"] == [State.SKIPPED]


def test_files_that_a_step_has_written_become_rows(submit: Submit, lab: Path) -> None:
    write(lab, {"parts/old.txt": "leftover"})
    split = ShellTask("split", "echo 1 > parts/x.txt; echo 2 > parts/y.txt", outputs=["parts/"])
    read = FunctionTask("read", lambda path: Path(path).read_text(), arg="text", inputs={"path": "parts/$part.txt"})
    run = submit(lambda: read.map(find_files("parts/$part.txt", split())))
    assert run.result() == [{"part": "x", "text": "1\n"}, {"part": "y", "text": "2\n"}]


def test_no_files_are_an_error_unless_allowed(submit: Submit, lab: Path) -> None:
    reason = submit(lambda: find_files("raw/$sample.txt"), State.FAILED).reason
    assert f"{lab}/raw/ has a.csv, b.csv; if there may be none, write allow_empty=True" in reason
    write(lab, {"clean/old.csv": "leftover"})
    merge = ShellTask("merge", "cat $all > all", inputs={"all": "clean/*.csv"}, outputs=["all"])
    submit(lambda: merge(clean.map(find_files("raw/$sample.txt", allow_empty=True))))
    assert (lab / "all").read_text() == ""
    assert "fits 'cleen/*.csv'" in submit(lambda: merge.options(inputs={"all": "cleen/*.csv"})(), State.FAILED).reason


def test_a_merge_gets_the_rows_that_succeeded_and_passes_none_on(submit: Submit, lab: Path) -> None:
    write(lab, {"clean/missing.csv": "leftover"})
    merge = ShellTask("merge", "echo $sample; cat $all", arg="text", inputs={"all": "clean/*.csv"})
    rows = [{"sample": name} for name in ("a", "missing", "b")]
    run = submit(lambda: merge(clean.options(skip_failed=True).map(rows)), State.FAILED)
    assert run.result("merge") == {"text": "a b\nONE\nTWO WORDS"}


def reader(name: str, files: str) -> ShellTask:
    """A step whose result `text` is the files that it gets."""
    command = f"echo {files}*" if files.endswith("/") else "echo $files"
    return ShellTask(name, command, arg="text", inputs={"files": files})


def texts(run: RunHandle, *names: str) -> list[str]:
    return [run.result(name)["text"] for name in names]


def test_a_star_has_the_order_of_the_rows_and_the_cache_knows_it(submit: Submit, lab: Path) -> None:
    make = ShellTask("make", "echo $n > o/${tag}_$n", outputs=["o/${tag}_$n"])
    merge = ShellTask("merge", "cat $all > all", inputs={"all": "o/*"}, outputs=["all"], cache=True)

    def merged(*order: object) -> list[str]:
        submit(lambda: merge(make.map([{"n": n} for n in order], tag="t_u")))
        return (lab / "all").read_text().split()

    assert merged(9, "x_y", 10) == ["9", "x_y", "10"]
    assert merged("x_y", 10, 9) == ["x_y", "10", "9"]


def test_searches_have_only_the_files_of_merged_rows(submit: Submit, lab: Path) -> None:
    write(lab, {"clean/gone.csv": "leftover", "clean/notes": "of the user", "raw/c.csv": "three"})

    def flow() -> None:
        rows = clean.map(find_files("raw/$sample.csv"))
        reader("star", "clean/*")(rows)
        reader("folder", "clean/")(rows)
        reader("some", "clean/*.csv")(task(lambda rows: [{"sample": "c"}, rows[0]])(rows))
        reader("first", "clean/")(rows[:1])
        reader("none", "clean/*.csv")(rows[:0])
        reader("other", "clean/*.csv")(task(lambda rows: [{"count": len(rows)}])(rows))

    found = texts(submit(flow), "star", "folder", "some", "first", "none", "other")
    assert [each.replace("clean/", "").replace(".csv", "") for each in found] == [
        *("a b c notes", "a b c notes", "c a", "a notes", "", "a b c")
    ]


def test_each_instance_that_merges_rows_finds_the_files_of_its_own(submit: Submit, lab: Path) -> None:
    groups = task(lambda rows: [rows[::-1], rows[:1]])
    run = submit(lambda: reader("pool", "clean/*.csv").map(groups(clean.map(find_files("raw/$sample.csv")))))
    assert [row["text"] for row in run.result()] == ["clean/b.csv clean/a.csv", "clean/a.csv"]


def test_steps_behind_after_are_earlier_steps(submit: Submit, lab: Path) -> None:
    write(lab, {"clean/gone.csv": "leftover", "more/z.csv": "last"})

    def flow() -> None:
        rows = clean.map(find_files("raw/$sample.csv"))
        reader("direct", "clean/*.csv")(after=rows)
        reader("deep", "clean/")(after=task(lambda: None)(after=rows))
        reader("each", "clean/*.csv").map([{}], after=rows)
        find_files("clean/$name.csv", after=rows, name="found")

    run = submit(flow)
    assert {*texts(run, "direct", "deep"), run.result("each")[0]["text"]} == {"clean/a.csv clean/b.csv"}
    assert run.result("found") == [{"name": "a"}, {"name": "b"}]
    more = clean.options(inputs={"raw": "more/$sample.csv"})
    both = reader("both", "clean/*.csv")
    run = submit(lambda: both(clean.map([{"sample": "b"}]), after=more.map(find_files("more/$sample.csv"))))
    assert texts(run, "both") == ["clean/b.csv clean/z.csv"]


def test_a_final_step_does_not_get_the_old_file_of_a_failed_row(submit: Submit, lab: Path) -> None:
    write(lab, {"clean/missing.csv": "leftover"})

    def flow() -> None:
        try:
            clean.options(skip_failed=True).map([{"sample": "a"}, {"sample": "missing"}])
        finally:
            reader("last", "clean/*.csv")()

    assert texts(submit(flow, State.FAILED), "last") == ["clean/a.csv"]

    def failing() -> None:
        try:
            reader("never", "clean/$sample.csv")(clean.map([{"sample": "missing"}]))
        finally:
            reader("last", "*/*.csv")()

    assert texts(submit(failing, State.FAILED), "last") == ["raw/a.csv raw/b.csv"]


def test_a_step_has_the_arguments_of_the_workflow_function_that_calls_it(submit: Submit) -> None:
    say = ShellTask("say", "echo $a $b $c", arg="text", cache=True)

    @workflow
    def inner(a: Any, b: str = "default") -> None:
        say.map([{}, {"a": "row"}])

    def outer(a: str = "outer", b: str = "outer", c: str = "outer") -> None:
        inner("one")
        inner("two")
        say.options(name="own")()

    run = submit(outer)
    assert [row["text"] for row in run.result("say")] == ["one default outer", "row default outer"]
    assert run.result("say_2")[0]["text"] == "two default outer"
    assert texts(run, "own") == ["outer outer outer"]
    assert "pass it on to the step: a=a" in submit(lambda c="c": inner(task(lambda: 1)()), State.FAILED).reason


def test_old_files_of_a_step_without_named_outputs_are_leftovers(submit: Submit, lab: Path) -> None:
    write(lab, {"part_old": "leftover", "part_list": "an input"})
    split = ShellTask("split", "touch part_new", inputs=["part_list"], outputs=["./"])

    def flow() -> None:
        reader("parts", "part_*")(done := split())
        reader("raw", "raw/*")(done)
        find_files("part_$part", done)

    run = submit(flow)
    assert texts(run, "parts", "raw") == ["part_list part_new", "raw/a.csv raw/b.csv"]
    assert run.result("find_files") == [{"part": "list"}, {"part": "new"}]

    split = ShellTask("split", "touch other", inputs=["part_list"], outputs=["./"])
    run = submit(flow)
    assert texts(run, "parts", "raw") == ["part_list", "raw/a.csv raw/b.csv"]
    assert run.result("find_files") == [{"part": "list"}]


def test_find_files_must_be_behind_the_step_that_writes_its_files(submit: Submit) -> None:
    with pytest.raises(MeshflowError, match="add an edge from 'clean' to 'find_files'"):
        submit(lambda: [clean.map([{"sample": "a"}]), find_files("clean/$name.csv")])


def test_two_steps_must_not_write_one_file_in_no_order(submit: Submit, lab: Path) -> None:
    fit = ShellTask("fit", "echo $width > $out", outputs={"out": "fits/$sample"})

    def sweep() -> None:
        rows = find_files("raw/$sample.csv")
        for width in (1, 2):
            fit.map(rows, width=width)

    for flow in (sweep, lambda: [fit(sample="a"), fit.map([{"sample": "b"}, {"sample": "a"}])]):
        with pytest.raises(MeshflowError, match="'fit' and 'fit_2' would both write 'fits/"):
            submit(flow)
    submit(lambda: fit(sample="a", width=2, after=fit(sample="a", width=1)))
    assert (lab / "fits/a").read_text() == "2\n"

    def late() -> None:
        maps = [fit.map(find_files("raw/$sample.csv"), width=width) for width in (1, 2)]
        reader("merge", "fits/$sample")(task(lambda a, b: a + b)(*maps))

    assert "have both written 'fits/a'" in submit(late, State.FAILED).reason


def test_maps_that_write_one_file_fail_the_run_although_no_step_reads_it(submit: Submit, lab: Path) -> None:
    first = ShellTask("first", "touch $out", outputs={"out": "fits/$sample"})
    second = ShellTask("second", "touch $out", outputs={"out": "fits/$name"})
    rows = task(lambda key, value: [{key: value}])

    def flow(other: str) -> None:
        early = first.map(rows("sample", "a"))
        late = second.map(rows("name", other))
        again = first.map(early)
        task(name="last")(lambda: "the result")(after=[late, again])

    assert "have both written 'fits/a'" in submit(flow, State.FAILED, other="a").reason
    assert submit(flow, other="b").result() == "the result"


def test_dry_run_does_not_count_the_check_of_outputs(client: Client, lab: Path) -> None:
    fit = ShellTask("fit", "touch $out", outputs={"out": "fits/$sample"})

    @workflow(volume=Volume("lab", str(lab)), cache=True)
    def twice() -> None:
        for name in ("raw/$sample.csv", "raw/a.$sample"):
            fit.map(find_files(name))

    assert "check_outputs" in executed(ended(client.submit(twice)))
    assert {each.prospect for each in dry_run(twice).tasks} == {Prospect.KEPT}


def test_a_path_from_a_row_is_no_option(submit: Submit, lab: Path) -> None:
    write(lab, {"-n": "dash"})
    show = ShellTask("show", "cat $path", arg="text", inputs=["$path"])
    assert texts(submit(lambda: show([{"path": "-n"}, {"path": "raw/a.csv"}])), "show") == ["dash\none"]


def test_a_list_of_rows_for_each_instance_is_merged(submit: Submit, lab: Path) -> None:
    pool = ShellTask("pool", "echo $sample > $out", outputs={"out": "$group.txt"})
    submit(lambda: pool.map([[{"group": group, "sample": name} for name in "ab"] for group in "xy"]))
    assert [(lab / name).read_text() for name in ("x.txt", "y.txt")] == ["a b\n"] * 2


def test_a_stopped_instance_gives_no_row_to_later_steps(submit: Submit, lab: Path) -> None:
    write(lab, {"made/a": "old"})

    @task(outputs=["made/$sample"])
    def make(sample: str) -> None:
        if sample == "a":
            raise StopTask("not this one")
        Path("made", sample).write_text("new")

    read = ShellTask("read", "cat made/$sample", arg="text", inputs=["made/$sample"])
    assert submit(lambda: read.map(make.map(["a", "b"]))).result() == [None, {"sample": "b", "text": "new"}]


def test_a_function_logs_what_it_prints_and_raises(submit: Submit, lab: Path) -> None:
    @task(log="logs/$sample.txt")
    def check(sample: str) -> None:
        print("checking", sample)
        raise ValueError("too noisy")

    submit(lambda: check.map(["a"]), State.FAILED)
    assert (lab / "logs/a.txt").read_text() == "checking a\nValueError: too noisy\n"


def test_a_notebook_is_mapped(submit: Submit, lab: Path) -> None:
    pytest.importorskip("nbclient")
    pytest.importorskip("ipykernel")
    nbformat = pytest.importorskip("nbformat")
    cell = nbformat.v4.new_code_cell("text = open(raw).read()")
    nbformat.write(nbformat.v4.new_notebook(cells=[cell]), lab / "read.ipynb")
    files = {"raw": "raw/$sample.csv", "notebook": "read.ipynb"}
    read = NotebookTask("read", "read.ipynb", output="$sample.ipynb", params=["raw"], results=["text"], inputs=files)
    assert submit(lambda: read.map([{"sample": "a"}])).result() == [{"sample": "a", "text": "one\n"}]
    assert (lab / "a.ipynb").exists()


def said(run: RunHandle) -> str:
    return "\n".join(map(str, run.logs()))


@pytest.mark.parametrize("copies", [True, False])
@pytest.mark.older_python
def test_the_sources_of_an_hdf5_input_are_inputs(submit: Submit, lab: Path, copies: bool) -> None:
    h5py = pytest.importorskip("h5py")
    with h5py.File(lab / "raw/master.h5", "w") as file:
        layout = h5py.VirtualLayout((1,), "i8")
        layout[:] = h5py.VirtualSource("parts/virtual.h5", "x", shape=(1,))
        file.create_virtual_dataset("entry/v", layout)
        file["entry/e"] = h5py.ExternalLink("linked.h5", "x")
    (lab / "raw/parts").mkdir()

    @task(inputs={"master": "raw/master.h5"}, cache=True, copy_inputs=copies)
    def total(master: str) -> int:
        import h5py

        with h5py.File(master) as file:
            return int(file["entry/v"][0] + file["entry/e"][0])

    def measure(name: str, value: int) -> RunHandle:
        with h5py.File(lab / "raw" / name, "w") as file:
            file["x"] = [value]
        return submit(lambda: total())

    assert "may give fill values: parts/virtual.h5" in said(measure("linked.h5", 10))
    assert measure("parts/virtual.h5", 1).result() == 11
    assert measure("parts/virtual.h5", 2).result() == 12
    assert measure("linked.h5", 20).result() == 22
    assert executed(submit(lambda: total())) == []


def test_the_logs_of_this_run_are_inputs_and_return_with_their_outputs(submit: Submit, lab: Path) -> None:
    trim = ShellTask("trim", "echo $sample $q; echo $q > $out", outputs={"out": "qc/$sample.n"}, log="qc/$sample.log")
    star = ShellTask("star", "cat $logs", arg="text", inputs={"logs": "qc/*.log"})
    folder = ShellTask("folder", "echo qc/*", arg="text", inputs=["qc/"])
    write(lab, {"qc/gone.log": "old"})

    def report(q: int) -> None:
        rows = trim.options(cache=True).map(find_files("raw/$sample.csv"), q=q)
        star(rows), folder(after=rows)

    for q in (20, 30, 20):
        run = submit(report, q=q)
        assert run.result("star")["text"] == f"a {q}\nb {q}"
        assert run.result("folder")["text"] == "qc/a.log qc/a.n qc/b.log qc/b.n"
    assert executed(run) == ["folder", "star"]
    assert "'qc/*.log' of task 'star' leaves out qc/gone.log" in said(run)
    assert said(run).count("'qc/' of task 'folder' leaves out qc/gone.log") == 1
    assert "no step before it has made" not in said(run)


def test_a_star_does_not_drop_a_row_with_a_slash(submit: Submit) -> None:
    fit = ShellTask("fit", "echo $kind > $out", outputs={"out": "fits/$kind.txt"})

    def merged(name: str) -> None:
        ShellTask("all", "cat $fits", arg="text", inputs={"fits": name})(fit.map([{"kind": "a/b"}, {"kind": "c"}]))

    assert "would leave out 'fits/a/b.txt'" in submit(merged, State.FAILED, name="fits/*.txt").reason
    assert submit(merged, name="fits/$kind.txt").result("all")["text"] == "a/b\nc"


def test_doubtful_pairs_threads_and_empty_folders_are_named(submit: Submit, lab: Path) -> None:
    (lab / "empty").mkdir()

    def doubtful(cpus: int) -> None:
        ShellTask("pair", "true").map([{"id": "a"}, {"id": "b"}], [{"id": "a"}, {"id": "c"}])
        ShellTask("narrow", "echo $cpus")(find_files("$folder/"))

    text = said(submit(doubtful, cpus=8))
    assert text.count("joins rows that differ") == text.count("'id' is 'b' in one and 'c' in the other") == 1
    assert "$cpus in task 'narrow' is 8" in text
    assert "leaves out empty folders: empty/" in text


def test_the_advice_against_reading_a_later_output_is_no_cycle(submit: Submit) -> None:
    with pytest.raises(MeshflowError, match=r"after it, so the next run .*; give the output another name"):
        submit(lambda: clean.options(outputs={"out": "raw/$sample.new.csv"}).map(find_files("raw/$sample.csv")))


def test_modules_on_the_python_path_of_a_command_count(submit: Submit, lab: Path) -> None:
    write(lab, {"lib/tool/__main__.py": "import os, numbers_of_lab", "lib/numbers_of_lab.py": "print(1)"})
    step = ShellTask("tool", "$python -m tool > n", outputs=["n"], env={"PYTHONPATH": f"{lab}/lib"}, cache=True)
    assert [executed(submit(lambda: step())) for _ in range(2)] == [["tool"], []]
    write(lab, {"lib/numbers_of_lab.py": "print(22)"})
    submit(lambda: step())
    assert (lab / "n").read_text() == "22\n"


def test_leftovers_in_an_output_folder_are_not_adopted(submit: Submit, lab: Path) -> None:
    def parts(command: str) -> None:
        split = ShellTask("split", command, outputs=["parts/"], cache=True)
        ShellTask("list", "echo parts/*", arg="text", inputs=["parts/"])(split())

    for command in ("touch parts/a parts/b", "touch parts/a"):
        submit(parts, command=command)
    plan = adopt(workflow(volume=Volume("lab", str(lab)))(parts), {"command": "touch  parts/a"})
    assert "without parts/b" in plan.tasks[0].why
    run = submit(parts, command="touch  parts/a")
    assert (executed(run), run.result("list")["text"]) == (["list"], "parts/a")


def test_a_run_that_keeps_going_is_not_shown_as_stopping(client: Client) -> None:
    run = ended(client.submit(workflow(lambda: ShellTask("bad", "false")()), keep_going=True), State.FAILED)
    assert [dag.stopping for dag in run.view().dags.values()] == [None]
