"""Workflows with all kinds of task, which every version can load. A new kind is added behind a check of `FORMAT`."""

import json
from pathlib import Path

_SUMS = """
import functools, os, random, warnings
import detector
from meshflow import task, workflow
from meshflow.tasks import ShellTask
from meshflow.volumes import Volume

noise = random.Random(7)
random.seed(7)
warnings.simplefilter("ignore", UserWarning)
os.environ["BEAMLINE"] = "4"

@functools.lru_cache
def gain():
    return detector.GAIN

@task(cache=True)
def numbers(scan):
    return detector.Reading([scan, 2 * scan])

@task
def lamp(reading, rows):
    return {"word": (TOP / "lamp").read_text(), "numbers": reading.numbers}

@task
def pick(lit):
    return lit["numbers"]

@task(retries=1, timeout=600)
def double(number):
    return gain() * number + int(noise.random())

@task
def total(numbers):
    print("sum", sum(numbers))

defaults = {}
if FORMAT >= 5:
    from meshflow.volumes import find_files

    defaults = {"volume": Volume("lab", str(TOP / "lab"))}
    upper = ShellTask(
        "upper", "tr a-z A-Z < $raw > $big", inputs={"raw": "raw/$sample"}, outputs={"big": "big/$scan/$sample"},
        log="logs/$scan/$sample", memory="10M", cache=True,
    )

    @task(inputs=["$big"])
    def merge(big, lit):
        print("files", *(Path(each).read_text() for each in big))

if FORMAT >= 11:
    from meshflow import optional, read_rows, temp

    weigh = ShellTask(
        "weigh", "echo $sample $mass > $part", strict=True, env={"LC_ALL": "C"}, concurrency=2,
        outputs={"part": temp("parts/$scan/$sample.$side"), "rest": optional("rest/$scan/$sample.$side")},
    )
    pool = ShellTask("pool", "echo joined $$(cat $part)", inputs=["$part"])

if FORMAT >= 17:
    from meshflow import wait_for

    @task(retry_on=OSError, retries=1)
    def refine(scan):
        doubled = double(scan).result()
        try:
            wait_for("approval", timeout=0.01).result()
        except TimeoutError:
            print("called", doubled // scan, lamp(numbers(scan), None).result()["word"])

@workflow(**defaults)
def sums(scan: int):
    early = upper.map(find_files("raw/$sample"), scan=scan) if FORMAT >= 5 else None
    lit = lamp(numbers(scan), early)
    added = total(double.map(pick(lit)))
    if FORMAT >= 5:
        samples = find_files("raw/$sample", lit)
        merge(early, lit=lit)
        upper.map(samples, scan=100 + scan)
        if FORMAT >= 11:
            rows = samples.join(read_rows("masses.csv"), on="sample", unmatched="drop").where(mass="7")
            pool.map(weigh.map(rows.cross(side=["left"]), scan=scan).group("sample"))
        if FORMAT >= 16:
            from meshflow import directory

            cut = ShellTask("cut", "mkdir $bins && touch $bins/1", outputs={"bins": directory("bins/$scan/$sample")})
            bins = find_files(f"bins/{scan}/$sample/$bin", cut.map(samples, scan=scan))
            samples.join(bins.where(sample="a") + bins.where(sample="b"), on="sample", unmatched="keep")
        if FORMAT >= 17:
            (refine.options(needs={"archive": 1}) if FORMAT >= 18 else refine)(scan)
        return added, lit["word"]
"""

_DETECTOR = """
from dataclasses import dataclass

GAIN = 2

@dataclass
class Reading:
    numbers: list
"""

