"""As `workflows.py`, whose packing must not depend on whether pandas is installed."""

import pandas as pd

from meshflow import task, workflow


@task
def summarize(number: int) -> float:
    values = pd.Series(range(20), dtype=float)
    return float(values.groupby(values % 5).apply(lambda group: (group * number + 1).mean()).sum())


@workflow
def rows() -> None:
    summarize.map(list(range(12)))
