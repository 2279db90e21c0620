"""Tasks and calls that get the same random generator draw different numbers, as they do in plain Python."""

import random
from collections.abc import Callable, Iterator
from typing import Any

import numpy as np
import pytest

from meshflow import task
from meshflow.models.action import Action
from meshflow.models.task_data import MultiTaskData
from meshflow.models.wiring import record_wiring
from meshflow.packing import datasets
from meshflow.packing.bundles import load_task, pack_tasks
from meshflow.pickling import buffers, pickler, random_streams
from meshflow.session.calls.calls import CallOptions, PreparedFunction

pytestmark = pytest.mark.parametrize(
    "make", [random.Random, np.random.default_rng, np.random.PCG64, np.random.SeedSequence]
)
Make = Callable[[int], Any]
NOTHING: Any = None


@pytest.fixture(autouse=True)
def watched() -> Iterator[None]:
    random_streams.watch()
    yield
    random_streams.clear_modules()
    random_streams.begin("")


def draw(source: Any, _: object = None) -> float:
    if isinstance(source, np.random.SeedSequence):
        source = source.spawn(1)[0]
    return float((source if isinstance(source, random.Random) else np.random.default_rng(source)).random())


def test_calls_sharing_generator_argument_draw_different_numbers(make: Make) -> None:
    def drawn(count: int) -> list[float]:
        prepared, shared = PreparedFunction(CallOptions(), draw), make(1)
        calls = [prepared.call(([{"rng": shared}],)) for _ in range(count)]
        assert draw(shared) == draw(make(1))
        return [draw(buffers.load(call.data)[0][0][0]["rng"]) for call in calls]

    assert len({*drawn(3)}) == 3
    assert drawn(3) == drawn(3)
    assert drawn(1) == [draw(make(1))]


def test_calls_sharing_generator_have_different_cache_keys(make: Make) -> None:
    prepared, shared = PreparedFunction(CallOptions(cache=True), draw), make(1)
    calls: list[Any] = [prepared.call((each,)) for each in (shared, shared, make(1))]
    assert calls[0].key == calls[2].key != calls[1].key


def test_generator_use_count_is_kept_while_generator_lives(make: Make) -> None:
    uses, kept = random_streams.UseCounter(limit=2), make(1)
    counts = [uses.count_uses([kept, make(2)])[id(kept)] for _ in range(20)]
    assert counts == [*range(20)]
    assert len(uses._counts) < 6


def test_script_level_generator_gives_each_task_its_own_stream(make: Make) -> None:
    source = make(1)
    code = b"".join(pickler.dump_function(lambda: draw(source), 2**30)[0])

    def drawn(name: str) -> Any:
        random_streams.begin(name)
        return pickler.loads(code)()

    assert drawn("a") == drawn("a") != drawn("b")


def test_generators_in_closures_and_defaults_give_each_task_its_own_stream(make: Make) -> None:
    def drawn(name: str) -> tuple[float, ...]:
        enclosed, first, second = make(1), make(2), make(3)

        def function(default: object = first, *, keyword: object = second) -> tuple[float, ...]:
            return draw(enclosed), draw(default), draw(keyword)

        random_streams.begin(name)
        random_streams.register_generators("model", [function])
        return function()

    assert drawn("a") == drawn("a")
    assert len({*drawn("a"), *drawn("b")}) == 6


def loaded(build: Callable[[Any], object], returned: object) -> Callable[[str], tuple[Any, MultiTaskData]]:
    """The tasks that `build` makes from a task with this result, with their data."""
    with record_wiring("main") as wiring:
        build(task(name="source")(draw)(0))
    wiring.dag("dag")
    digests, bundles = pack_tasks([*wiring._tasks.values()])

    def load(name: str) -> tuple[Any, MultiTaskData]:
        random_streams.begin(name)
        data, name = MultiTaskData(), name.partition("[")[0]
        result = datasets.load_data(datasets.dump_data(Action.of(returned).data))
        data.add_dataset("source", result.default_dataset)
        return load_task(bundles[digests[[*wiring._tasks].index(name)]], name), data

    return load


def result_of(made: Any, data: MultiTaskData) -> Any:
    return next(iter(made.run(data, NOTHING, NOTHING, NOTHING).data.default_dataset.data.values()))[0]


def test_generator_result_gives_each_child_task_its_own_stream(make: Make) -> None:
    load = loaded(lambda source: [task(draw)(source) for _ in range(2)], make(1))
    assert result_of(*load("draw")) == result_of(*load("draw")) != result_of(*load("draw_2"))
    alone = loaded(task(draw), make(1))
    assert result_of(*alone("draw")) == draw(make(1))
    (shared, data), (single, _) = load("draw"), alone("draw")
    assert shared.fingerprint_parts().keys() == single.fingerprint_parts().keys()
    assert shared.cache_inputs(data, NOTHING) != single.cache_inputs(data, NOTHING)


def test_generator_result_gives_each_map_instance_its_own_stream(make: Make) -> None:
    load = loaded(lambda source: task(name="draw")(lambda _, rng: draw(rng)).map([0, 1], rng=source), make(1))

    def drawn(name: str) -> Any:
        made, data = load(name)
        made.bind_instance(name, pickler.dumps((0,)))
        return result_of(made, data)

    assert drawn("draw[0]") == drawn("draw[0]") != drawn("draw[1]")


def test_generator_repeated_in_mapped_list_gives_different_streams(make: Make) -> None:
    made, data = loaded(task(draw).map, [make(1)] * 3 + [make(2)])("draw")
    drawn = [draw(*pickler.loads(row)) for row in made.split(data)]
    assert (len({*drawn}), drawn[0], drawn[3]) == (4, draw(make(1)), draw(make(2)))
