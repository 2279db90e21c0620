"""Rows as tables on a mesh: `read_rows`, `group`, `join`, `cross` and `where`; and parts of such a workflow."""

import subprocess
import sys

import pytest

import meshflow
from meshflow import ShellTask, adopt, optional, read_rows, task
from meshflow.core.run.notes import sentences
from meshflow.errors import UsageError
from meshflow.protocol.records import State
from tests.patience import PATIENCE_S
from tests.system.real_mesh import eventually, local_mesh
from tests.volumes.pipelines import SHEET, Project, ran

pytestmark = pytest.mark.system

align = ShellTask(
    "align", "grep -v BAD $raw > $bam", inputs={"raw": "raw/$sample.$lane"}, outputs={"bam": "lanes/$sample.$lane"}
)
merge = ShellTask("merge", "cat $bam | tr -d '\\n' > $whole", inputs=["$bam"], outputs={"whole": "merged/$sample"})
call = ShellTask(
    "call",
    "(echo $contig; cat $tumour_whole $normal_whole) > $vcf",
    inputs=["$tumour_whole", "$normal_whole"],
    outputs={"vcf": "calls/$patient.$contig"},
)
table = ShellTask("table", "cat $vcfs > table", inputs={"vcfs": "calls/*"}, outputs=["table"])

ALL = {"align": 5, "merge": 4, "call": 4, "table": 1}


def somatic():
    samples = merge.map(align.map(read_rows("samples.csv")).group("sample"))
    pairs = samples.where(kind="tumour").join(samples.where(kind="normal"), on="patient", names=("tumour", "normal"))
    table(call.map(pairs.cross(contig=[1, 2])))


@task
def judged(row):
    return {**row, "is_good": row["sample"] != "N2"}


@pytest.fixture(scope="module")
def client():
    with local_mesh(2) as client:
        yield client


@pytest.fixture
def lab(client, tmp_path):
    return Project(client, tmp_path)


def test_pipeline_without_glue_and_its_dry_runs(lab):
    assert lab.plan(somatic) == {"run": {"align": 5}, "may_run": {"merge": 4, "call": 4, "table": 1}}
    assert lab.run(somatic) == ALL
    assert lab.read("table") == "1\nT11 T12 N11 2\nT11 T12 N11 1\nT21 N21 2\nT21 N21 "
    assert (lab.plan(somatic), lab.run(somatic)) == ({}, {})

    lab.write("samples.csv", SHEET + "q,normal,N2,2\n")
    lab.write("raw/N2.2", "new ")
    assert lab.plan(somatic) == {"run": {"align": 1}, "may_run": {"merge": 1, "call": 2, "table": 1}}
    assert lab.run(somatic) == {"align": 1, "merge": 1, "call": 2, "table": 1}
    assert lab.read("calls/q.2") == "2\nT21 N21 new "


def test_adopt_sees_through_the_operations(lab):
    lab.run(somatic)
    for receipt in (lab.folder / ".meshflow/receipts").iterdir():
        receipt.unlink()
    assert adopt(lab.flow(somatic)).counts == {"adopted": 14}
    assert lab.run(somatic) == {}


def test_damaged_lane_stops_only_its_patient_and_retry_does_the_rest(lab):
    lab.write("raw/T1.2", "BAD")
    assert lab.run(somatic, state=State.FAILED, keep_going=True) == {"align": 4, "merge": 3, "call": 2}
    assert (lab.files("merged"), lab.files("calls")) == (["N1", "N2", "T2"], ["q.1", "q.2"])
    lab.write("raw/T1.2", "good ")
    again = lab.last.retry(same_code=True)
    assert again.wait(PATIENCE_S) is State.COMPLETED, again.reason
    assert ran(again) == {"align": 1, "merge": 1, "call": 2, "table": 1}


