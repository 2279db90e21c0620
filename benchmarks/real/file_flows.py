"""The pipelines of `file_work.py` for MeshFlow. The argument `pipeline` selects one."""

import os

from file_work import EACH, MERGE, READERS

from meshflow import workflow
from meshflow.tasks import ShellTask
from meshflow.volumes import Volume, find_files


def step(name, command, source, target):
    text = command.format(input="$source", output="$target")
    return ShellTask(name, text, inputs={"source": source}, outputs={"target": target})


@workflow(volume=Volume("here", os.getcwd()), cache=True, copy_inputs=False)
def file_flows(pipeline: str):
    if pipeline == "small":
        each = step("each", EACH, "raw/$sample.txt", "sorted/$sample.txt")
        step("merge", MERGE, "sorted/*.txt", "all.txt")(each.map(find_files("raw/$sample.txt")))
    else:
        for name, command in READERS.items():
            step(name, command, "large.bin", f"{name}.txt")()
