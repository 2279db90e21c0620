"""`find_files` behind maps that write an unknown number of files, with `+` and left joins, on a mesh."""

import os

import pytest

from meshflow import ShellTask, adopt, find_files, optional, read_rows, task, temp
from meshflow.errors import UsageError
from meshflow.protocol.records import State
from meshflow.session.runs.return_values import final_files
from tests.patience import PATIENCE_S
from tests.system.real_mesh import eventually, local_mesh, running
from tests.volumes.pipelines import Project, ran

pytestmark = pytest.mark.system

BINS = "bins/$sample/$bin.fa"

split = ShellTask(
    "split",
    ["! grep -q BAD $raw", "for n in $$(cat $raw); do echo $sample$$n > bins/$sample/$$n.fa; done"],
    inputs={"raw": "raw/$sample"},
    outputs=[optional("bins/$sample/")],
    log="logs/$sample",
)
check = ShellTask("check", "echo $site $$(cat $fa) > $out", inputs={"fa": BINS}, outputs={"out": "checks/$sample.$bin"})
best = ShellTask("best", "cat $out | tail -1 > $top", inputs=["$out"], outputs={"top": "best/$sample"})
table = ShellTask(
    "table", "(echo $sample $site; cat /dev/null $top) > table", inputs=[optional("$top")], outputs=["table"]
)

TABLE = "a b control gut soil lab\ngut a2\nsoil b3\n"


def bins_of(step=split):
    return find_files(BINS, step.map(read_rows("samples.csv")))


def summary(bins):
    table(read_rows("samples.csv").join(best.map(check.map(bins).group("sample")), on="sample", unmatched="keep"))


def atlas():
    summary(bins_of())


def side_by_side():
    sheet = read_rows("samples.csv")
    short, long = (find_files(BINS, split.map(sheet.where(site=each))) for each in (["gut", "lab"], "soil"))
    summary(short + long)


@task
def scored(row):
    return {**row, "score": 1}


@pytest.fixture(scope="module")
def client():
    with local_mesh(2) as client:
        yield client


@pytest.fixture
def lab(client, tmp_path):
    project = Project(client, tmp_path)
    project.write("samples.csv", "sample,site\na,gut\nb,soil\ncontrol,lab\n")
    for sample, bins in {"a": "1 2", "b": "3", "control": ""}.items():
        project.write(f"raw/{sample}", bins)
    return project


def test_rows_keep_their_columns_and_a_dry_run_sees_the_kept_samples(lab):
    assert lab.run(atlas) == {"split": 3, "check": 3, "best": 2, "table": 1}
    assert lab.read("table") == TABLE
    assert (lab.plan(atlas), lab.run(atlas)) == ({}, {})
    for receipt in (lab.folder / ".meshflow/receipts").iterdir():
        receipt.unlink()
    assert adopt(lab.flow(atlas)).counts == {"adopted": 9}
    lab.write("raw/b", "4 5")
    assert lab.plan(atlas) == {"run": {"split": 1}, "may_run": {"check": 1, "best": 1, "table": 1}}
    assert lab.run(atlas) == {"split": 1, "check": 2, "best": 1, "table": 1}


@pytest.mark.parametrize("flow", [atlas, side_by_side])
def test_only_finishes_its_sample_and_makes_no_table(lab, flow):
    plan = lab.plan(flow, only="sample=a")
    assert (plan["may_run"], plan["left_out"]["table"]) == ({"check": 1, "best": 1}, 1)
    assert lab.run(flow, only="sample=a") == {"split": 1, "check": 2, "best": 1}
    assert sum(lab.run(flow).values()) == 5
    assert lab.read("table") == TABLE


@pytest.mark.parametrize("flow", [atlas, side_by_side])
def test_damaged_sample_blocks_the_table_but_not_other_samples(lab, flow):
    lab.write("bins/b/old.fa", "leftover")
    lab.write("raw/b", "BAD")
    assert lab.run(flow, state=State.FAILED, keep_going=True) == {"split": 2, "check": 2, "best": 1}
    assert "went on without" not in lab.last.reason
    assert "tasks that did not run: 3" in lab.last.reason
    assert not [task.label for dag in lab.last.view().dags.values() for task in dag.tasks if "bin=None" in task.label]
    lab.write("raw/b", "3")
    again = lab.last.retry(same_code=True)
    assert again.wait(PATIENCE_S) is State.COMPLETED, again.reason
    assert (sum(ran(again).values()), lab.read("table")) == (4, TABLE)