def test_retry_picks_again_from_results_among_which_one_was_missing(lab):
    def flow():
        lanes = align.options(skip_failed=True).map(read_rows("samples.csv"))
        merge.map(judged.map(lanes).where(is_good=True).group("sample"))

    lab.write("raw/T2.1", "BAD")
    lab.run(flow, state=State.FAILED)
    assert lab.files("merged") == ["N1", "T1"]
    lab.write("raw/T2.1", "good")
    again = lab.last.retry()
    assert again.wait(PATIENCE_S) is State.COMPLETED, again.reason
    assert lab.files("merged") == ["N1", "T1", "T2"]


def test_skip_failed_merges_no_half_sample(lab):
    def flow():
        merge.map(align.options(skip_failed=True).map(read_rows("samples.csv")).group("sample"))

    lab.write("raw/T1.2", "BAD")
    lab.run(flow, state=State.FAILED)
    assert lab.files("merged") == ["N1", "N2", "T2"]


def test_group_goes_on_while_another_sample_is_still_running(lab):
    slow = ShellTask(
        "align",
        f"while [ $sample = T1 -a $lane = 1 -a ! -e {lab.folder}/go ]; do sleep 0.02; done && echo > $bam",
        outputs={"bam": "lanes/$sample.$lane"},
    )
    run = lab.submit(lambda: merge.map(slow.map(read_rows("samples.csv")).group("sample")))
    eventually(lambda: lab.files("merged") == ["N1", "N2", "T2"], "the other samples")
    lab.write("go", "")
    assert run.wait(PATIENCE_S) is State.COMPLETED


def test_keys_without_partner_are_named_by_run_and_dry_run(lab):
    lab.write("samples.csv", SHEET.replace("q,normal", "r,normal"))
    (failure,) = [each for each in meshflow.dry_run(lab.flow(somatic)).tasks if each.prospect == "fail"]
    assert "only the tumour rows have patient=q; only the normal rows have patient=r" in failure.why
    lab.run(somatic, state=State.FAILED)
    assert failure.why in lab.last.reason


def test_key_that_a_function_adds_is_awaited(lab):
    def flow():
        return judged.map(align.map(read_rows("samples.csv"))).where(is_good=True).group("patient")

    lab.run(flow)
    assert [(row["patient"], row["sample"]) for row in lab.last.result()] == [("p", ["T1", "T1", "N1"]), ("q", ["T2"])]


def test_awaited_group_is_not_made_from_a_part_of_its_rows(lab):
    lab.write("raw/T1.2", "BAD")

    def flow():
        return merge.options(outputs={"whole": "merged/$is_good"}).map(
            judged.map(align.map(read_rows("samples.csv"))).group("is_good")
        )

    lab.run(flow, state=State.FAILED, keep_going=True)
    assert lab.files("merged") == []


def test_key_that_a_function_changes_is_refused(lab):
    @task
    def lower(row):
        return {**row, "sample": row["sample"].lower()}

    lab.run(lambda: lower.map(read_rows("samples.csv")).group("sample"), state=State.FAILED)
    assert "has changed from" in lab.last.reason


def test_rows_behind_a_cross_must_not_write_one_file(lab):
    def flow():
        merge.map(align.map(read_rows("samples.csv")).group("sample").cross(width=[1, 2]))

    lab.run(flow, state=State.FAILED)
    assert "would both write 'merged/T1'" in lab.last.reason


def test_headings_get_the_spelling_of_the_workflow(lab):
    lab.write("odd.csv", "\ufeffOur samples;;\nSample;r1;Total Mass\n 007 ;raw/T1.1;1,5\n;;\n")
    copy = ShellTask("copy", "cp $R1 $out", inputs=["$R1"], outputs={"out": "out/$sample"})
    lab.run(lambda: copy.map(read_rows("odd.csv")))
    assert lab.last.result() == [{"sample": "007", "R1": "raw/T1.1", "total_mass": "1,5", "out": "out/007"}]


def test_map_is_joined_with_a_sheet_and_with_itself(lab):
    lab.write("ages.csv", "patient,age\nq,50\np,60\n")

    def flow():
        lanes = align.map(read_rows("samples.csv"))
        return lanes.join(lanes, on="sample").join(read_rows("ages.csv"), on="patient", names=("a", "b"))

    lab.run(flow)
    found = [(row["left_lane"], row["right_lane"], row["age"], "lane" in row) for row in lab.last.result()]
    assert found[:2] + found[-1:] == [("1", "1", "60", True), ("1", "2", "60", False), ("1", "1", "50", True)]


