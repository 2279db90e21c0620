"""A path that reaches a step with files as a value behaves like the same path in its code."""

from collections.abc import Iterator
from pathlib import Path

import pytest

import meshflow
from meshflow.client.client import Client
from meshflow.protocol.records import State
from tests.patience import PATIENCE_S
from tests.volumes.pipelines import ran
from tests.volumes.test_implicit_inputs import notes, outputs, run
from tests.volumes.test_project_scripts import completed, write

pytestmark = pytest.mark.system

FILES = {
    "ref/cal.txt": "cal\n",
    "masks/a.off": "off\n",
    "data/other.csv": "",
    "a/own.txt": "own\n",
    "rows.csv": "sample,mask,ref\na,masks/a.off,ref\ndata,masks/data.off,./ref/\n",
}
ROWS = "from meshflow import read_rows; rows = read_rows('rows.csv')"


@pytest.fixture(scope="module")
def client() -> Iterator[Client]:
    with meshflow.local(2) as client:
        yield client


@pytest.fixture
def top(tmp_path: Path) -> Path:
    write(tmp_path / "project", FILES)
    return tmp_path / "project"


def mapped(name: str, command: str, values: str = "") -> str:
    text = f"( {command} ) > out/{name}_$sample"
    return f"ShellTask({name!r}, {text!r}, outputs=['out/{name}_$sample']).map(rows, {values})"


def test_a_command_gets_the_files_and_folders_of_its_row(client: Client, top: Path) -> None:
    steps = {"file": "cat $mask || echo no", "folder": "ls $ref", "below": "cat $ref/cal.txt", "star": "cat $ref/*.txt"}
    assert notes(run(client, top, ROWS, *(mapped(*each) for each in steps.items()))) == "[]"
    both = {"folder": b"cal.txt\n", "below": b"cal\n", "star": b"cal\n"}
    expected = {f"{name}_{sample}": text for name, text in both.items() for sample in ("a", "data")}
    assert outputs(top) == expected | {"file_a": b"off\n", "file_data": b"no\n"}

    write(top, {"masks/data.off": "new\n"})
    last = completed(run(client, top))
    assert ran(last) == {"file": 1}
    write(top, {"ref/more.dat": ""})
    assert ran(completed(last.retry())) == {"folder": 2}


@pytest.mark.parametrize(
    ("value", "expression"),
    [
        ("Path('ref')", "len([*given.glob('*')])"),
        ("'ref'", "len(os.listdir(given))"),
        ("'ref'", "int(os.path.exists(f'{given}/cal.txt'))"),
        ("'ref/*.txt'", "len(glob.glob(given))"),
        ("['ref/cal.txt']", "sum(map(os.path.exists, given))"),
        ("{'cal': Path('ref/cal.txt')}", "int(given['cal'].exists())"),
    ],
)
def test_a_function_gets_the_paths_in_its_arguments(client: Client, top: Path, value: str, expression: str) -> None:
    lines = ["import glob, os", "@task(outputs=['out/$sample'])", "def look(sample, given):"]
    lines += [f"    Path('out', sample).write_text(str({expression}))", f"look.map(rows, given={value})"]
    assert notes(run(client, top, ROWS, *lines)) == "[]"
    assert outputs(top) == {"a": b"1", "data": b"1"}


def test_a_function_gets_the_columns_that_it_names(client: Client, top: Path) -> None:
    lines = ["@task(outputs={'out': 'out/$sample'})", "def look(row, out):"]
    lines += ["    Path(out).write_text(f\"{Path(row['mask']).exists()} {len([*Path().iterdir()])}\")"]
    completed(run(client, top, ROWS, *lines, "look.map(rows)"))
    assert outputs(top) == {"a": b"True 2", "data": b"False 1"}


@pytest.mark.parametrize("kind", [str, Path])
def test_a_mapped_step_gets_a_path_that_is_an_argument_of_the_workflow(client: Client, top: Path, kind: type) -> None:
    lines = ["from pathlib import Path", "from meshflow import ShellTask, workflow", "@workflow"]
    lines += [
        f"def flow(ref: {kind.__name__} = {kind.__name__}('ref')):",
        f"    {ROWS}",
        f"    {mapped('ls', 'ls $ref')}",
    ]
    write(top, {"flow.py": "\n".join(lines), "rows.csv": "sample\na\n"})
    completed(run(client, top))
    assert outputs(top) == {"ls_a": b"cal.txt\n"}


def test_the_name_of_a_sample_is_no_folder(client: Client, top: Path) -> None:
    steps = [mapped("word", "test -n $sample; env ls"), mapped("path", "cat $sample/own.txt || true")]
    (told,) = completed(run(client, top, ROWS, *steps)).notes
    assert "they did not get: word (a/own.txt, data/other.csv, masks/a.off and 2 more);" in told  # For its listing.
    assert outputs(top) == {"word_a": b"out\n", "word_data": b"out\n", "path_a": b"own\n", "path_data": b""}


@pytest.mark.usefixtures("watched_lookups")
def test_a_value_brings_no_output_of_another_step(client: Client, top: Path) -> None:
    make = "made = ShellTask('make', 'echo 1 > ref/new', outputs=['ref/new'])()"
    write(top, {"rows.csv": "sample,mask,ref\na,ref/new,ref\n"})
    steps = [mapped("file", "cat $mask || true", "after=made"), mapped("folder", "ls $ref || true", "after=made")]
    told = notes(run(client, top, ROWS, make, *steps))
    assert "file (ref/new)" in told
    assert "folder (ref/new)" in told
    assert outputs(top) == {"file_a": b"", "folder_a": b"cal.txt\n"}


def test_a_row_does_not_get_the_inputs_of_other_rows_from_a_list(client: Client, top: Path) -> None:
    write(top, {"raw/a": "", "raw/data": ""})
    lines = ["@task(inputs=['raw/$sample'], outputs={'out': 'out/$sample'})", "def look(out, every):"]
    lines += ["    Path(out).write_text(str(sum(Path(each).exists() for each in every)))"]
    failed = run(client, top, ROWS, *lines, "look.map(rows, every=['raw/a', 'raw/data'])")
    assert failed.wait(PATIENCE_S) is State.FAILED
    assert "has looked for raw/" in failed.reason


def test_a_label_and_a_scratch_file_bring_nothing_from_the_project(client: Client, top: Path) -> None:
    write(top, {"part.txt": "stale"})
    lines = ["import os", "@task(outputs=['out/s'])", "def s(label, part):", "    open(part, 'a').write(label)"]
    lines += ["    Path('out/s').write_text(f'{Path(part).read_text()} {len(os.listdir())}')", "s('ref', part)"]
    completed(run(client, top, "part = 'part.txt'", *lines))
    assert outputs(top) == {"s": b"ref 2"}
