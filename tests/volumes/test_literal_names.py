"""In a dag with a schema, braces and stars may be parts of the names of files, as in version 0.1.0."""

from pathlib import Path

import pytest

from meshflow.errors import WorkflowDefinitionError
from meshflow.models import Dag
from meshflow.packing.submission import pack_dag
from meshflow.tasks import ShellTask
from meshflow.volumes import MissingFile, Volume, save_file
from tests.volumes.conftest import Run


@pytest.fixture
def disk(tmp_path: Path) -> Volume:
    (tmp_path / "disk").mkdir()
    return Volume("disk", str(tmp_path / "disk"))


def seen(run: Run, disk: Volume, name: str, *parents) -> list[str]:
    look = ShellTask("look", "find . -type f | sort", arg="seen", inputs=[name], volume=disk)
    return [line.removeprefix("./") for line in run(look, *parents)["seen"].split()]


@pytest.mark.parametrize("name", ["{id}.txt", "a*.txt", "a**.txt", "a*/"])
def test_name_is_written_and_read_as_it_stands(run: Run, disk: Volume, name: str) -> None:
    for other in ("ab.txt", "ab/file.txt"):
        save_file("other", other, disk)
    file = name + "file" * name.endswith("/")
    made = run(ShellTask("make", f"touch '{file}'", outputs=[name], volume=disk))
    assert seen(run, disk, name, made) == seen(run, disk, name) == [file]


def test_star_in_an_output_makes_no_leftovers(run: Run, disk: Volume) -> None:
    save_file("measured", "ab.txt", disk)
    both = ShellTask("both", "ls; touch 'a*'", arg="seen", inputs=["*.txt"], outputs=["a*"], volume=disk)
    assert run(both)["seen"].split() == ["ab.txt"]


def test_literal_input_need_not_wait_for_files_that_would_fit(disk: Volume) -> None:
    dag = Dag("unordered")
    reader = ShellTask("read", "true", inputs=["a*"], volume=disk)
    dag.define({reader: None, ShellTask("write", "true", outputs=["ab"], volume=disk): None})
    with pytest.raises(WorkflowDefinitionError, match="is not before it"):
        pack_dag("unordered", dag)
    save_file(b"", "a*", disk)
    pack_dag("unordered", dag)


@pytest.mark.parametrize(
    ("files", "says"),
    [
        ({"inputs": ["raw/{sample}.csv"]}, r"written as in 'raw/\$sample.csv'"),
        ({"inputs": ["raw/*/"]}, r"write 'raw/\*/\*'"),
        ({"outputs": ["fits/*.json"]}, r"only inputs may have a \*"),
    ],
)
def test_missing_file_is_reported_with_the_spelling(run: Run, disk: Volume, files: dict, says: str) -> None:
    with pytest.raises(MissingFile, match=says):
        run(ShellTask("step", "true", volume=disk, **files))