# --- parts ---


def test_only_runs_one_patient_and_leaves_the_table_of_all(lab):
    only = {"only": {"patient": "q"}}
    assert lab.plan(somatic, **only)["left_out"] == {"align": 3, "merge": 2, "call": 2, "table": 1}
    assert lab.run(somatic, **only) == {"align": 2, "merge": 2, "call": 2}
    assert "--only left out tasks of align, call, merge and table;" in next(sentences(lab.last.view().task_notes))
    assert lab.run(somatic) == {"align": 3, "merge": 2, "call": 2, "table": 1}

    whole = lab.read("table")
    lab.write("raw/T1.1", "other ")
    lab.write("raw/T2.1", "other ")
    assert lab.run(somatic, only="sample=T2") == {"align": 1, "merge": 1, "call": 2}
    assert lab.read("table") == whole


def test_only_never_lets_skip_failed_go_on_without_a_row(lab):
    every = ShellTask("every", "cat $bam > table", inputs=["$bam"], outputs=["table"])
    assert lab.run(lambda: every(align.options(skip_failed=True).map(read_rows("samples.csv"))), only="sample=N1") == {
        "align": 1
    }


@pytest.mark.parametrize(
    ("part", "message"),
    [
        ({"only": "sample=T9"}, "no row has sample=T9; there are N1, N2, T1, T2"),
        ({"only": "smaple=T1"}, "no row has a 'smaple'"),
        ({"only": "T1"}, "as in sample=S41"),
        ({"until": "merg"}, "did you mean 'merge'"),
        ({"until": "merge", "again": "call"}, "not among the steps up to merge"),
    ],
)
def test_part_that_does_not_exist_is_refused(lab, part, message):
    with pytest.raises(UsageError, match=message):
        lab.submit(somatic, **part)


def test_until_and_again(lab):
    assert lab.run(somatic, until="merge") == {"align": 5, "merge": 4}
    assert len(lab.last.result()) == 4
    lab.run(somatic)
    assert lab.plan(somatic, again="merge", only="patient=q")["run"] == {"merge": 2}
    assert lab.run(somatic, again="merge", only="sample=N2", until="merge") == {"merge": 1}
    assert lab.run(somatic, again="merge") == {"merge": 4}


def test_retry_keeps_to_the_part(lab):
    lab.write("raw/T2.1", "BAD")
    lab.run(somatic, state=State.FAILED, only="sample=T2", until="merge")
    lab.write("raw/T2.1", "good")
    again = lab.last.retry()
    assert again.wait(PATIENCE_S) is State.COMPLETED, again.reason
    assert (lab.files("merged"), lab.files("calls")) == (["T2"], [])


def test_kept_steps_need_no_resources(lab):
    def flow(memory: str = "10 MB"):
        merge.options(memory=memory).map(align.options(memory=memory).map(read_rows("samples.csv")).group("sample"))

    assert lab.run(flow) == {"align": 5, "merge": 4}
    assert {each.attempt for each in lab.last.view().tasks} == {1}
    assert lab.run(flow, {"memory": "900 TB"}) == {}


def test_dry_run_names_a_deleted_output_behind_rows_that_a_function_makes(lab):
    @task
    def first_lanes(rows):
        return [row for row in rows if row["lane"] == "1"]

    def flow():
        merge.map(first_lanes(align.map(read_rows("samples.csv"))))

    lab.run(flow)
    (lab.folder / "merged/N1").unlink()
    assert meshflow.dry_run(lab.flow(flow)).tasks[-1].why.endswith("of its earlier outputs, these are gone: merged/N1")


def test_empty_cell_of_an_optional_input_is_no_argument(lab):
    lab.write(
        "reads.csv",
        f"sample,one,two\na,raw/T1.1,{lab.folder}/raw/T1.2\nb,raw/N1.1,\nb,raw/T2.1,raw/N2.1\nc,raw/N2.1,\n",
    )
    both = ShellTask("both", "cat $one $two > $out", inputs=["$one", optional("$two")], outputs={"out": "out/$sample"})
    lab.run(lambda: both.map(read_rows("reads.csv").group("sample")))
    assert [lab.read(f"out/{name}") for name in "abc"] == ["T11 T12 ", "N11 T21 N21 ", "N21 "]


