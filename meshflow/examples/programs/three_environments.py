"""One run with NumPy 1, NumPy 2 and R, on nodes that have none of them.

    meshflow run three_environments.py

This needs uv and micromamba, and Python 3.11 or 3.12, with which NumPy 1 ends. The first run writes a lock beside each
of the three files, and each host makes the environments once.
"""

from meshflow import ShellTask, task, workflow


def add_counts() -> tuple[str, int]:
    """NumPy 1 and 2 give this sum different types, and so different values."""
    import numpy

    return numpy.__version__, int((numpy.array([200], numpy.uint8) + numpy.int64(100))[0])


old = task(add_counts, name="old", environment="numpy1.txt")
new = task(add_counts, name="new", environment="numpy2.txt")
spread = ShellTask("spread", [["Rscript", "-e", "cat(sd(c($a, $b)))"]], arg="sd", environment="r.yaml")


@workflow
def three_environments():
    first, second = old(), new()
    return first, second, spread(a=first[1], b=second[1])["sd"]
