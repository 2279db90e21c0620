"""The analysis of `science.py` as a workflow: `meshflow run real_flow.py`."""

import science

from meshflow import task, workflow


@task
def table(seed):
    return science.table(seed)


@task
def fit(part, rows):
    return science.fit(part, rows)


@task
def summary(fits):
    slope = science.summary(fits)
    print(f"slope {slope:.2f}")
    return slope


@workflow
def real(seed: int = 0):
    rows = table(seed)
    return summary([fit(part, rows) for part in science.PARTS])