def test_column_that_a_group_repeats_is_not_paired_wrongly_in_silence(lab):
    design = ShellTask("design", "echo $sample / $kind > design", outputs=["design"])

    def flow(keys: str = "sample"):
        design(merge.map(align.map(read_rows("samples.csv")).group(*keys.split())))

    lab.run(flow, state=State.FAILED)
    assert "would get 5 values of $kind and 4 of $sample" in lab.last.reason
    lab.run(flow, {"keys": "sample kind"})
    assert (lab.read("design"), lab.last.view().notes) == ("T1 N1 T2 N2 / tumour normal tumour normal\n", "")
    lab.run(lambda: ShellTask("design", "echo $sample / $kind").map(read_rows("samples.csv").group("sample")))
    assert "once for each row of its group, from $kind of task 'design'" in lab.last.view().notes


def test_join_by_keys_with_other_names(lab):
    lab.write("chip.csv", "sample,lane,control\nT1,1,N1\nT2,1,N1\nN1,1,\n")

    def flow():
        rows = align.map(read_rows("chip.csv"))
        return rows.join(rows, on={"control": "sample"}, names=("", "input"), unmatched="drop")

    lab.run(flow)
    found = [(row["sample"], row["bam"], row["input_sample"], row["input_bam"]) for row in lab.last.result()]
    assert found == [(name, f"lanes/{name}.1", "N1", "lanes/N1.1") for name in ("T1", "T2")]


def test_row_that_is_in_the_sheet_twice_gets_a_note(lab):
    lab.write("samples.csv", SHEET + "q,normal,N2,1\n")
    lab.run(lambda: read_rows("samples.csv"))
    assert "same row twice: read_rows (samples.csv: patient=q kind=normal sample=N2 lane=1)" in lab.last.view().notes


def test_only_takes_the_partner_of_a_sample_too(lab, caplog):
    assert lab.run(somatic, only="sample=T2") == {"align": 2, "merge": 2, "call": 2}
    assert "--only also takes sample=N2" in caplog.text


def test_column_that_replaces_a_given_argument_gets_a_note(lab):
    show = ShellTask("show", "echo $kind $lane > $out", outputs={"out": "out/$sample.$lane"})

    def flow(kind: str = "any", lane: float = 2):
        show.map(read_rows("samples.csv").where(lane=lane))

    lab.run(flow, {"lane": 1})
    assert lab.last.view().notes == ""
    assert lab.run(flow, {"lane": 1, "kind": "normal"}) == {}
    assert "in place of arguments of the workflow: $kind of task 'show'" in lab.last.view().notes


def test_where_refuses_a_function(lab):
    with pytest.raises(UsageError, match="for other conditions, write a task"):
        lab.submit(lambda: read_rows("samples.csv").where(lambda row: row["lane"] == "1"))


def test_run_warns_once_of_partners_when_it_looks_for_steps_that_need_nothing(lab):
    lab.write(
        "wide.py",
        "from meshflow import *\n"
        f"@workflow(volume=Volume('lab', {str(lab.folder)!r}))\n"
        "def wide():\n"
        "    rows = ShellTask('align', 'true').map(read_rows('samples.csv'))\n"
        "    pairs = rows.where(kind='tumour').join(rows.where(kind='normal'), on='patient')\n"
        "    ShellTask('call', 'true').map(pairs)\n"
        "    ShellTask('huge', 'true', memory='900 TB').map([{'sample': 'T1'}])\n",
    )
    command = [
        sys.executable,
        "-m",
        "meshflow",
        "run",
        "--temporary",
        str(lab.folder / "wide.py"),
        "--only",
        "sample=T2",
    ]
    ended = subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE_S)
    assert ended.stderr.count("--only also takes sample=N2") == 1, ended.stderr
