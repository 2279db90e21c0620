"""Stores contain digests and pickles with names of MeshFlow's modules. These stay the same when modules move.

If a digest changes, a retry runs all tasks again, the cache misses, and an unchanged flow gets a new version. If a name
changes, stored tasks do not load, nor do new tasks on nodes of the last release.
"""

import pickletools
import re
import sys

import pytest

from meshflow.config.config import EXAMPLES
from meshflow.fingerprints.digest import digest_of
from meshflow.fingerprints.fingerprint import Fingerprints
from meshflow.flows.shipped_flow import ShippedFlow
from meshflow.models import Workflow
from meshflow.packing.submission import pack
from meshflow.tasks import BashTask, PythonTask

SCRIPT = """\
import functools, random

from meshflow import task, workflow
from meshflow.models import Dag
from meshflow.tasks import BashTask, ChunkingTask, ContainerTask, FunctionTask, NotebookTask, PythonTask, ShellTask

noise = random.Random(7)

@functools.lru_cache
def gain(channel):
    return channel + noise.random()

@functools.singledispatch
def scaled(value):
    return gain(value)

def calibrate(data, store, signal, context):
    data["gain"] = scaled(2)

@task
def square(x):
    return x * x

@workflow
def squares():
    return square.map([1, square(2)])

kinds = Dag("kinds")
kinds.define({
    PythonTask("python", calibrate): None,
    BashTask("bash", "true"): None,
    ShellTask("shell", "echo $gain"): None,
    FunctionTask("function", gain): None,
    ChunkingTask("chunks", dag_name="kinds", match_pattern="(?P<match>.*)", in_key="files"): None,
    ContainerTask("container", image="debian", commands="true"): None,
    NotebookTask("notebook", __file__.replace(".py", ".ipynb")): None,
})
"""

of_one_python = pytest.mark.skipif(sys.version_info[:2] != (3, 11), reason="digests contain the version of Python")


@pytest.fixture
def workflow(tmp_path):
    (tmp_path / "kinds.ipynb").write_text('{"cells": [], "metadata": {}, "nbformat": 4, "nbformat_minor": 5}')
    (tmp_path / "kinds.py").write_text(SCRIPT)
    loaded = Workflow()
    loaded.load(str(tmp_path / "kinds.py"))
    return loaded


def texts_in(pickled):
    for _, argument, _ in pickletools.genops(pickled):
        if isinstance(argument, bytes) and argument.startswith(b"\x80\x05"):
            yield from texts_in(argument)
        elif isinstance(argument, str):
            yield argument


def test_module_names_in_bundles_are_stable(workflow):
    payloads = [each for dag in pack(workflow).dags.values() for each in dag.payloads.values()]
    named = {text for each in payloads for text in texts_in(each) if re.fullmatch(r"meshflow(\.\w+){2,}", text)}
    assert {name.removeprefix("meshflow.") for name in named} == {
        *("models.by_value", "models.payload", "models.streams", "models.task_parameters", "models.wiring"),
        *("tasks.bash_task", "tasks.chunking_task", "tasks.code_task", "tasks.file_names", "tasks.function_task"),
        *("tasks.python_task", "tasks.shell_task", "tasks.shell_template"),
        *("containers.container_task", "notebooks.notebook_task"),
    }


@of_one_python
def test_task_fingerprints_are_stable():
    tasks = BashTask("count", "wc -l"), PythonTask("show", lambda data, *_: print(data["value"]))
    found = [Fingerprints().of(each) for each in tasks]
    assert [each.whole for each in found] == ["faab04136af439ae55446de1", "e89ace56ed33c34f50e2c6fd"]
    assert [each.digest for each in found] == ["4d6d80d2c2ab15956a01428b", "e89ace56ed33c34f50e2c6fd"]


def test_cache_key_input_digest_is_stable():
    assert (
        digest_of(("fingerprint", {"gain": 1.5, "channels": {3, 1}}, sorted))
        == "56621b2785ecdd06ecacbb0382cd644e9b9fce16c9a36a1d"
    )


@of_one_python
def test_flow_content_key_is_stable():
    workflow = Workflow()
    workflow.load(str(EXAMPLES / "simple.py"))
    assert (
        digest_of([{"name": "simple"}, *ShippedFlow.of(workflow).fingerprint_parts()])
        == "f485178aa8fb6b694ba9cfa13e8577bedaf219958cd2f49f"
    )
