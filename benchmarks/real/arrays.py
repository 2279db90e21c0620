"""The steps of the work with large data, and of the model."""

import functools
import time

import numpy as np

FRAMES = range(200)
FRAME_SIZE = 1_000_000
LARGE_SIZE = 375_000_000
"""The numbers of elements, of 8 bytes each."""
_LOAD_S = 3.0


def load(number):
    return np.full(FRAME_SIZE, float(number))


def correct(frame):
    return frame + 1.0


def total(array):
    return float(array.sum())


def large():
    return np.ones(LARGE_SIZE)


def load_model():
    time.sleep(_LOAD_S)
    return np.full((1000, 1000), 2.0)


@functools.cache
def loaded_model():
    return load_model()


def predict(model, number):
    return float((model @ np.full(len(model), number)).mean())
