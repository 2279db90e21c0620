"""The graphs with arrays; see `work.py`."""

import time

import numpy as np

SIZE = 1_000_000
"""The elements of an array, of 8 bytes each."""
LARGE_SIZE = 8 * SIZE
_TASK_S = 0.05


def make(number, size=SIZE):
    time.sleep(_TASK_S)
    return np.full(size, float(number))


def shift(array):
    time.sleep(_TASK_S)
    return array + 1.0


def add(first, second):
    time.sleep(_TASK_S)
    return first + second


def mean(array):
    time.sleep(_TASK_S)
    return float(array.mean())


def mean_of_both(first, second):
    time.sleep(_TASK_S)
    return float(first.mean() + second.mean())


def pick(array, number):
    time.sleep(_TASK_S)
    return float(array[number]) + number


def ones(size):
    return np.ones(size)


def chains(call):
    return [call(mean, call(shift, call(make, number))) for number in range(32)]


def tree(call):
    level = [call(make, number) for number in range(64)]
    while len(level) > 1:
        level = [call(add, first, second) for first, second in zip(level[::2], level[1::2], strict=True)]
    return [call(mean, level[0])]


def pairs(call):
    return [call(mean_of_both, call(make, number), call(make, 1)) for number in range(32)]


def one_for_all(call):
    large = call(make, 1, LARGE_SIZE)
    return [call(pick, large, number) for number in range(64)]


def warm_up(call):
    return [call(mean, call(make, number, 1)) for number in range(64)]


def result(call, size):
    return [call(ones, size)]