def test_retry_of_a_run_that_has_stopped_at_the_failure(lab):
    lab.write("raw/b", "BAD")
    assert "check" not in lab.run(atlas, state=State.FAILED)
    lab.write("raw/b", "3")
    assert lab.last.retry(same_code=True).wait(PATIENCE_S) is State.COMPLETED
    assert lab.read("table") == TABLE


def test_retry_adds_a_checkpoint_behind_a_kept_split(lab):
    text = (
        "from meshflow import *\n"
        "split = ShellTask('split', 'cp raw/* parts/$sample', inputs=['raw/$sample'], outputs=['parts/$sample/'])\n"
        f"@workflow(volume=Volume('lab', '{lab.folder}'))\n"
        "def flow():\n"
        "    rows = split.map([{'sample': each, 'site': 'gut'} for each in ('a', 'b', 'control')])\n"
    )
    (lab.folder / "raw/control").unlink()
    lab.write("flow.py", text)
    run = lab.client.submit(lab.folder / "flow.py", keep_going=True)
    assert run.wait(PATIENCE_S) is State.FAILED
    lab.write(
        "flow.py", f"{text}    return ShellTask('all', 'echo $site', arg='x')(find_files('parts/$sample/$n', rows))"
    )
    run = run.retry()
    assert (run.wait(PATIENCE_S), ran(run)) == (State.FAILED, {})
    lab.write("raw/control", "")
    assert run.retry().result(timeout=PATIENCE_S) == {"x": "gut gut gut"}


def test_takeover_with_a_placeholder_row(lab, tmp_path_factory):
    gate = lab.folder / "gate"
    wait = ShellTask("wait", [f"touch {gate}.seen", f"until test -e {gate}; do sleep 0.05; done"], cache=False)
    lab.write("raw/b", "BAD")
    with running(tmp_path_factory.mktemp("mesh"), "one", "two") as mesh:
        run = mesh.client().submit(lab.flow(lambda: summary(wait.map(bins_of()))), keep_going=True)
        eventually(gate.with_suffix(".seen").exists, "a row has passed the checkpoint")
        mesh.kill(mesh.owner(run))
        gate.touch()
        assert run.wait(PATIENCE_S) is State.FAILED
        assert ran(run) == {"split": 2, "wait": 2, "check": 2, "best": 1}


def test_nothing_runs_that_the_unknown_files_might_belong_to(lab):
    def step(name, *inputs):
        return ShellTask(name, "true", inputs=inputs, cache=False)

    def flow():
        bins = bins_of()
        step("by_bin").map(bins.group("bin"))
        step("some")(bins.where(bin=1))
        step("against_all", "bins/*/*.fa").map(bins)
        step("against_own", "bins/$sample/*.fa").map(bins)
        step("paired").map(bins.join(check.map(bins), on=["sample", "bin"]))

    lab.write("raw/b", "BAD")
    assert lab.run(flow, state=State.FAILED, keep_going=True) == {"split": 2, "check": 2, "against_own": 2, "paired": 2}


def test_group_waits_for_both_binners_of_its_sample(lab):
    other = ShellTask("other", ["test $sample != b", "echo x > more/$sample/9.fa"], outputs=["more/$sample/"])

    def flow():
        bins = bins_of() + find_files("more/$sample/$bin.fa", other.map(read_rows("samples.csv")))
        ShellTask("names", "echo $bin > $out", outputs={"out": "names/$sample"}).map(bins.group("sample"))

    lab.run(flow, state=State.FAILED, keep_going=True)
    assert (lab.files("names"), lab.read("names/a")) == (["a", "control"], "1 2 9\n")


def test_two_checkpoints_in_a_row_with_temporary_files(lab):
    genes = ShellTask(
        "genes", "cp $fa genes/$sample/$bin/g", inputs={"fa": BINS}, outputs=[temp("genes/$sample/$bin/")]
    )
    name = ShellTask(
        "name",
        "echo $site $$(cat $fa $gen) > $out",
        inputs={"fa": BINS, "gen": "genes/$sample/$bin/$gene"},
        outputs={"out": "named/$sample.$bin.$gene"},
    )

    def flow():
        bins = bins_of(split.options(outputs=[temp(optional("bins/$sample/"))]))
        name.map(find_files("genes/$sample/$bin/$gene", genes.map(bins)))

    assert lab.run(flow, only="sample=a", until="split") == {"split": 1}
    assert lab.run(flow, only="sample=a") == {"genes": 2, "name": 2}
    assert lab.run(flow) == {"split": 2, "genes": 1, "name": 1}
    assert (lab.files("bins/a"), lab.files("genes/a/1"), lab.run(flow)) == ([], [], {})
    (lab.folder / "named/a.2.g").unlink()
    assert lab.run(flow) == {"split": 1, "genes": 1, "name": 1}
    assert lab.read("named/a.2.g") == "gut a2 a2\n"


