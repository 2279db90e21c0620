"""`temp()` on a mesh: when files are removed, and when they are made again."""

import fcntl
import os

import pytest

from meshflow import ShellTask, adopt, read_rows, task, temp
from meshflow.errors import MeshflowError
from meshflow.models import Dag
from meshflow.protocol.records import State
from tests.patience import PATIENCE_S
from tests.system.real_mesh import eventually, local_mesh, printed
from tests.volumes.pipelines import SHEET, Project, ran

pytestmark = pytest.mark.system

trim = ShellTask(
    "trim", "cat $raw > $cut", inputs={"raw": "raw/$sample.$lane"}, outputs={"cut": temp("trimmed/$sample.$lane")}
)
align = ShellTask("align", "cat $cut > $bam", inputs=["$cut"], outputs={"bam": temp("lanes/$sample.$lane")})
merge = ShellTask("merge", "(echo $mode; cat $bam) > $all", inputs=["$bam"], outputs={"all": "merged/$sample"})

noisy = ShellTask("noisy", "date +%N > $bam", outputs={"bam": temp("lanes/$sample.$lane")})
index = ShellTask("index", "cp $bam $bai", inputs=["$bam"], outputs={"bai": "indexes/$sample.$lane"})
call = ShellTask(
    "call", "cmp $bam $bai && echo $mode > $vcf", inputs=["$bam", "$bai"], outputs={"vcf": "v/$sample.$lane"}
)

ALL = {"trim": 5, "align": 5, "merge": 4}


def chain(mode: int = 1):
    return merge.map(align.map(trim.map(read_rows("samples.csv"))).group("sample"), mode=mode)


@pytest.fixture(scope="module")
def client():
    with local_mesh(2) as client:
        yield client


@pytest.fixture
def lab(client, tmp_path):
    return Project(client, tmp_path)


def test_files_are_removed_and_made_again_only_for_who_needs_them(lab):
    assert lab.run(chain) == ALL
    assert (lab.files("trimmed"), lab.files("lanes"), lab.files(".meshflow/old")) == ([], [], [])
    assert lab.last.result()[0]["all"] == "merged/T1"
    assert [each.file.key for each in lab.last.files()] == [f"merged/{name}" for name in ("T1", "N1", "T2", "N2")]
    assert (lab.plan(chain), lab.run(chain)) == ({}, {})

    (lab.folder / "merged/T1").unlink()
    assert lab.plan(chain) == {"run": {"trim": 2, "align": 2, "merge": 1}}
    assert lab.run(chain) == {"trim": 2, "align": 2, "merge": 1}
    assert {each.attempt for each in lab.last.view().tasks if each.name.startswith(("trim", "align", "merge"))} == {1}

    lab.write("samples.csv", SHEET + "q,normal,N2,2\n")
    lab.write("raw/N2.2", "new")
    assert lab.plan(chain) == {"run": {"trim": 1}, "may_run": {"trim": 1, "align": 2, "merge": 1}}
    assert lab.run(chain) == {"trim": 2, "align": 2, "merge": 1}
    assert (lab.read("merged/N2"), lab.files("trimmed"), lab.files("lanes")) == ("1\nN21 new", [], [])


@pytest.mark.parametrize("options", [{"copy_inputs": False}, {"memory": "10 MB"}, {"memory": lambda row: "10 MB"}])
def test_they_stay_away_with_any_options(lab, options):
    def flow(mode: int = 1):
        merge.options(**options).map(align.options(**options).map(trim.map(read_rows("samples.csv"))), mode=mode)

    lab.write("samples.csv", SHEET.replace("p,tumour,T1,2\n", ""))
    assert lab.run(flow) == {"trim": 4, "align": 4, "merge": 4}
    assert lab.run(flow) == {}
    assert lab.run(flow, {"mode": 2}) == {"trim": 4, "align": 4, "merge": 4}
    assert lab.run(flow, {"mode": 1}) == {}
    assert (lab.read("merged/T1"), lab.files("lanes"), lab.files("trimmed")) == ("1\nT11 ", [], [])


def test_file_is_removed_while_other_samples_still_run(lab):
    slow = ShellTask(
        "merge",
        f"while [ $sample = T1 -a ! -e {lab.folder}/go ]; do sleep 0.02; done && cat $bam > $all",
        inputs=["$bam"],
        outputs={"all": "merged/$sample"},
    )
    run = lab.submit(lambda: slow.map(align.map(trim.map(read_rows("samples.csv"))).group("sample")))
    eventually(lambda: len(lab.files("merged")) == 3 and lab.files("lanes") == ["T1.1", "T1.2"], "the removals")
    eventually(lambda: not lab.files("trimmed"), "the removal of what only align reads")
    lab.write("go", "")
    assert run.wait(PATIENCE_S) is State.COMPLETED


