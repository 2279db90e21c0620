"""The streams of random numbers of tasks; `tests/system/test_script_settings.py` has real ones."""

import os
import pickle
import random
from collections.abc import Callable, Iterator
from typing import Any

import numpy as np
import pytest

from meshflow.pickling import random_streams

MAKERS = [random.Random, np.random.default_rng, np.random.RandomState]


@pytest.fixture(autouse=True)
def watched() -> Iterator[None]:
    random_streams.watch()
    yield
    random_streams.begin("")


def in_task(name: str, generator: object) -> Any:
    make, arguments = random_streams.reduce_stream(generator)
    random_streams.begin(name)
    return make(*arguments)


@pytest.mark.parametrize("make", MAKERS)
def test_random_looking_seed_counts_as_seeded(make: Callable[..., Any]) -> None:
    assert random_streams.is_unseeded(make())
    assert not random_streams.is_unseeded(
        make(7 if make is np.random.RandomState else 0x87351080E25CB0FAD77A44A3BE03B491)
    )


@pytest.mark.parametrize("make", MAKERS)
def test_import_time_draws_are_same_in_every_task_and_leave_task_stream_unchanged(make: Callable[..., Any]) -> None:
    def draws(name: str, *, is_importing: bool = True) -> tuple[float, float]:
        random_streams.begin(name)
        random_streams.register_generators("model", [generator := make(1)])
        generator.random()
        with random_streams.importing("table"):
            of_import = generator.random() if is_importing else 0.0
        random_streams.clear_modules()
        return of_import, generator.random()

    assert draws("a")[0] == draws("b")[0]
    assert draws("a")[1] == draws("a", is_importing=False)[1] != draws("b")[1]


def test_forks_of_a_task_do_not_get_the_same_numbers_from_a_module() -> None:
    random_streams.begin("fit", attempt="run/fit#1")
    source, sink = os.pipe()
    for _ in range(2):
        if not (child := os.fork()):
            random_streams.register_generators("model", [generator := random.Random()])
            os.write(sink, generator.randbytes(8))
            os._exit(0)
        os.waitpid(child, 0)
    assert os.read(source, 8) != os.read(source, 8)
    os.close(source)
    os.close(sink)


@pytest.mark.parametrize("make", MAKERS)
def test_unseeded_generators_pickle_identically(make: Callable[..., Any]) -> None:
    assert pickle.dumps(random_streams.reduce_stream(make())) == pickle.dumps(random_streams.reduce_stream(make()))
    assert random_streams.is_unseeded(in_task("a", make()))


@pytest.mark.parametrize("make", MAKERS)
def test_only_seeded_generators_count_as_drawn(make: Callable[..., Any]) -> None:
    in_task("a", make()).random()
    assert random_streams.used_identity() == ""
    generator = in_task("a", make(1))
    assert (random_streams.used_identity(), random_streams.identity()) == ("", "a")
    generator.random()
    assert random_streams.used_identity() == "a"
