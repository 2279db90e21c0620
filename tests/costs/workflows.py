"""The user's code whose packing and tasks are counted. It is copied into an empty folder, and imported from there."""

import os

from meshflow import task, workflow
from meshflow.tasks import ShellTask
from meshflow.volumes import Volume

ROWS = list(range(12))


@task
def add(number: int) -> int:
    return number + 1


@task
def import_often(_number: int) -> None:
    """As many libraries do in their functions."""
    for _ in range(100):
        import msgpack  # noqa: F401


@workflow
def two_tasks() -> None:
    add(add(1))


@workflow
def rows() -> None:
    add.map(ROWS)


@workflow
def importing_rows() -> None:
    import_often.map(ROWS)


@workflow(volume=Volume("data", os.path.abspath("../data")), cache=True)
def shell_steps() -> None:
    sort = ShellTask("sort", "sort $number.txt -o out/$number.txt", inputs=["$number.txt"], outputs=["out/$number.txt"])
    sort.map([{"number": number} for number in ROWS])
