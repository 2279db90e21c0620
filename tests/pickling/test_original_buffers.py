"""A result that stays in its memory for the next task cannot be told from one that has gone through a file."""

import weakref

import pytest

from meshflow.pickling import buffers, pickler
from meshflow.pickling.buffer_reuse import OriginalBuffers

np = pytest.importorskip("numpy")


def image():
    return np.arange(250_000.0).reshape(500, 500)


def passed_on(make):
    value = make()
    originals = OriginalBuffers.find(*pickler.dump_parts(value, buffers.LARGE_BYTES), value)
    if originals is None:
        return buffers.load(buffers.dump(value))
    del value
    return buffers.load(buffers.OutOfBandPickle(originals.pickled, *originals.take()))


def read_only(array):
    array.flags.writeable = False
    return array


@pytest.mark.parametrize(
    "make",
    [
        image,
        lambda: image().T,
        lambda: image()[::-1],
        lambda: image()[100:],
        lambda: np.asfortranarray(image()),
        lambda: image().reshape(50, 10, 500).transpose(1, 0, 2) + 1,
        lambda: read_only(image()),
        lambda: read_only(image().copy()),
        lambda: image().astype("datetime64[s]"),
        lambda: np.frombuffer(image().tobytes()),
        lambda: np.ma.masked_less(image(), 5),
    ],
)
def test_arrays_arrive_as_from_a_file(make) -> None:
    found, expected = passed_on(lambda: (make(), np.ones(300_000)))[0], buffers.load(buffers.dump(make()))
    assert (type(found), found.dtype, found.strides) == (type(expected), expected.dtype, expected.strides)
    assert found.flags == expected.flags
    assert np.array_equal(found, expected)


@pytest.mark.parametrize("kind", ["array", "table", "slice", "times"])
def test_memory_that_nothing_else_uses_is_not_copied(kind: str) -> None:
    wrap = pytest.importorskip("pandas").DataFrame if kind == "table" else np.asarray
    addresses = []

    def make():
        value = wrap(image()) + 1.0
        if kind == "slice":
            value = value[3:-5]
        elif kind == "times":
            value = value.astype("datetime64[s]")
        addresses.append(np.asarray(value).ctypes.data)
        return value

    assert [np.asarray(passed_on(make)).ctypes.data] == addresses


@pytest.mark.parametrize("hold", [lambda each: each, lambda each: each[3:], memoryview, weakref.ref])
def test_memory_that_the_producer_can_still_reach_is_copied(hold) -> None:
    kept = []

    def make():
        array = np.ones(250_000)
        kept.extend([array.ctypes.data, hold(array)])
        return array

    assert passed_on(make).ctypes.data != kept[0]


def test_views_of_one_array_become_independent() -> None:
    first, second, third = passed_on(lambda: ((array := image()), array.T, array[:100]))
    first += 1
    second += 2
    assert (first[0, 0], second[0, 0], third[0, 0]) == (1, 2, 0)


class Wiping:
    def __init__(self) -> None:
        self.array = np.ones(250_000)

    def __del__(self) -> None:
        self.array[:] = 0


def test_finalizer_of_the_result_does_not_change_what_is_passed_on() -> None:
    found = passed_on(Wiping)
    assert found.array.all()
