"""The files that a formatted path may name."""

import os
from contextlib import closing

import pytest

from meshflow.dependencies import states
from meshflow.dependencies.composed_paths import composed_files
from meshflow.processes.runner.copy_watch import CopyWatch

VERSION = 2
FILES = ["models/a.onnx", "models/b.onnx", "models/v2/net.onnx", "models/epoch_007.bin", "frames/a.png", "a.onnx.txt"]


@pytest.fixture(autouse=True)
def project(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("MODEL_HOME", str(tmp_path / "models"))
    monkeypatch.setenv("MODEL_FILE", "models/a.onnx")
    for name in FILES:
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).touch()


@pytest.mark.parametrize(
    ("function", "arguments"),
    [
        (lambda name: f"models/{name}.onnx", ["a"]),
        (lambda folder, name: folder + "/" + name + ".onnx", ["./models", "b"]),
        (lambda version: f"models/v{version}/net.onnx", [2]),
        (lambda epoch: f"models/epoch_{epoch:03d}.bin", [7]),
        (lambda name, kind: f"models/{name}.{kind}", ["a", "onnx"]),
        (lambda: f"{os.environ['MODEL_HOME']}/b.onnx", []),
        (lambda: os.environ["MODEL_FILE"], []),
        (lambda: f"models/v{VERSION}/net.onnx", []),
        (lambda name: f"frames/../models/{name}.onnx", ["a"]),
        (lambda name: "models/{}.onnx".format(name), ["a"]),  # noqa: UP032
        (lambda name: "models/%s.onnx" % name, ["b"]),  # noqa: UP031
    ],
)
def test_it_finds_only_the_path_that_the_function_makes(function, arguments):
    assert composed_files([function, *arguments]) == [function(*arguments)]


def test_a_number_in_the_code_names_no_row():
    assert composed_files([lambda row, x: (f"models/v{row}/net.onnx", x * 2)]) == []


def test_a_step_gets_no_relative_paths():
    assert composed_files([lambda name: f"models/{name}.onnx", "a"], only_absolute=True) == []


def test_texts_for_endless_paths_end():
    assert "models/a.onnx" in composed_files([".", "..", "/", "models", "a", "onnx", *map(str, range(20))])


def test_the_search_is_no_use_of_a_watched_copy(tmp_path, monkeypatch):
    (tmp_path / "net.onnx").write_text("")
    monkeypatch.setitem(states.stand_ins, "/stand-in", str(tmp_path))
    with closing(CopyWatch([str(tmp_path)])) as watch:
        watch.begin()
        assert composed_files([str(tmp_path), "/net", ".onnx"]) == [f"{tmp_path}/net.onnx"]
        assert watch.take() == []