def test_left_join_behind_a_function_goes_on_for_each_sample(lab):
    report = ShellTask("report", "echo $site $score > $out", outputs={"out": "reports/$sample"})

    def flow():
        groups = scored.map(bins_of().group("sample"))
        report.map(read_rows("samples.csv").join(groups, on="sample", unmatched="keep"))

    lab.write("raw/b", "BAD")
    lab.run(flow, state=State.FAILED, keep_going=True)
    assert {each: lab.read(f"reports/{each}") for each in lab.files("reports")} == {"a": "gut 1\n", "control": "lab \n"}


def test_inherited_path_keeps_only_its_own_temporary_file(lab):
    first, second = (ShellTask(name, f"echo x > ${name}", outputs={name: temp(f"{name}/$sample")}) for name in "uv")

    def flow():
        bins = find_files(BINS, split.map(second.map(first.map(read_rows("samples.csv")))))
        ShellTask("read", "cat $v > $out", inputs=["$v"], outputs={"out": "read/$sample.$bin"}).map(bins)

    assert lab.run(flow, only="sample=a")["read"] == 2
    assert (lab.files("u"), lab.files("v")) == ([], ["a"])


def test_temporary_file_that_is_gone_is_not_listed_as_kept(lab):
    make = ShellTask("make", "echo x > $part", outputs={"part": temp("part/$sample")})
    read = ShellTask("read", "cat $part > $out", inputs=["$part"], outputs={"out": "read/$sample"})

    def flow():
        parts = make.map(read_rows("samples.csv"))
        read.map(parts)
        return parts

    lab.run(flow)
    lab.run(flow, only="sample=a")
    assert [path for path in final_files(lab.last, lab.last.view()) if not os.path.exists(path)] == []


def test_inherited_columns_yield_to_the_sheet(lab):
    def flow():
        sheet, bins = read_rows("samples.csv"), bins_of()
        joined = bins.join(sheet, on="sample", unmatched="drop")
        grouped = scored.map(bins).group("sample").join(sheet, on="sample", unmatched="drop")
        return joined, grouped, bins.cross(site=["x"]), ShellTask("sites", "echo $site", arg="text")(bins, sheet)

    lab.run(flow)
    joined, grouped, crossed, merged = lab.last.result()
    assert joined[0] == {"sample": "a", "bin": "1", "site": "gut"}
    assert (grouped[0]["site"], crossed[0]["site"], merged["text"]) == ("gut", "x", "gut soil lab")


def test_pattern_without_the_sample_and_skip_failed(lab):
    def flow():
        samples = split.options(skip_failed=True).map(read_rows("samples.csv"))
        ShellTask("list", "echo $sample $bin > list", outputs=["list"])(find_files("bins/*/$bin.fa", samples))

    lab.write("raw/b", "BAD")
    lab.run(flow, state=State.FAILED)
    assert lab.read("list") == "a a 1 2\n"


def test_no_sample_has_a_file(lab):
    lab.write("samples.csv", "sample,site\ncontrol,lab\n")
    lab.run(atlas, state=State.FAILED)
    assert "allow_empty=True" in lab.last.reason
    lab.run(lambda: summary(find_files(BINS, split.map(read_rows("samples.csv")), allow_empty=True)))
    assert lab.read("table") == "control lab\n"


def test_left_join_and_sum_of_other_rows(lab):
    def flow():
        sheet = [{"sample": ""}] + read_rows("samples.csv")[:2]  # noqa: RUF005  # A handle cannot be unpacked.
        right = [{"sample": "b", "n": 1}, {"sample": "z", "n": 2}, {"sample": "b", "n": 3}]
        return [sheet.join(each, on="sample", unmatched="keep") for each in (right, scored.map(right))]

    lab.run(flow)
    plain, mapped = lab.last.result()
    assert [(row["sample"], row["n"]) for row in plain] == [("", ""), ("a", ""), ("b", 1), ("b", 3)]
    assert [row["score"] for row in mapped] == ["", "", 1, 1]
    with pytest.raises(UsageError, match=r"first.concat\(second\)"):
        lab.submit(lambda: scored({}) + scored({}))
