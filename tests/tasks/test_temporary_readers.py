"""Which steps a remover of temporary files waits for."""

import pytest

from meshflow import ShellTask, Volume, task, temp
from meshflow.models.wiring import record_wiring

align = ShellTask("align", "true", outputs={"bam": temp("lanes/$sample.bam"), "stats": "lanes/$sample.txt"})
merge = ShellTask("merge", "true", outputs={"merged": "merged/$sample.bam"})


@task
def renamed(row):
    return {"other": row["bam"]}


def readers(name, between=lambda rows: rows):
    with record_wiring("main") as wiring, wiring.with_defaults({"volume": Volume("lab", "/lab")}):
        ShellTask("reader", "true", inputs=[name]).map(between(merge.map(align.map([{"sample": "a"}]))))
    return wiring.readers["align"]


@pytest.mark.parametrize("name", ["$bam", "${bam}*", "lanes/$sample.bam", "lanes/", "lanes/*", "$sample.bam", "./"])
def test_step_that_may_name_the_file_is_a_reader(name):
    assert readers(name) == ["reader"]


@pytest.mark.parametrize("name", ["$merged", "$merged*", "$stats", "$fastq", "$bam.bai", "merged/*"])
def test_step_that_names_other_files_is_none(name):
    assert readers(name) == []


def test_joins_and_functions_pass_the_file_on():
    assert readers("$one_bam", lambda rows: rows.join(rows, on="sample", names=("one", "two"))) == ["reader"]
    assert readers("$other", renamed.map) == ["reader"]
