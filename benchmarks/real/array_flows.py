"""The work of `arrays.py` as workflows."""

import arrays

from meshflow import task, workflow

load, correct, total, large = map(task, (arrays.load, arrays.correct, arrays.total, arrays.large))


@task
def predict(number):
    return arrays.predict(arrays.loaded_model(), number)


@task
def collect(totals):
    return totals


@workflow
def model(number: int):
    return predict(number)


@workflow
def frames():
    return total.map(correct.map(load.map(arrays.FRAMES)))


@workflow
def frames_retries():
    first, second, third = map(task(retries=2), (arrays.load, arrays.correct, arrays.total))
    return third.map(second.map(first.map(arrays.FRAMES)))


@workflow
def frames_loop():
    return collect([total(correct(load(number))) for number in arrays.FRAMES])


@workflow
def to_task():
    return total(large())


@workflow
def to_program():
    return large()
