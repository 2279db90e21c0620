"""What a process knows of the functions and libraries that have loaded its models."""

import functools
import os
import subprocess
import sys
from textwrap import dedent

import pytest

from meshflow.dependencies.filled_caches import FilledCaches


def test_a_change_clears_its_loader_and_the_callers_but_no_other_model():
    settings = functools.cache(lambda: {})
    head = functools.cache(lambda: [settings()])
    backbone = functools.cache(lambda: [])
    caches = FilledCaches()
    caches.add([settings, head, backbone])
    for name, function in {"settings.json": settings, "head.pt": head, "backbone.pt": backbone}.items():
        function()
        caches.add_loaders(name, [function])
    assert caches.clear(["settings.json"]) == {"settings.json", "head.pt"}
    assert [each.cache_info().currsize for each in (settings, head, backbone)] == [0, 0, 1]


def test_the_readers_of_models_report_their_paths_and_work_as_before(tmp_path):
    pytest.importorskip("safetensors")
    pytest.importorskip("onnxruntime")
    program = """
        from meshflow.dependencies.model_readers import watch_model_readers
        paths = []
        watch_model_readers(paths.append)
        import numpy, onnxruntime, onnxruntime.datasets, safetensors, safetensors.numpy
        safetensors.numpy.save_file({"w": numpy.ones(2)}, "a.safetensors")
        assert safetensors.numpy.load_file("a.safetensors")["w"].sum() == 2
        assert isinstance(safetensors.safe_open(filename="a.safetensors", framework="np"), safetensors.safe_open | None)
        model = onnxruntime.datasets.get_example("sigmoid.onnx")
        onnxruntime.InferenceSession(model)
        onnxruntime.InferenceSession(open(model, "rb").read())
        assert paths == ["a.safetensors", "a.safetensors", model], paths
    """
    environment = os.environ | {"PYTHONPATH": os.pathsep.join(map(os.path.abspath, sys.path))}
    subprocess.run([sys.executable, "-c", dedent(program)], cwd=tmp_path, env=environment, check=True)
