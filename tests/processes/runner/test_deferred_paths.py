"""Paths that a loop builds are resolved at the end of the task, and count like those that are recorded at once."""

import os
import random
from itertools import product
from pathlib import Path

import pytest

from meshflow.dependencies.deferred_paths import possibly_existing
from meshflow.dependencies.paths import simple_join
from meshflow.protocol.dependencies import Kind
from tests.processes.runner.test_dependencies import recorded
from tests.processes.supervisor_bench import SupervisorBench

PRELUDE = """
import ctypes, functools, os, pathlib, subprocess
def build(folder, stop=100, make=os.path.join):
    return [make(folder, f"{number}.h5") for number in range(stop)]
"""


@pytest.fixture
def root(tmp_path: Path) -> Path:
    for folder in ("a", "b"):
        (tmp_path / folder).mkdir()
        (tmp_path / folder / "99.h5").write_text(folder)
    return tmp_path


def record_of(bench: SupervisorBench, root: Path, code: str):
    source = f"{PRELUDE}\nroot = {str(root)!r}\nos.chdir(root)\n{code}\nsubprocess.run('true', cwd='/')"
    return recorded(bench, lambda: exec(source, {"__name__": "user"}))


def read_folders(found) -> str:
    return "".join(sorted(Path(each.name).parent.name for each in found if each.name.endswith("/99.h5")))


@pytest.mark.parametrize(
    ("code", "expected"),
    [
        ("build('a'); build(f'{root}/b')", "ab"),
        ("build('missing/../a')", "a"),
        ("os.chdir('a'); build(''); os.chdir('../b')", "a"),
        ("os.chdir('a'); build(''); os.fchdir(os.open('../b', 0)); build('')", "ab"),
        ("build('a', make=lambda *parts: str(pathlib.Path(*parts)))", "a"),
        ("build('a', make=lambda *parts: os.path.abspath('/'.join(parts)))", "a"),
        ("build('a', make=lambda *parts: os.fsencode('/'.join(parts)))", "a"),
        ("build('a')\nif not os.fork(): build('b'); os._exit(0)\nos.wait()", "ab"),
    ],
)
def test_the_last_path_of_a_loop_counts(single: SupervisorBench, root: Path, code: str, expected: str) -> None:
    found = record_of(single, root, code)
    assert read_folders(found) == expected
    assert Kind.UNKNOWN not in [each.kind for each in found]


@pytest.mark.parametrize("then", ["", "os.remove(f'{root}/a/99.h5')"])
def test_relative_paths_depend_on_the_current_folder(single: SupervisorBench, root: Path, then: str) -> None:
    assert [each.name for each in record_of(single, root, f"build('a'); {then}") if each.kind is Kind.CWD] == [
        str(root)
    ]


@pytest.mark.parametrize(("library", "then"), [(None, ""), ("libc.so.6", "c.chdir(b'..')")])
def test_no_record_holds_after_compiled_code_has_left_the_folder(
    single: SupervisorBench, root: Path, library, then: str
) -> None:
    found = record_of(single, root, f"build(''); c = ctypes.CDLL({library!r}); c.chdir(b'a'); build(''); {then}")
    assert Kind.UNKNOWN in [each.kind for each in found]


def test_a_file_that_appears_after_its_path_was_built_counts(single: SupervisorBench, root: Path) -> None:
    assert read_folders(record_of(single, root, "build('c'); ctypes.CDLL(None).rename(b'a', b'c')")) == "c"


def test_a_request_has_the_paths_since_the_previous_one(single: SupervisorBench, root: Path) -> None:
    code = """
from meshflow.dependencies.observer import observer
from meshflow.protocol.dependencies import decode
subprocess.run('true')
for folder in 'ab':
    build(folder)
    names = [each.name for each in decode(observer.flush()).dependencies if each.name.endswith('.h5')]
    assert names == [f'{root}/{folder}/99.h5']
"""
    assert read_folders(record_of(single, root, code)) == "ab"


@pytest.mark.parametrize(
    ("module", "first", "expected"),
    [
        ("KEPT = build('a')", "", "a"),
        ("KEPT = []", "m.KEPT += build('a')", "a"),
        ("KEPT = []\ndef load(): KEPT.extend(build('a'))", "m.load()", "a"),
        ("load = functools.cache(lambda: build('a'))", "m.load()", "a"),
        ("load = functools.cache(lambda: build('a'))", "m.build('none'); m.load()", "a"),
        (
            "load = functools.cache(lambda *given: build(*given))",
            "m.load('none', 0); m.build('none'); m.load.cache_clear(); m.load('a')",
            "a",
        ),
        ("load = functools.cache(lambda: build('a', 1))", "m.load(); build('b')", ""),
        ("KEPT = []\ndef load(): KEPT.extend(build('a', 1))", "m.load(); build('b')", ""),
    ],
)
def test_a_later_task_inherits_what_a_module_may_have_kept(
    single: SupervisorBench, root: Path, module: str, first: str, expected: str
) -> None:
    (root / f"{root.name}.py").write_text(PRELUDE + module)
    start = f"import sys; sys.path.append(root); import {root.name} as m; sys.path.pop()\n"
    record_of(single, root, start + first)
    assert read_folders(record_of(single, root, start)) == expected


def test_listings_leave_out_only_paths_without_a_file(root: Path) -> None:
    (root / "a" / "é").symlink_to(root / "b")
    rng = random.Random(1)
    parts = ["a", "b", "é", "99.h5", "..", ".", "", "missing", "\0"]
    paths = [*dict.fromkeys("./" + "/".join(rng.choices(parts, k=rng.randint(1, 5))) for _ in range(5000))]
    existing = {path for path in paths if os.path.isfile(os.path.normpath(f"{root}/{path}"))}
    assert len(existing) > 10
    assert existing <= {*possibly_existing(str(root), paths)}
    assert {f"{root}/{path}" for path in existing} <= {*possibly_existing("", [f"{root}/{path}" for path in paths])}
    assert not [*possibly_existing(str(root), [f"missing/{number}" for number in range(100)])]


def test_the_simple_join_agrees_with_python_or_declines() -> None:
    class Text(str):
        pass

    for length in range(4):
        for parts in product(["a", "", "/", "/b", "c/", "d//e", "."], repeat=length):
            assert not simple_join(parts) or simple_join(parts) == os.path.join(*parts)
    assert [simple_join(("a", each)) for each in ("b", b"b", Path("b"), Text("b"))] == ["a/b", "", "", ""]