def test_file_of_a_failed_reader_stays(lab):
    picky = ShellTask("picky", "grep -v T2 $cut > $out", inputs=["$cut"], outputs={"out": "out/$sample.$lane"})
    lab.run(lambda: picky.map(trim.map(read_rows("samples.csv"))), state=State.FAILED, keep_going=True)
    assert lab.files("trimmed") == ["T2.1"]


@pytest.mark.parametrize("options", [{}, {"memory": lambda row: "10 MB"}])
def test_other_content_runs_all_readers_again_once(lab, options):
    def flow(mode: int = 1):
        call.options(**options).map(index.map(noisy.map(read_rows("samples.csv"))), mode=mode)

    lab.run(flow)
    assert lab.plan(flow, {"mode": 2}) == {"run": {"noisy": 5, "call": 5}, "may_run": {"index": 5}}
    assert lab.run(flow, {"mode": 2}).items() >= {("noisy", 5), ("index", 5)}
    assert [lab.read(f"v/{name}") for name in lab.files("v")] == ["2\n"] * 5
    assert (lab.run(flow, {"mode": 2}), lab.files("lanes")) == ({}, [])


def test_outdated_step_gets_its_other_temporary_input_again(lab):
    first = ShellTask("first", "date +%N > a", outputs=[temp("a")])
    second = ShellTask("second", "echo b > parts/b", outputs=[temp("parts/")])
    both = ShellTask("both", "cat a parts/b > both", inputs=["a", "parts/"], outputs=["both"])
    one = ShellTask("one", "cat a > one", inputs=["a"], outputs=["one"])

    def flow():
        made = first()
        both(after=[made, second()])
        one(made)

    lab.run(flow)
    (lab.folder / "one").unlink()
    assert lab.run(flow) == {"first": 1, "second": 1, "both": 1, "one": 1}
    assert lab.read("both") == lab.read("one") + "b\n"
    assert (lab.run(flow), (lab.folder / "parts").exists(), (lab.folder / "a").exists()) == ({}, False, False)


def test_function_between_maker_and_reader(lab):
    @task(cache=False)
    def first_lanes(rows):
        return [row for row in rows if row["lane"] == "1"]

    def flow(mode: int = 1):
        merge.map(first_lanes(noisy.map(read_rows("samples.csv"))), mode=mode)

    lab.run(flow)
    assert lab.run(flow) == {"first_lanes": 1}
    assert lab.run(flow, {"mode": 2})["noisy"] == 4
    assert [lab.read(f"merged/{name}")[0] for name in lab.files("merged")] == ["2"] * 4
    assert lab.files("lanes") == []


def test_until_makes_and_leaves_the_files_of_its_step(lab):
    lab.run(chain)
    assert lab.plan(chain, until="align") == {"run": {"trim": 5, "align": 5}}
    assert lab.run(chain, until="align") == {"trim": 5, "align": 5}
    assert (len(lab.files("lanes")), lab.files("trimmed")) == (5, [])


def test_until_with_only_makes_no_files_of_other_rows(lab):
    lab.run(chain)
    part = {"until": "align", "only": "sample=N1"}
    assert lab.plan(chain, **part) == {"run": {"trim": 1, "align": 1}, "left_out": {"align": 4}}
    assert lab.run(chain, **part) == {"trim": 1, "align": 1}
    assert (lab.files("lanes"), lab.files("trimmed")) == (["N1.1"], [])


def test_step_that_is_left_out_needs_no_files(lab):
    lab.run(chain)
    (lab.folder / "merged/T1").unlink()
    assert lab.plan(chain, only="sample=N1") == {"left_out": {"merge": 1}}
    assert lab.run(chain, only="sample=N1") == {}


def test_only_makes_the_files_of_other_rows_that_its_group_needs(lab):
    lab.run(chain)
    lab.write("raw/T1.2", "new")
    assert lab.plan(chain, only="lane=2") == {"run": {"trim": 1}, "may_run": {"trim": 1, "align": 2, "merge": 1}}
    assert lab.run(chain, only="lane=2") == {"trim": 2, "align": 2, "merge": 1}


