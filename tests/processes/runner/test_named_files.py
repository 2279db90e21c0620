"""What a command names, as the coarse rule finds it."""

import os
import sys
from pathlib import Path

import pytest

from meshflow.dependencies.commands import parse_command
from meshflow.tasks.shell_template import ShellTemplate

NAMES = ["T=300.dat", "12:30.csv", "a,b.csv", "scan (1).csv", "R&D.csv", "it's.txt", "a[1].dat", "$x.dat", "é *.dat"]


def made(folder: Path, files: dict[str, str]) -> None:
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)


def read(folder: Path, text: str, **values):
    command = ShellTemplate(text).render({"python": sys.executable, **values})
    return parse_command(["/bin/sh", "-c", command], str(folder), {"PATH": os.defpath})


def existing(folder: Path, paths) -> set[str]:
    return {os.path.relpath(each, folder) for each in paths if each.startswith(f"{folder}/") and os.path.isfile(each)}


@pytest.mark.parametrize("name", NAMES)
@pytest.mark.parametrize(
    "text",
    ["cat $f", "cat <$f | wc", "sort --files0-from=$f", "cat 'data/$name'", 'cat "data/$name"', "echo $f | xargs cat"],
)
def test_a_value_is_a_path_whatever_signs_it_has(tmp_path, text, name):
    made(tmp_path, {f"data/{name}": "", "data/T": "", "data/12": ""})
    found = read(tmp_path, text, f=f"data/{name}", name=name)
    assert f"data/{name}" in existing(tmp_path, found.paths)


@pytest.mark.parametrize(
    "text", ["cat T=300.dat 'R&D.csv'", r'cat "T=300.dat" R\&D.csv', """sh -c 'cat T=300.dat "R&D.csv"'"""]
)
def test_a_written_word_is_a_path_whatever_signs_it_has(tmp_path, text):
    made(tmp_path, {"T=300.dat": "", "R&D.csv": ""})
    found = read(tmp_path, text)
    assert existing(tmp_path, found.paths) == {"T=300.dat", "R&D.csv"}


def test_a_value_before_a_pattern_is_no_pattern(tmp_path):
    assert [*read(tmp_path, "cat $run/*.txt", run="run [2]").patterns] == [f"{tmp_path}/run [[]2]/*.txt"]


def test_values_are_programs_outputs_and_logs(tmp_path):
    found = read(tmp_path, "$tool -o $a x | cat > $b 2>> $c # d.txt", tool="sort", a="a 1", b="b,2", c="c=3")
    assert [os.path.basename(each) for each in found.programs] == ["sort", "cat"]
    assert ([*found.outputs], [*found.logs]) == ([f"{tmp_path}/a 1", f"{tmp_path}/b,2"], [f"{tmp_path}/c=3"])
    assert f"{tmp_path}/d.txt" not in found.paths


PROJECT = {
    "scripts/a.py": '"""Run this before b.py."""\nimport os; import near  # Unlike b.py\nfrom pkg import one',
    "scripts/b.py": "import far",
    "scripts/near.py": "def f():\n    import \\\n deep",
    "scripts/deep.py": "",
    "scripts/far.py": "",
    "scripts/pkg/__init__.py": "",
    "scripts/pkg/one.py": "from . import two",
    "scripts/pkg/two.py": "",
    "scripts/pkg/three.py": "",
}
IMPORTED = {f"scripts/{name}.py" for name in ("a", "near", "deep", "pkg/__init__", "pkg/one", "pkg/two")}


@pytest.mark.parametrize(
    "text",
    [
        "$python -u -W ignore scripts/a.py",
        "cd scripts && $python -m a",
        "PYTHONPATH=scripts $python -c 'import a'",
        "launcher -n 2 $python scripts/a.py",
        "export PYTHONPATH=$$PWD/scripts; for n in 1 2; do timeout 5 $python -um a; done",
    ],
)
def test_python_depends_on_what_it_imports_and_on_no_other_script(tmp_path, text):
    made(tmp_path, PROJECT)
    found = read(tmp_path, text)
    assert (existing(tmp_path, [*found.code, *found.paths]), found.imports_anything) == (IMPORTED, False)


@pytest.mark.parametrize("source", ["import importlib; importlib.import_module(name)", "print 'of another version'"])
def test_a_script_that_is_not_understood_depends_on_all_modules(tmp_path, source):
    made(tmp_path, PROJECT | {"scripts/a.py": source})
    found = read(tmp_path, "$python scripts/a.py")
    assert (existing(tmp_path, [*found.code, *found.paths]), found.imports_anything) == ({*PROJECT}, True)


@pytest.mark.parametrize("text", ["cat a.txt | (", "cat <<END | sh\ncat a.txt # it's\nEND"])
def test_words_count_also_where_the_grammar_ends(tmp_path, text):
    made(tmp_path, {"a.txt": ""})
    assert existing(tmp_path, read(tmp_path, text).paths) == {"a.txt"}


def test_only_the_words_of_a_script_are_looked_for_beside_it(tmp_path):
    made(tmp_path, {"bin/a.sh": "cat gain.txt", "bin/gain.txt": "", "bin/raw.txt": ""})
    assert existing(tmp_path, read(tmp_path, "sh bin/a.sh $raw", raw="raw.txt").paths) == {"bin/gain.txt"}
