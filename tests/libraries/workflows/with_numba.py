import checking
import numba
import numpy as np
from numba.typed import List

from meshflow import task, workflow

GAIN = 2.0


@numba.njit(cache=True)
def square(x):
    return x * x


@numba.njit(parallel=True)
def energy(values):
    total = 0.0
    for index in numba.prange(len(values)):
        total += GAIN * square(values[index])
    return total


@numba.vectorize(["float64(float64)"])
def clipped(x):
    return min(x, 3.0)


@task
def values():
    return clipped(np.full(100_000, 5.0))


@task
def scaled(factor, array):
    return energy(factor * array)


@task
def check(found):
    assert list(List(found)) == [1_800_000, 7_200_000]
    print("checked")
    return "run is right"


@workflow
def flow():
    return check(scaled.map([1, 2], array=values()))


def calls(client):
    assert energy(np.ones(2)) == 4
    assert client.gather(client.map(energy, [np.ones(3), np.ones(4)])) == [6, 8]
    assert client.submit(clipped, np.array([1.0, 9.0])).result().tolist() == [1, 3]


if __name__ == "__main__":
    checking.main(flow, calls)
