"""The scripts and notebooks of a project travel with its runs, and the project folder is the default volume."""

import json
import shutil
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

import pytest

import meshflow
from meshflow.client.client import Client
from meshflow.client.load_task import with_loader
from meshflow.models.workflow import Workflow
from meshflow.packing.submission import Submission, pack
from meshflow.protocol.records import State
from meshflow.session.runs.creation import save_snapshot
from meshflow.session.runs.provenance import provenance
from meshflow.tasks import script_selection
from tests.patience import PATIENCE_S

HEAD = """
import subprocess
from pathlib import Path
from meshflow import NotebookTask, ShellTask, Volume, find_files, read_rows, task, workflow

HERE = Path(__file__).parent
DATA = Volume("data", HERE.parent / "data")

@workflow(cache=True)
def flow(tool: str = "count"):
"""

CELL = {"cell_type": "code", "metadata": {}, "outputs": [], "execution_count": None}
NOTEBOOK = {
    "nbformat": 4,
    "nbformat_minor": 4,
    "metadata": {"kernelspec": {"name": "python3", "language": "python", "display_name": "Python"}},
    "cells": [CELL | {"source": "%time pass\nimport style\nopen('out', 'w').write(style.WORD + ' first')"}],
}
FILES = {
    "scripts/count.py": "import util\nprint(util.WORD)",
    "scripts/util.py": "WORD = 'first'",
    "scripts/far.py": "import sys\nsys.path.insert(0, 'lib')\nimport shared\nprint(shared.WORD)",
    "lib/shared.py": "WORD = 'first'",
    "tools/__init__.py": "",
    "tools/main.py": "from . import words\nprint(words.WORD)",
    "tools/words.py": "WORD = 'first'",
    "scripts/outer.sh": "sh scripts/inner.sh",
    "scripts/inner.sh": "echo first",
    "scripts/tool": '#!/bin/sh\n. "$(dirname "$0")/inner.sh"',
    "scripts/program": 'BEGIN { print "first" }',
    "scripts/plot.R": '# started by flow.py\nsource("scripts/theme.R")\nread.csv("raw/a.csv")',
    "scripts/theme.R": "",
    "report.Rmd": "It's a report.\n```{r}\nsource(file.path('scripts', 'theme.R'))\n```",
    "scripts/tally.pl": 'use lib "lib";\nuse Tally;',
    "lib/Tally.pm": "1;",
    "notebooks/fit.ipynb": json.dumps(NOTEBOOK),
    "notebooks/style.py": "WORD = 'first'",
    "raw/a.csv": "sample\na\n",
    "env/pyvenv.cfg": "",
    "env/bin/installed": "#!/bin/sh",
}
COMMANDS = {
    "module": "'$python scripts/count.py'",
    "words": "[['$python', 'scripts/count.py']]",
    "placeholder": "'$python scripts/$tool.py'",
    "absolute": "f'$python {HERE}/scripts/count.py'",
    "folder": "f'cd {HERE}/scripts && $python count.py'",
    "variable": "'$python -m tools.main', env={'PYTHONPATH': str(HERE)}",
    "package": "'$python -m tools.main'",
    "far": "'$python scripts/far.py'",
    "nested": "'sh scripts/outer.sh'",
    "program": "'./scripts/tool'",
    "path": "'tool', env={'PATH': f'{HERE}/scripts:/usr/bin:/bin'}",
    "awk": "'awk -f scripts/program'",
}


@pytest.fixture(scope="module")
def client() -> Iterator[Client]:
    with meshflow.local(1) as client:
        yield client


@pytest.fixture
def top(tmp_path: Path) -> Path:
    (tmp_path / "data").mkdir()
    write(tmp_path / "project", FILES)
    return tmp_path / "project"


def write(top: Path, files: Mapping[str, str]) -> None:
    for name, text in files.items():
        (top / name).parent.mkdir(parents=True, exist_ok=True)
        (top / name).write_text(text)
        (top / name).chmod(0o755 if text.startswith("#!") else 0o644)


def edit(top: Path, *names: str) -> None:
    write(top, {name: FILES[name].replace("first", "second") for name in names})


def packed(top: Path, *lines: str, **options: Any) -> Submission:
    if lines:
        write(top, {"flow.py": HEAD + "".join(f"    {line}\n" for line in lines)})
    return pack(Workflow.from_name(str(top / "flow.py"), clear_data_store=False), **options)


