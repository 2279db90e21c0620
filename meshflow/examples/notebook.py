"""A notebook as a task

fit_task runs a notebook with our values, and passes on one of its results. The executed notebook is
saved beside it, with all outputs of its cells. This example writes the notebook first, so that it
exists on the node that runs the task.

    fit_task -> print_task

The node that runs fit_task needs the extra "notebook".
"""

import json
from pathlib import Path
from tempfile import gettempdir

from meshflow import NotebookTask
from meshflow.models import Dag
from meshflow.tasks import PythonTask

FOLDER = Path(gettempdir(), "meshflow-notebook-example")

CELLS = [
    "import statistics",
    "slope, intercept = statistics.linear_regression(times, heights)\nprint(slope, intercept)",
]


def write_notebook(data, store, signal, context):
    cells = [
        {"cell_type": "code", "execution_count": None, "metadata": {}, "outputs": [], "source": source}
        for source in CELLS
    ]
    FOLDER.mkdir(exist_ok=True)
    (FOLDER / "fit.ipynb").write_text(json.dumps({"nbformat": 4, "nbformat_minor": 4, "metadata": {}, "cells": cells}))


def print_slope(data, store, signal, context):
    print(f"It grows by {data['slope']:g} a day")


fit_task = NotebookTask(
    "fit_task",
    "fit.ipynb",
    workspace=FOLDER,
    params={"times": [0, 1, 2], "heights": [1.0, 3.0, 5.0]},
    results=["slope"],
    callback_init=write_notebook,
)

print_task = PythonTask("print_task", print_slope)

d = Dag("main_dag")
d.define({fit_task: print_task})