_KINDS = """
import cloudpickle, time
import offsets
from meshflow.containers.order import Mount
from meshflow.models import BaseTask, Dag, Option, Parameters
from meshflow.tasks import BashTask, ChunkingTask, ContainerTask, FunctionTask, NotebookTask, PythonTask, ShellTask
from meshflow.volumes import FileRef, Volume

cloudpickle.register_pickle_by_value(offsets)  # It brings its loader along.
parameters = Parameters([Option("count", default=3, type=int)])
lab = Volume("lab", str(TOP / "lab"))
reference = FileRef(lab, "made", "text", 4, "0" * 64)

class OwnTask(BaseTask):
    def run(self, data, store, signal, context, **kwargs):
        print("own", data["early"] + offsets.ALL[0])
        print("file", reference, "made" in repr(reference))

def begin(data, store, signal, context):
    data["early"], data["files"] = 4, ["a_1", "a_2", "b_1"]

def wait(data, store, signal, context):
    (TOP / "waiting").touch()
    while not (TOP / "lamp").exists():
        time.sleep(0.1)

chain = [
    PythonTask("begin", begin),
    ShellTask("make", "printf made > made", outputs=["made"], volume=lab),
    PythonTask("wait", wait, retries=1),
    OwnTask("own"),
    BashTask("bash", lambda data, store: f"echo bash {store.get('count')}", callback_stdout=lambda x, *_: print(x)),
    FunctionTask("function", lambda count: count * count, arg="square"),
    ShellTask("shell", 'echo "$$(cat made)-$square"', inputs=["made"], arg="text"),
    ContainerTask("container", "box", "echo box-$square", arg="boxed", mounts=[Mount(str(TOP), "/top")]),
    NotebookTask("notebook", "next.ipynb", workspace=TOP, params={"x": 9}, results=["y"]),
    ShellTask("values", [["echo", "values", "$square", "$text", "$boxed", "$y"]]),
    ChunkingTask("chunks", dag_name="chunk", match_pattern="(?P<match>.)_", in_key="files"),
]
main = Dag("main")
main.define(dict(zip(chain, chain[1:])))
chunk = Dag("chunk", autostart=False)
chunk.define({PythonTask("show", lambda data, *_: print("chunk", *data["files"])): None})
"""

_PLAIN = """
from meshflow.models import Dag
from meshflow.tasks import PythonTask

main = Dag("main")
main.define({PythonTask("first", lambda *_: None): PythonTask("second", lambda *_: print("plain"))})
"""

_LETTERS = '''
from meshflow.flowserv import from_flowserv

TEMPLATE = """
workflow:
  parameters: {word: "$[[word]]", least: "$[[least]]"}
  steps:
    - name: count
      action: {func: operator.length_hint, variables: [{arg: obj, var: word}], arg: number}
    - name: tell
      action: {environment: box, commands: ["test $number -ge $least", "echo $word has $number letters"]}
parameters:
  - {name: word, dtype: string, defaultValue: mesh}
  - {name: least, dtype: int, defaultValue: 1, range: "[0,9]"}
"""
executors = {"executors": [{"name": "host", "type": "subprocess"}], "tasks": {"tell": "host"}}
letters = from_flowserv(TEMPLATE, executors=executors, name="letters")
'''


def write_workflows(folder: Path, format: int) -> None:
    """Write the scripts and their data for a version with this format of the store. Without the file `lamp` in the
    folder, `sums` fails, and `kinds` creates the file `waiting` and waits."""
    head = f"from pathlib import Path\n\nTOP, FORMAT = Path({str(folder)!r}), {format}\n"
    cell = {"cell_type": "code", "execution_count": None, "metadata": {}, "outputs": [], "source": "y = x + 1"}
    files = {
        **{"sums.py": head + _SUMS, "kinds.py": head + _KINDS, "plain.py": _PLAIN, "letters.py": _LETTERS},
        **{"lab/raw/a": "a", "lab/raw/b": "b", "lab/masses.csv": "sample,mass\na,7\nc,7\n"},
        "detector.py": _DETECTOR,
        "offsets.py": "ALL = [1]",
        "next.ipynb": json.dumps({"nbformat": 4, "nbformat_minor": 4, "metadata": {}, "cells": [cell]}),
    }
    (folder / "lab/raw").mkdir(parents=True)
    for name, text in files.items():
        (folder / name).write_text(text)