def completed(run: Any) -> Any:
    assert run.wait(PATIENCE_S) is State.COMPLETED, run.reason
    return run


def ran(run: Any) -> set[str]:
    tasks = [task for dag in completed(run).view().dags.values() for task in dag.tasks]
    return {each.name for each in tasks if not each.reason.startswith(("cached", "kept"))}


@pytest.mark.parametrize(
    ("command", "sent"),
    [
        ("Rscript --vanilla scripts/plot.R raw/a.csv", {"plot.R", "theme.R"}),
        ("Rscript -e 'rmarkdown::render(\"report.Rmd\")'", {"report.Rmd", "theme.R"}),
        ("perl scripts/tally.pl < raw/a.csv", {"tally.pl", "Tally.pm"}),
        ("papermill notebooks/fit.ipynb out", {"fit.ipynb", "style.py"}),
        ("env/bin/installed raw/a.csv; grep perl scripts/program", set()),
    ],
)
def test_only_the_code_of_a_command_is_added_to_the_snapshot(top: Path, command: str, sent: set[str]) -> None:
    snapshot = packed(top, f"ShellTask('step', {command!r}, inputs=['raw/'], outputs=['out'])()").snapshot
    assert snapshot is not None
    assert {Path(path).name for path in snapshot.pinned or ()} == sent


@pytest.mark.system
@pytest.mark.parametrize("files", ["", ", log='NAME.log', volume=DATA"], ids=["without files", "with files"])
@pytest.mark.parametrize("host", ["outdated", "lacking"])
def test_the_submitted_version_runs(client: Client, top: Path, files: str, host: str) -> None:
    steps = [f"{n}=ShellTask({n!r}, {each}, arg='said'{files.replace('NAME', n)})()" for n, each in COMMANDS.items()]
    submission = packed(top, f"return dict({', '.join(steps)})")
    assert submission.snapshot is not None
    save_snapshot(client, submission.snapshot)
    edit(top, *FILES)
    if host == "lacking":
        shutil.rmtree(top)
    run = completed(client.submit_packed(submission))
    assert run.result() == {name: {"said": "first"} for name in COMMANDS}
    shown = provenance(client, run.view()).files
    assert all(shown[name] == FILES[name] for name in ("scripts/util.py", "scripts/tool", "scripts/inner.sh"))


@pytest.mark.system
def test_an_edit_repeats_only_the_steps_that_use_the_script(client: Client, top: Path) -> None:
    steps = [f"ShellTask({name!r}, {each}, log='{name}.log')()" for name, each in COMMANDS.items()]
    first = completed(client.submit_packed(packed(top, *steps)))
    edit(top, "scripts/util.py")
    users = {"module", "words", "placeholder", "absolute", "folder"}
    assert {each.task for each in meshflow.dry_run(top / "flow.py").tasks if each.why} == users
    assert ran(client.submit(top / "flow.py")) == users
    assert (top / "module.log").read_text() == "second\n"
    edit(top, "scripts/inner.sh")
    completed(first.retry())
    assert (top / "nested.log").read_text() == "second\n"


@pytest.mark.system
@pytest.mark.parametrize("declared", ["scripts/inner.sh", "scripts/", "scripts/*.sh"])
def test_a_declared_script_is_the_submitted_one(client: Client, top: Path, declared: str) -> None:
    write(data := top.parent / "data", FILES)
    step = f"ShellTask('step', 'sh scripts/inner.sh > out', inputs=[{declared!r}], outputs=['out'], volume=DATA)()"
    shutil.rmtree(top)
    assert ran(client.submit_packed(packed(top, step))) == {"step"}
    write(top, FILES)
    kept = client.submit(top / "flow.py")
    assert ran(kept) == set()
    edit(top, "scripts/inner.sh")
    completed(kept.retry())
    assert (data / "out").read_text() == "second\n"


@pytest.mark.system
def test_a_script_that_a_step_makes_is_data(client: Client, top: Path) -> None:
    submission = packed(
        top,
        "made = ShellTask('make', 'echo echo new > scripts/inner.sh', outputs=['scripts/inner.sh'])()",
        "between = task(lambda _: None, name='between')(made)",
        "ShellTask('use', 'sh scripts/outer.sh > out', inputs=['scripts/inner.sh'], outputs=['out'])(after=between)",
    )
    completed(client.submit_packed(submission))
    assert (top / "out").read_text() == "new\n"


