"""The work for several hosts, the same for every system.

A graph is a function that gets `call(function, *arguments)`, whose results it may pass on, and returns a list of them.
"""

import json
import sys
import time
from pathlib import Path

import distance

_EXPECTED = {
    "chains": list(range(1, 33)),
    "tree": [sum(range(64))],
    "pairs": list(range(1, 33)),
    "one_for_all": list(range(1, 65)),
    "warm_up": list(range(64)),
    **distance.EXPECTED,
}


def _sleeper(kind):
    def step(position, seconds, *_):
        time.sleep(seconds)
        return position

    step.__name__ = step.__qualname__ = kind
    return step


def trace(call, path):
    """The tasks of a file in which the parents of each come before it. Each kind of task is a function."""
    tasks, made = json.loads(Path(path).read_text()), []
    steps = {kind: _sleeper(kind) for kind in {each["kind"] for each in tasks}}
    for position, each in enumerate(tasks):
        made.append(call(steps[each["kind"]], position, each["seconds"], *(made[n] for n in each["parents"])))
    parents = {parent for each in tasks for parent in each["parents"]}
    return [each for position, each in enumerate(made) if position not in parents]


def _transposed(system):
    import dask.array

    x = dask.array.random.default_rng(1).random((4000, 4000), chunks=1000)
    return abs(system.compute((x + x.T).mean()) - 1.0) < 0.001


def _is_right(system, form, graph, *arguments):
    if graph == "transposed":
        return _transposed(system)
    found = getattr(system, form)(graph, *arguments)
    if graph == "result":
        return found[0].sum() == arguments[0]
    if graph == "trace":
        tasks = json.loads(Path(arguments[0]).read_text())
        return found == sorted({*range(len(tasks))} - {parent for each in tasks for parent in each["parents"]})
    return found == _EXPECTED[graph]


def graph_of(name):
    """Sleeps alone need no NumPy, whose import by many nodes of one machine would take longer than they."""
    if name == "trace":
        return trace
    if name in distance.EXPECTED:
        return getattr(distance, name)
    import arrays

    return getattr(arrays, name)


def serve(system):
    """Do the work that each line of the input names, and print its seconds. A system has the methods `calls` and
    `workflow`, which get the name of a graph and its arguments, and `compute` for a collection of Dask."""
    print(json.dumps(system.version), flush=True)
    for line in sys.stdin:
        began_at = time.perf_counter()
        if not _is_right(system, *json.loads(line)):
            raise SystemExit(f"wrong result of {line}")
        print(time.perf_counter() - began_at, flush=True)
