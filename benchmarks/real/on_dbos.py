"""DBOS on SQLite: workflows and their steps run in this process. Large arrays are passed as files, and the frames are
shared between two workflows.
"""

import tempfile
from contextlib import contextmanager
from importlib import import_module
from importlib.metadata import version

from dbos import DBOS
from harness import SLOTS, report


@DBOS.step()
def step(module, name, *arguments):
    return getattr(import_module(module), name)(*arguments)


@DBOS.step()
def same(value):
    return value


@DBOS.step()
def predict(number):
    import arrays

    return arrays.predict(arrays.loaded_model(), number)


@DBOS.workflow()
def real(seed):
    import science

    rows = step("science", "table", seed)
    return step("science", "summary", [step("science", "fit", part, rows) for part in science.PARTS])


@DBOS.workflow()
def pair(number):
    return same(same(number))


@DBOS.workflow()
def model(number):
    return predict(number)


@DBOS.workflow()
def frames(numbers):
    return [step("by_file", "total", step("by_file", "correct", step("by_file", "load", each))) for each in numbers]


@DBOS.workflow()
def to_task():
    return step("by_file", "total", step("by_file", "large"))


@DBOS.workflow()
def to_program():
    return step("by_file", "large")


@DBOS.workflow()
def child(value):
    return value


@DBOS.workflow()
def count(rounds, with_children):
    value = 0
    while value < rounds:
        value = (child if with_children else same)(value) + 1
    return value


class System:
    version = version("dbos")
    real, pair, model, to_task = map(staticmethod, (real, pair, model, to_task))

    def loops(self):
        return {"a child workflow": lambda rounds: count(rounds, True), "a step": lambda rounds: count(rounds, False)}

    def burst(self, numbers):
        return [run.get_result() for run in [DBOS.start_workflow(pair, number) for number in numbers]]

    def frames(self):
        from arrays import FRAMES

        size = len(FRAMES) // SLOTS
        runs = [DBOS.start_workflow(frames, FRAMES[first : first + size]) for first in FRAMES[::size]]
        return [total for run in runs for total in run.get_result()]

    def to_program(self):
        return import_module("by_file").taken(to_program())


@contextmanager
def started():
    with tempfile.TemporaryDirectory() as folder:
        url = f"sqlite:///{folder}/dbos.sqlite"
        DBOS(config={"name": "real-work", "system_database_url": url, "run_admin_server": False, "log_level": "ERROR"})
        DBOS.launch()
        try:
            yield System()
        finally:
            DBOS.destroy()


if __name__ == "__main__":
    report(started())