@pytest.mark.parametrize(
    "writer",
    [
        "task(lambda: (HERE / 'scripts/inner.sh').write_text(''), name='make')()",
        "ShellTask('make', f'echo > {HERE}/scripts/$name.sh').map([{'name': 'inner'}])",
    ],
)
def test_a_script_that_is_written_without_a_declaration_is_data(top: Path, writer: str) -> None:
    snapshot = packed(top, f"ShellTask('use', f'sh {{HERE}}/scripts/inner.sh')(after={writer})").snapshot
    assert snapshot is not None
    assert "0/scripts/inner.sh" not in snapshot.paths


@pytest.mark.system
def test_rows_of_the_default_volume_may_name_scripts(client: Client, top: Path) -> None:
    write(top, {"tools.csv": "name,script\na,scripts/count.py\nb,scripts/far.py\n"})
    submission = packed(
        top,
        "ShellTask('use', '$python $script > $name.txt', outputs=['$name.txt']).map(read_rows('tools.csv'))",
        "return ShellTask('read', 'cat raw/$n.csv', inputs=['raw/$n.csv'], arg='text').map(find_files('raw/$n.csv'))",
    )
    assert completed(client.submit_packed(submission)).result() == [{"n": "a", "text": "sample\na"}]
    edit(top, "lib/shared.py")
    assert ran(client.submit(top / "flow.py")) & {"use[0]", "use[1]"} == {"use[1]"}


@pytest.mark.system
def test_a_search_behind_a_map_uses_the_default_volume(client: Client, top: Path) -> None:
    made = "ShellTask('make', 'touch o/$s.txt', outputs=['o/$s.txt']).map([{'s': 'a'}])"
    submission = packed(top, f"return find_files('o/$s.txt', {made})")
    assert completed(client.submit_packed(submission)).result() == [{"s": "a"}]


@pytest.mark.system
def test_a_watch_has_the_scripts_of_steps_that_it_makes_later(client: Client, top: Path) -> None:
    submission = packed(top, "ShellTask('step', 'sh scripts/outer.sh > out', outputs=['out'])()", deferred=["tool"])
    submission = with_loader(submission, {})
    edit(top, "scripts/inner.sh")
    completed(client.submit_packed(submission))
    assert (top / "out").read_text() == "first\n"


@pytest.mark.system
def test_the_error_of_a_function_says_what_to_declare(client: Client, top: Path) -> None:
    function = "lambda: subprocess.check_call(['sh', 'scripts/inner.sh'])"
    run = client.submit_packed(packed(top, f"task({function}, name='step', outputs=['out'], volume=DATA)()"))
    assert run.wait(PATIENCE_S) is State.FAILED
    assert "lacks scripts/inner.sh; if the step needs such a script, declare it in inputs=" in run.reason


@pytest.mark.system
def test_a_notebook_travels_with_its_modules(client: Client, top: Path) -> None:
    pytest.importorskip("nbclient")
    submission = packed(top, "NotebookTask('fit', 'notebooks/fit.ipynb', outputs=['out'])()")
    edit(top, "notebooks/fit.ipynb", "notebooks/style.py")
    completed(client.submit_packed(submission))
    assert (top / "out").read_text() == "first first"
    for name, is_used in {"scripts/util.py": False, "notebooks/style.py": True, "notebooks/fit.ipynb": True}.items():
        write(top, FILES)
        edit(top, name)
        assert bool(meshflow.dry_run(top / "flow.py").tasks[0].why) == is_used


@pytest.mark.parametrize(("limit", "name"), [("_MAX_FOLDERS", "{}/a.sh"), ("_MAX_ENTRIES", "{}.sh")])
def test_the_search_for_scripts_ends_in_a_large_project(tmp_path: Path, monkeypatch, limit: str, name: str) -> None:
    write(tmp_path / "large", {name.format(number): "true" for number in range(10)})
    monkeypatch.setattr(script_selection, limit, 5)
    assert 0 < len(script_selection._search(str(tmp_path / "large"), "")) <= 5


def test_the_search_leaves_out_data_environments_hidden_and_large_files(tmp_path: Path) -> None:
    others = {"a.csv": "1", "notes": "text", "env/pyvenv.cfg": "", "env/a.py": "", ".git/a.sh": "", "b.R": "#" * 2**21}
    write(tmp_path, {"tools/run": "#!/bin/sh", **others})
    assert script_selection._search(str(tmp_path), "") == ["tools/run"]
