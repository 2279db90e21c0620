"""Calculating the half-life of a sample

A detector has counted the decays of a sample for one minute in every hour, and has written one file
with a spectrum each time. The task measure creates such files. For each file there is a task area[...],
which calculates the area of the peak without the background. fit calculates the half-life and its
uncertainty from these areas, and report shows both in a notebook.

    meshflow run half_life hours=12

               /-> area[0] -\\
    measure -> |-> area[1] -|-> fit -> report
               \\->   ...    -/

The notebook is report.out.ipynb, beside the files. Without the extra "notebook", only report.ipynb is
written, with the same cells, and you can run it yourself. If nodes on several hosts run the tasks, all
of them must be able to access folder.
"""

import json
import math
import random
from importlib.util import find_spec
from pathlib import Path
from tempfile import gettempdir

from meshflow import NotebookTask, task, workflow
from meshflow.models import MultiTaskData

CHANNELS = range(64)
PEAK = range(26, 39)

TABLE = """\
def fit(hour):
    return start * 0.5 ** (hour / half_life)

print("hour    area         fit   sigmas off")
for hour, (area, error) in enumerate(areas):
    print(f"{hour:4}  {area:6.0f} ± {error:3.0f}  {fit(hour):6.0f}  {(area - fit(hour)) / error:10.1f}")"""

PLOT = """\
from IPython.display import SVG

def place(hour, counts):
    return f"{50 + 400 * hour / max(half_life, len(areas)):.0f},{220 - 200 * counts / start:.0f}"

curve = " ".join(place(hour / 4, fit(hour / 4)) for hour in range(4 * len(areas)))
half = f"{place(0, start / 2)} {place(half_life, start / 2)} {place(half_life, 0)}"
dots = " ".join(f"M{place(hour, area)}h0" for hour, (area, _) in enumerate(areas))
SVG(f'''<svg xmlns="http://www.w3.org/2000/svg" width="500" height="260" fill="none" stroke="black">
  <polyline points="50,10 50,220 460,220"/>
  <polyline points="{curve}" stroke="red"/>
  <polyline points="{half}" stroke="gray" stroke-dasharray="4"/>
  <path d="{dots}" stroke-width="6" stroke-linecap="round"/>
  <g fill="black" stroke="none" font-size="12">
    <text x="5" y="25">{start:.0f}</text> <text x="5" y="125">{start / 2:.0f}</text> <text x="430" y="240">hours</text>
    <text x="{place(half_life, 0).partition(",")[0]}" y="240">{half_life:.2f}</text>
  </g>
</svg>''')"""


@task
def measure(folder, hours):
    noise = random.Random(5)
    Path(folder).mkdir(parents=True, exist_ok=True)
    files = []
    for hour in range(hours):
        height = 8000 * 0.5 ** (hour / 6.01)  # Technetium-99m.
        expected = [50 + height * math.exp(-(((channel - 32) / 2) ** 2) / 2) for channel in CHANNELS]
        counts = [round(noise.gauss(count, math.sqrt(count))) for count in expected]
        files.append(str(Path(folder, f"spectrum_{hour:03}.txt")))
        Path(files[-1]).write_text("\n".join(map(str, counts)))
    return files


@task(retries=2)
def area(file):
    counts = [int(line) for line in Path(file).read_text().split()]
    peak = [counts[channel] for channel in PEAK]
    beside = [counts[channel] for channel in CHANNELS if channel not in PEAK]
    share = len(peak) / len(beside)
    return sum(peak) - share * sum(beside), math.sqrt(sum(peak) + share**2 * sum(beside))


# A straight line through the logarithms, weighted by the certainty of each area.
@task
def fit(areas):
    points = [(hour, math.log(area), (area / error) ** 2) for hour, (area, error) in enumerate(areas)]
    total = sum(weight for _, _, weight in points)
    middle = sum(weight * hour for hour, _, weight in points) / total
    spread = sum(weight * (hour - middle) ** 2 for hour, _, weight in points)
    slope = sum(weight * (hour - middle) * height for hour, height, weight in points) / spread
    start = sum(weight * height for _, height, weight in points) / total - slope * middle
    half_life = -math.log(2) / slope
    return {"half_life": half_life, "error": -half_life / slope / math.sqrt(spread), "start": math.exp(start)}


@task
def report(areas, fitted, folder, *, store, signal, context):
    found = f"The half-life is {fitted['half_life']:.2f} ± {fitted['error']:.2f} hours"
    print(found)
    values = "\n".join(f"{name} = {value}" for name, value in {"areas": areas, **fitted}.items())
    code = {"cell_type": "code", "execution_count": None, "metadata": {}, "outputs": []}
    cells = [{"cell_type": "markdown", "metadata": {}, "source": f"# {found}"}]
    cells += [{**code, "source": source} for source in (values, TABLE, PLOT)]
    notebook = Path(folder, "report.ipynb")
    notebook.write_text(json.dumps({"nbformat": 4, "nbformat_minor": 4, "metadata": {}, "cells": cells}))
    if find_spec("nbclient"):
        print(f"The report is {notebook.with_suffix('.out.ipynb')}")
        NotebookTask("notebook", notebook.name, workspace=folder).run(MultiTaskData(), store, signal, context)
    else:
        print(f"The report is {notebook}, not run yet: that needs the extra 'notebook'")


@workflow
def half_life(hours: int = 12, folder: str = str(Path(gettempdir(), "meshflow-half-life"))):
    """Finds the half-life of a sample.

    hours: how many files there are, at least two
    folder: where they are, and the notebook
    """
    areas = area.map(measure(folder, hours))
    report(areas, fit(areas), folder)
