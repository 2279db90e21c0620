"""What is too much for one message goes through the store, and not more than that."""

from meshflow.core.owner.large_inputs import LargeInputs
from meshflow.core.owner.ownership import RunLog
from meshflow.protocol.asks import PendingAsks
from meshflow.protocol.effects import Ask, Send
from meshflow.protocol.jobs import Input
from meshflow.protocol.messages import Work
from meshflow.protocol.records import TaskStarted, Value
from meshflow.protocol.requests import PutBlob, Request
from tests.core.builders import ANN, ME, RUN, attempt, dag, ended
from tests.core.driven import DrivenDag, write

KEY = f"value/{RUN}/inputs/1"


def given(name: str, size_bytes: int) -> Input:
    return Input(name, None, Value(name.encode() * size_bytes))


def kept(name: str, number: int, size_bytes: int) -> Input:
    return Input(name, None, Value(b"", f"{KEY}.{number}", size_bytes))


def gathering() -> DrivenDag:
    """`c` and `d` get the results of `a` and `b`, which are 600 bytes each."""
    driven = DrivenDag(dag("a b c d", "a>c b>c a>d b>d"), max_inputs_bytes=1000)
    driven.fold.apply(ended(0, value=Value(b"a" * 600)))
    driven.fold.apply(ended(1, value=Value(b"b" * 600)))
    driven.begin()
    return driven


class Fitting:
    """Inputs of up to 1000 bytes."""

    def __init__(self) -> None:
        self.log = RunLog(RUN, ME, 1, 1, PendingAsks())
        self.large = LargeInputs(self.log, 1000)

    def fit(self, *inputs: Input) -> tuple[tuple[Input, ...], list[Request]]:
        fitting = self.large.fit(inputs)
        return fitting, write(lambda: self.log.flush(0.0), self.log).requests


def test_inputs_that_fit_in_message_are_sent_inline() -> None:
    inputs = (given("a", 400), given("b", 400))
    assert Fitting().fit(*inputs) == (inputs, [])


def test_largest_inputs_go_through_store_until_the_rest_fits() -> None:
    assert Fitting().fit(given("a", 100), given("b", 900), given("c", 500), given("d", 200)) == (
        (given("a", 100), kept("b", 0, 900), kept("c", 1, 500), given("d", 200)),
        [PutBlob(RUN, f"{KEY}.0", b"b" * 900), PutBlob(RUN, f"{KEY}.1", b"c" * 500)],
    )


def test_already_stored_input_is_not_stored_again() -> None:
    stored = Input("x", None, Value(b"", "value/of/x", 10**9))
    assert Fitting().fit(stored, given("a", 2000))[0] == (stored, kept("a", 0, 2000))


def test_input_shared_by_jobs_is_stored_once() -> None:
    fitting = Fitting()
    first, _ = fitting.fit(given("a", 2000))
    assert fitting.fit(given("a", 2000), given("b", 1)) == ((*first, given("b", 1)), [])


def test_many_small_inputs_are_all_kept() -> None:
    inputs = [given(str(number % 10), 1) for number in range(100)]
    assert len(Fitting().fit(*inputs)[0]) == 100


def test_job_with_large_inputs_is_sent_after_they_are_stored() -> None:
    driven = gathering()
    assert driven.job(2) is None
    written = driven.write()
    assert PutBlob(RUN, f"{KEY}.0", b"a" * 600) in written.requests
    assert TaskStarted(2, 1, 1, ANN) in written.entries
    (effect,) = written.released
    assert isinstance(effect, Send)
    assert isinstance(effect.message, Work)
    (job,) = effect.message.jobs
    assert (job.attempt, job.inputs) == (attempt(2), (kept("a", 0, 600), Input("b", None, Value(b"b" * 600))))
    assert effect.message.codes == {"code of c": b"code of c"}


def test_second_job_waits_for_input_stored_for_first() -> None:
    driven = gathering()
    assert [driven.job(task) for task in (2, 3)] == [None, None]
    written = driven.write()
    assert sum(isinstance(request, PutBlob) for request in written.requests) == 1
    assert [type(effect) for effect in written.released] == [Send, Send]


def test_large_inputs_are_stored_in_several_batches() -> None:
    """A store that is reached through the mesh gets them in messages, too."""
    count, size_bytes = 200, 60_000
    names = [f"p{number}" for number in range(count)]
    spec = dag(" ".join([*names, "z"]), " ".join(f"{name}>z" for name in names))
    driven = DrivenDag(spec, max_inputs_bytes=1000)
    for number in range(count):
        driven.fold.apply(ended(number, value=Value(bytes(size_bytes))))
    driven.begin()
    assert driven.job(count) is None
    asks = 0
    while (effects := driven.owner.flush(0.0, 1.0)) and isinstance(effects[-1], Ask):
        asks += 1
        driven.log.answered([True] * len(effects[-1].requests))
    assert asks >= 3