@pytest.mark.parametrize("is_marked", [True, False])
def test_adopt_without_intermediates(lab, is_marked):
    def flow(mode: int = 1):
        mark = temp if is_marked else str
        rows = trim.options(outputs={"cut": mark("trimmed/$sample.$lane")}).map(read_rows("samples.csv"))
        merge.map(align.options(outputs={"bam": mark("lanes/$sample.$lane")}).map(rows).group("sample"), mode=mode)

    for sample in ("T1", "N1", "T2"):
        lab.write(f"merged/{sample}", "earlier")
    assert adopt(lab.flow(flow)).counts == {"adopted": 11, "run": 3}
    assert lab.run(flow) == {"trim": 1, "align": 1, "merge": 1}
    assert lab.read("merged/T1") == "earlier"
    assert lab.run(flow, {"mode": 2})["merge"] == 4
    assert lab.read("merged/T1") == "2\nT11 T12 "


def test_mark_alone_runs_nothing_again(lab):
    plain = trim.options(outputs={"cut": "trimmed/$sample.$lane"})
    lab.run(lambda: align.map(plain.map(read_rows("samples.csv"))))
    assert (lab.run(lambda: align.map(trim.map(read_rows("samples.csv")))), lab.files("trimmed")) == ({}, [])


def test_step_in_a_schema_is_refused():
    dag = Dag("d")
    dag.define({ShellTask("first", "date > a", outputs=[temp("a")]): None})
    with pytest.raises(MeshflowError, match="must be called in a @workflow"):
        dag.spec()


def test_file_that_was_still_there_is_made_again_after_its_removal(lab):
    lab.run(chain)
    (lab.folder / "merged/N1").unlink()
    lab.write("trimmed/N1.1", "N11 ")
    assert lab.run(chain)["merge"] == 1
    assert (lab.read("merged/N1"), lab.files("trimmed")) == ("1\nN11 ", [])


def test_adopt_names_a_result_that_is_older_than_what_its_missing_inputs_come_from(lab):
    for sample in ("T1", "N1", "T2", "N2"):
        lab.write(f"merged/{sample}", "earlier")
    os.utime(lab.folder / "raw/T1.2", (2e9, 2e9))
    doubts = [each.why for each in adopt(lab.flow(chain)).tasks if "although" in each.why]
    assert doubts == ["although merged/T1 is older than its input raw/T1.2"]


def test_retry_without_cache_keeps_makers_until_their_files_are_needed(lab):
    picky = ShellTask("picky", "grep -v T2 $cut > $out", inputs=["$cut"], outputs={"out": "out/$sample.$lane"})

    def flow():
        picky.options(cache=False).map(trim.options(cache=False).map(read_rows("samples.csv")))

    lab.run(flow, state=State.FAILED, keep_going=True)
    assert [each.task for each in lab.last.plan_retry().again] == ["picky[3]", "remove_trim[3]"]
    again = lab.last.retry(again=["picky[0]"])
    assert again.wait(PATIENCE_S) is State.FAILED
    assert (ran(again), lab.files("trimmed")) == ({"trim": 1, "picky": 1}, ["T2.1"])


def test_retry_of_a_run_that_ended_while_it_made_a_file_again_mixes_no_versions(lab):
    lab.write("lock", "")
    making = f"date +%N > $part && echo making && flock {lab.folder}/lock true"
    first = ShellTask("first", making, outputs={"part": temp("parts/$sample.$lane")})
    one = ShellTask("one", "cp $part $one", inputs=["$part"], outputs={"one": "one/$sample.$lane"})
    two = ShellTask("two", "cp $part $two", inputs=["$part"], outputs={"two": "two/$sample.$lane"})

    def flow():
        parts = first.map(read_rows("samples.csv"))
        one.map(parts, after=two.map(parts))

    lab.run(flow)
    (lab.folder / "one/T1.2").unlink()
    with (lab.folder / "lock").open() as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        run = lab.submit(flow)
        eventually(lambda: printed(run, "first[1]"), "the second making")
        run.stop()
        eventually(lambda: any(each.state is State.STOPPED for each in run.view().tasks), "the stop")
    run.wait(PATIENCE_S)
    again = run.retry()
    assert again.wait(PATIENCE_S) is State.COMPLETED, again.reason
    assert lab.read("one/T1.2") == lab.read("two/T1.2")
    assert lab.run(flow) == {}


@pytest.mark.older_python
def test_hdf5_output_that_leads_to_a_temporary_file_is_refused(lab):
    h5py = pytest.importorskip("h5py")

    @task(outputs=[temp("scan/part.h5")])
    def reduce():
        h5py.File("scan/part.h5", "w").close()

    @task(inputs=["scan/part.h5"], outputs=["scan/master.h5"])
    def stack(_):
        with h5py.File("scan/master.h5", "w") as file:
            file["data"] = h5py.ExternalLink("part.h5", "/")

    lab.run(lambda: stack(reduce()), state=State.FAILED)
    assert "has its data in scan/part.h5, which temp() would remove" in lab.last.reason
