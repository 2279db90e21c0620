"""The steps of `arrays.py` for systems that log each result and advise to pass large ones by reference: an array goes
into a temporary file, which its reader maps and removes.
"""

import os
import tempfile

import arrays
import numpy as np


def written(array):
    with tempfile.NamedTemporaryFile(suffix=".npy", delete=False) as file:
        np.save(file, array)
    return file.name


def taken(path):
    array = np.load(path, mmap_mode="r")
    os.remove(path)
    return array


def load(number):
    return written(arrays.load(number))


def correct(path):
    return written(arrays.correct(taken(path)))


def total(path):
    return arrays.total(taken(path))


def large():
    return written(arrays.large())
