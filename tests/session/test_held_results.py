"""The decisions of `HeldResults`, with a loop that only takes note: what is fetched, made again, dropped or failed."""

import pickle
from collections.abc import Callable, Sequence
from typing import Any, cast

import pytest

from meshflow.core.caller.call_batches import Call, Function
from meshflow.core.caller.outcomes import HeldValue
from meshflow.ids import NodeId, RunId, calls_of
from meshflow.pickling.buffers import BorrowedValue
from meshflow.protocol.blob_messages import BlobsDone
from meshflow.protocol.effects import Send
from meshflow.protocol.member import Member
from meshflow.protocol.records import Value
from meshflow.session.connection import held_results
from meshflow.session.connection.call_results import CallFailed, settle
from meshflow.session.connection.held_results import HeldResults, Loop
from meshflow.session.connection.references import HeldResult
from meshflow.system.memory_file import MemoryFile, write_memory_file

ME = NodeId("cc" * 8)
A = NodeId("aa" * 8)
B = NodeId("bb" * 8)
RUN = calls_of(ME)
GUEST = Member(A, "tcp://192.0.2.1:1", lifetime_s=600)
PERMANENT = Member(A, "tcp://192.0.2.1:1")

MAX_LOSSES = 10
MEGABYTE = 1024 * 1024


class PlainMark:
    """Receives a result, and cannot leave it on a node."""

    def __init__(self) -> None:
        self.ends: list[object] = []

    def set_result(self, result: object) -> None:
        self.ends.append(result)

    def set_exception(self, error: BaseException) -> None:
        self.ends.append(error)


class Future(PlainMark):
    """Has the right to its result until the value is here, as a `CallFuture` does."""

    held: Any = None
    fetched: tuple[bool, object] | None = None

    def _set_held(self, held: HeldResult) -> None:
        self.held = held

    def _set_fetched(self, is_result: bool, value: object) -> None:
        self.fetched = is_result, value
        self.held = None


class World:
    """The loop, its transfers and their shelf."""

    def __init__(self) -> None:
        self.results = HeldResults(ME, cast(Loop, self))
        self.shelf = self
        self.stored: dict[str, MemoryFile] = {}
        self.sent: list[tuple[Call, bytes]] = []
        self.fetches: list[tuple[Value, Callable[[MemoryFile | None], None]]] = []
        self.actions: list[Callable[[], object]] = []
        self.pauses: list[Callable[[], object]] = []
        """What happens during each pause of a waiting thread."""
        self.wake_count = 0

    # --- for HeldResults ---

    def transfers(self) -> "World":
        return self

    def send_now(self, calls: Sequence[Call], code: bytes) -> None:
        self.sent += [(call, code) for call in calls]

    def soon(self, action: Callable[[], object]) -> None:
        self.actions.append(action)

    def wake(self) -> None:
        self.wake_count += 1

    def pause(self, result: HeldResult) -> None:
        self.turn()
        self.pauses.pop(0)()

    def fetch(self, value: Value, then: Callable[[MemoryFile | None], None]) -> None:
        self.fetches.append((value, then))

    def put(self, run: RunId, key: str, file: MemoryFile) -> None:
        assert run == RUN
        self.stored[key] = file

    def drop(self, run: RunId, keys: Sequence[str]) -> None:
        assert run == RUN
        for key in keys:
            del self.stored[key]

    # --- for tests ---

    def turn(self) -> list[Send]:
        """One turn of the loop. Returns its messages."""
        while self.actions:
            self.actions.pop(0)()
        messages = self.results.flush() if self.results.is_due else []
        self.results.deliver()
        return messages

    def end(
        self,
        call: Call,
        blob: str,
        node: NodeId = A,
        *,
        size_bytes: int = MEGABYTE,
        work_s: float = 1.0,
        holder: Member | None = PERMANENT,
        is_near: bool = False,
    ) -> None:
        """The call has left its result on a node."""
        held = HeldValue(Value(b"", blob, size_bytes, node), f"code of {call.function.name}".encode(), work_s)
        self.results.adopt(call, held, holder, is_near=is_near)

    def make(self, name: str, *inputs: Future, node: NodeId = A, data: Any = b"arguments", **options: Any) -> Future:
        """The future of a call that has ended. Its blob has the name of its function."""
        future = Future()
        self.end(call_of(name, future, *inputs, data=data), name, node, **options)
        return future

    def add(self, name: str, *inputs: Future) -> tuple[Call, Future]:
        future = Future()
        call = call_of(name, future, *inputs)
        self.results.add(call, b"code")
        return call, future

    def take_sent(self, name: str) -> Call:
        """The only call that is sent up to the end of the next turn."""
        self.turn()
        assert self.sent_names == [name]
        return self.sent.pop()[0]

    def finish_fetch(self, value: object) -> list[Send]:
        """End the oldest transfer. None: it fails."""
        _, then = self.fetches.pop(0)
        then(None if value is None else write_memory_file([pickle.dumps(value)]))
        return self.turn()

    def lose(self, *futures: Future) -> None:
        """A call that is cancelled meanwhile finds that these results are gone."""
        call = call_of("finder", Future(), *futures)
        call.is_cancelled = True
        self.results.returned([call], b"", {each.held.reference.value.blob for each in futures}, False)

    def ask(self, future: Future) -> None:
        self.results.ask(future.held)
        self.turn()

    @property
    def sent_names(self) -> list[str]:
        return [call.function.name for call, _ in self.sent]

    @property
    def fetched_blobs(self) -> list[str]:
        return [value.blob for value, _ in self.fetches]


def call_of(name: str, mark: object, *inputs: Future, data: Any = b"arguments", at_most_once: bool = False) -> Call:
    function = Function("digest", name, at_most_once=at_most_once)
    return Call(function, data, mark, inputs=tuple(each.held for each in inputs))


def done(node: NodeId, *blobs: str) -> Send:
    return Send(node, BlobsDone(RUN, blobs))


def failure_of(future: Future) -> str:
    """The text of the error with which its call or its transfer has ended."""
    error = future.ends[0] if future.fetched is None else future.fetched[1]
    assert isinstance(error, CallFailed), error
    return str(error)


def file_of(size_bytes: int) -> MemoryFile:
    """It takes no memory."""
    file = write_memory_file([b"x"])
    return file.part(0, size_bytes)


@pytest.fixture
def world() -> World:
    return World()


# --- whether a result stays on its node ---


def test_a_result_stays_on_its_node_and_its_future_ends_without_it(world: World) -> None:
    assert not world.results.is_holding
    future = world.make("a")
    assert (future.ends, future.held.reference.value.blob) == ([None], "a")
    assert (world.turn(), world.fetches) == ([], [])
    assert (world.results.is_holding, world.results.is_fetching, world.results.is_due) == (True, False, False)


@pytest.mark.parametrize("reason", ["near", "at most once", "much work on a guest", "plain mark"])
def test_a_result_that_may_not_stay_is_fetched_and_then_dropped(world: World, reason: str) -> None:
    mark = PlainMark() if reason == "plain mark" else Future()
    call = call_of("a", mark, at_most_once=reason == "at most once")
    holder = GUEST if reason == "much work on a guest" else PERMANENT
    world.end(call, "a", work_s=61.0, holder=holder, is_near=reason == "near")
    assert (mark.ends, getattr(mark, "held", None), world.results.is_fetching) == ([], None, True)
    messages = world.finish_fetch("value")
    assert (mark.ends, world.results.is_fetching) == (["value"], False)
    assert messages + world.turn() == [done(A, "a")]


@pytest.mark.parametrize(("holder", "work_s"), [(GUEST, 60.0), (PERMANENT, 61.0), (None, 61.0)])
def test_other_work_stays(world: World, holder: Member | None, work_s: float) -> None:
    assert world.make("a", holder=holder, work_s=work_s).ends == [None]


@pytest.mark.parametrize("asker", ["program", "dependent"])
def test_a_result_that_is_wanted_already_is_fetched_before_its_future_ends(world: World, asker: str) -> None:
    class AskingFuture(Future):
        def _set_held(self, held: HeldResult) -> None:
            super()._set_held(held)
            if asker == "dependent":
                world.ask(self)

    future = AskingFuture()
    call = call_of("a", future)
    call.is_wanted = asker == "program"
    world.end(call, "a")
    assert (future.ends, world.fetched_blobs) == ([], ["a"])
    assert future.held is not None, "other calls can take it meanwhile"
    world.finish_fetch("value")
    assert future.ends == ["value"]


@pytest.mark.parametrize("reason", ["cancelled", "ended"])
def test_nothing_is_sent_or_kept_for_a_call_that_nobody_waits_for(world: World, reason: str) -> None:
    future = Future()
    call = call_of("a", None if reason == "ended" else future)
    call.is_cancelled = reason == "cancelled"
    world.results.add(call, b"code")
    world.end(call, "a")
    assert (world.turn(), world.sent, world.results.is_holding) == ([done(A, "a")], [], False)
    assert future.ends == []


# --- the memory for making results again ---


@pytest.mark.parametrize(
    ("argument_mb", "result_mb", "stays"), [(63, 1, True), (64, 1, False), (100, 26, True), (100, 25, False)]
)
def test_a_result_is_fetched_if_its_arguments_are_large_and_much_larger_than_it(
    world: World, argument_mb: int, result_mb: int, stays: bool
) -> None:
    future = world.make("a", data=file_of(argument_mb * MEGABYTE), size_bytes=result_mb * MEGABYTE)
    assert (future.held is not None, world.fetched_blobs) == (stays, [] if stays else ["a"])


def test_the_arguments_of_the_heaviest_chain_count(world: World) -> None:
    first = world.make("a", data=file_of(40 * MEGABYTE))
    beside = world.make("b", data=file_of(40 * MEGABYTE))
    joined = world.make("c", first, beside)
    assert world.fetches == []
    world.make("d", joined, data=file_of(40 * MEGABYTE))
    assert world.fetched_blobs == ["d"]


def test_each_form_of_arguments_counts_and_a_shared_file_counts_once(world: World) -> None:
    file = file_of(5000)
    borrowed = BorrowedValue.in_file(file, b"pickle", [(0, 5000, False)])
    futures = [world.make("a", data=data) for data in (b"", b"123", borrowed, borrowed, file, file_of(70))]
    assert [each.held.reference.recipe_bytes - 1024 for each in futures] == [0, 3, 5006, 6, 0, 70]


def test_own_small_arguments_give_up_their_file_when_descriptors_are_scarce(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    def kept(data: MemoryFile | bytes) -> object:
        return world.make("a", data=data, size_bytes=100 * MEGABYTE).held.reference.call.data

    shared = write_memory_file([b"shared"])
    large = file_of(64 * MEGABYTE)
    monkeypatch.setattr(held_results, "_MAX_FILES", 10**9)
    assert kept(shared) is shared
    monkeypatch.setattr(held_results, "_MAX_FILES", 0)
    assert [kept(write_memory_file([b"own"])), kept(shared), kept(large)] == [b"own", shared, large]
    assert kept(b"no file") == b"no file"


# --- dropping ---


def test_released_results_are_dropped_with_one_message_for_each_node_that_may_have_them(world: World) -> None:
    first = world.make("a")
    second = world.make("b")
    first.held.reference.sent_to(B)
    del first, second
    assert world.wake_count == 2
    assert sorted(world.turn(), key=repr) == [done(A, "a", "b"), done(B, "a")]
    assert (world.results.is_holding, world.turn()) == (False, [])


def test_a_call_holds_its_inputs_until_it_has_ended_even_if_its_result_is_still_on_the_way(world: World) -> None:
    call, _ = world.add("b", world.make("a"))
    assert world.turn() == []
    world.end(call, "b", is_near=True)
    assert world.turn() == [done(A, "a")]


def test_a_remake_does_not_drop_an_input_that_the_program_still_holds(world: World) -> None:
    first = world.make("a")
    second = world.make("b", first)
    world.lose(second)
    world.ask(second)
    world.end(world.take_sent("b"), "b2")
    assert (world.turn(), first.held.reference.is_lost) == ([], False)


def test_a_result_that_is_needed_again_before_the_next_turn_is_not_dropped(world: World) -> None:
    first = world.make("a")
    second = world.make("b", first)
    world.lose(second)
    world.turn()
    del first
    world.add("c", second)
    assert world.turn() == []
    assert world.sent_names == ["b"]


# --- fetching ---


def test_a_result_is_fetched_once_and_only_deliver_calls_the_program(world: World) -> None:
    future = world.make("a")
    held = future.held
    called: list[int] = []
    world.results.ask(held, lambda: called.append(1))
    assert world.fetches == [], "another thread must not use the transfers"
    world.turn()
    world.results.ask(held)
    assert world.actions == []
    world.results.ask(held, lambda: called.append(2))
    world.turn()
    [(_, then)] = world.fetches
    then(write_memory_file([pickle.dumps("value")]))
    assert held.outcome is None
    world.results.flush()
    assert (future.fetched, held.arrived.is_set(), called) == ((True, "value"), True, [])
    world.results.ask(held, lambda: called.append(3))
    world.turn()
    assert (called, len(world.fetches)) == ([1, 2, 3], 1)


def test_a_result_that_cannot_be_unpickled_is_an_error_and_is_not_made_again(world: World) -> None:
    future = world.make("a")
    world.ask(future)
    _, then = world.fetches.pop()
    then(write_memory_file([b"no pickle"]))
    world.turn()
    assert future.fetched is not None
    assert (future.fetched[0], world.sent) == (False, [])


def test_at_the_end_only_results_are_fetched_that_no_call_has_taken_and_whose_future_exists(world: World) -> None:
    taken = world.make("taken")
    untaken = world.make("untaken")
    without_future = world.make("without future").held
    world.make("released")
    world.add("b", taken)
    world.results.fetch_untaken()
    assert world.fetched_blobs == ["untaken"]
    assert (untaken.held.is_asked, without_future.is_asked) == (True, False)


def test_a_time_limit_applies_to_the_transfer_unless_it_is_zero(world: World) -> None:
    future = world.make("a")
    world.pauses = [lambda: None, lambda: None, lambda: world.finish_fetch("value")]
    with pytest.raises(TimeoutError, match="has not arrived"):
        world.results.wait(future.held, timeout_s=1e-9)
    world.results.wait(future.held, timeout_s=0.0)
    assert future.fetched == (True, "value")


def test_a_wait_for_a_lost_result_ends_at_its_time_limit(world: World) -> None:
    future = world.make("a")
    world.pauses = [lambda: world.finish_fetch(None)]
    with pytest.raises(TimeoutError, match="is being made again"):
        world.results.wait(future.held, timeout_s=-1.0)


@pytest.mark.parametrize("timeout_s", [None, 1e9])
def test_a_wait_within_its_limit_outlasts_a_loss(world: World, timeout_s: float | None) -> None:
    future = world.make("a")
    world.pauses = [
        lambda: world.finish_fetch(None),
        lambda: world.end(world.take_sent("a"), "a2"),
        lambda: world.finish_fetch("value"),
    ]
    world.results.wait(future.held, timeout_s)
    assert future.fetched == (True, "value")


# --- losses ---


def test_a_call_goes_to_the_node_with_most_of_its_inputs(world: World) -> None:
    call, _ = world.add("c", world.make("a"), world.make("b", node=B, size_bytes=2 * MEGABYTE))
    assert (world.sent, call.function.home) == ([(call, b"code")], B)


def test_a_result_that_cannot_be_fetched_is_made_again_with_its_code_and_arguments(world: World) -> None:
    future = world.make("a")
    world.ask(future)
    assert world.finish_fetch(None) == [done(A, "a")]
    [(call, code)] = world.sent
    assert (call.data, code, call.function.is_remake) == (b"arguments", b"code of a", True)
    assert not world.results.is_fetching
    world.end(call, "a2", B)
    world.turn()
    assert (world.fetched_blobs, world.results.is_fetching) == (["a2"], True)
    assert world.finish_fetch("value") + world.turn() == [done(B, "a2")]
    assert (future.fetched, future.ends) == ((True, "value"), [None])


def test_a_lost_result_is_made_again_only_when_it_is_needed_and_once_for_all_who_need_it(world: World) -> None:
    future = world.make("a")
    world.lose(future)
    assert (world.turn(), world.sent) == ([done(A, "a")], [])
    calls = [world.add(name, future)[0] for name in "bc"]
    world.ask(future)
    remake = world.take_sent("a")
    assert world.results.blocked == calls
    world.end(remake, "a2", B)
    world.turn()
    assert (world.sent_names, world.fetched_blobs, world.results.blocked) == (["b", "c"], ["a2"], [])
    assert calls[0].function.home == B


@pytest.mark.parametrize("order", [(0, 1), (1, 0)])
def test_lost_inputs_are_made_side_by_side_and_their_call_is_sent_once_after_all(
    world: World, order: tuple[int, int]
) -> None:
    inputs = [world.make(name) for name in "ab"]
    world.lose(*inputs)
    call, _ = world.add("c", *inputs)
    world.turn()
    assert world.sent_names == ["a", "b"]
    remakes = [each for each, _ in world.sent]
    world.sent.clear()
    for index in order:
        assert (world.sent, world.results.blocked) == ([], [call])
        world.end(remakes[index], f"new {index}")
        world.turn()
    assert world.sent_names == ["c"]


def test_a_chain_longer_than_the_stack_is_made_again_from_the_last_result_that_exists(world: World) -> None:
    kept = world.make("1", world.make("0"))
    last = kept
    for number in range(2, 2000):
        last = world.make(str(number), last)
    world.lose(last)
    world.turn()
    world.ask(last)
    for number in range(2, 2000):
        world.end(world.take_sent(str(number)), f"new {number}")
    assert world.turn() == [done(A, "new 1998")]
    assert world.fetched_blobs == ["new 1999"]


def test_the_error_of_a_remake_reaches_all_that_wait_for_it(world: World) -> None:
    second = world.make("b", world.make("a"))
    world.lose(second)
    world.turn()
    _, dependent = world.add("c", second)
    world.ask(second)
    error = ValueError("this time")
    settle(world.take_sent("a"), False, error)
    world.results.flush()
    assert (second.fetched, dependent.ends) == ((False, error), [])
    world.results.deliver()
    assert (dependent.ends, world.results.blocked, world.sent) == ([error], [], [])


def test_a_remake_whose_result_was_not_kept_fails(world: World) -> None:
    future = world.make("a")
    world.lose(future)
    world.ask(future)
    settle(world.take_sent("a"), True, "value")
    world.turn()
    assert "its node could not keep it" in failure_of(future)


def test_a_call_that_may_be_made_at_most_once_is_not_made_again(world: World) -> None:
    future = Future()
    world.end(call_of("a", future, at_most_once=True), "a")
    world.finish_fetch(None)
    assert "it may be made at most once" in failure_of(future)
    assert world.sent == []


def test_a_result_that_is_always_lost_fails_in_the_end(world: World) -> None:
    future = world.make("a")
    world.ask(future)
    for number in range(1, MAX_LOSSES):
        world.finish_fetch(None)
        world.end(world.take_sent("a"), f"a{number}")
        world.turn()
    world.finish_fetch(None)
    assert f"this has happened {MAX_LOSSES} times" in failure_of(future)


def test_many_calls_that_lack_one_result_are_one_loss_of_only_this_result(world: World) -> None:
    lost = world.make("a")
    kept = world.make("b")
    calls = [call_of("c", Future(), lost, kept) for _ in range(2 * MAX_LOSSES)]
    for call in calls:
        call.batch = 7
    world.results.returned(calls, b"code", {"a"}, False)
    world.take_sent("a")
    assert (lost.held.reference.loss_count, kept.held.reference.is_lost) == (1, False)
    assert {(call.batch, call.loss_count) for call in calls} == {(0, 0)}


def test_the_failure_of_an_old_transfer_does_not_lose_the_new_value(world: World) -> None:
    future = world.make("a")
    world.ask(future)
    world.lose(future)
    world.add("b", future)
    world.end(world.take_sent("a"), "a2")
    world.take_sent("b")
    assert world.finish_fetch(None) == []
    assert (world.fetched_blobs, world.sent) == (["a2"], [])


def test_a_call_fails_when_its_arguments_could_not_be_fetched_three_times(world: World) -> None:
    call, future = world.add("a")
    for _ in range(3):
        assert world.take_sent("a") is call
        world.results.returned([call], b"code", {"upload"}, True)
    world.results.flush()
    assert (future.ends, world.sent) == ([], [])
    world.results.deliver()
    assert "could not fetch its arguments" in failure_of(future)


def test_earlier_deaths_of_nodes_do_not_fail_a_call_that_lacks_an_input(world: World) -> None:
    call = call_of("b", Future(), world.make("a"))
    call.loss_count = 3
    world.results.returned([call], b"code", {"a"}, False)
    assert world.results.blocked == [call]


# --- nodes that leave ---


def rescued(world: World) -> Future:
    future = world.make("a")
    world.results.rescue({A})
    assert world.finish_fetch("value") == [done(A, "a")]
    return future


def test_only_the_existing_results_of_a_leaving_node_are_taken_over_and_only_once(world: World) -> None:
    futures = [world.make("a"), world.make("lost"), world.make("elsewhere", node=B)]
    world.lose(futures[1])
    world.results.rescue({A})
    world.results.rescue({A})
    assert world.fetched_blobs == ["a"]


def test_a_rescued_result_is_served_by_the_client_until_it_is_released(world: World) -> None:
    future = rescued(world)
    assert (list(world.stored), future.held.reference.value.holder, future.fetched) == (["a"], ME, None)
    del future
    assert ME not in [each.to for each in world.turn()]
    assert world.stored == {}


def test_a_failed_rescue_is_a_loss_and_the_next_value_can_be_rescued(world: World) -> None:
    future = world.make("a")
    world.results.rescue({A})
    world.finish_fetch(None)
    world.add("b", future)
    world.end(world.take_sent("a"), "a2", B)
    world.results.rescue({B})
    assert world.fetched_blobs == ["a2"]


@pytest.mark.parametrize("change", ["released", "made again"])
def test_a_rescue_that_ends_too_late_keeps_nothing(world: World, change: str) -> None:
    future = world.make("a")
    world.results.rescue({A})
    if change == "released":
        del future
    else:
        world.lose(future)
        world.add("b", future)
        world.end(world.take_sent("a"), "a2", B)
    world.turn()
    assert (world.finish_fetch("value"), world.stored) == ([], {})


def test_a_job_that_looked_for_a_rescued_result_on_its_former_node_is_sent_again_but_not_forever(world: World) -> None:
    call, _ = world.add("b", rescued(world))
    for _ in range(2 * MAX_LOSSES):  # For the former node and for the client.
        assert world.take_sent("b") is call
        future = call.mark
        world.results.returned([call], b"code", {"a"}, False)
    world.turn()
    assert "its result was lost" in failure_of(cast(Future, future))


def test_a_result_whose_rescue_has_not_ended_can_be_lost(world: World) -> None:
    future = world.make("a")
    world.results.rescue({A})
    world.lose(future)
    assert future.held.reference.is_lost


# --- the end of the client ---


def test_closing_ends_present_and_later_waits_with_the_first_reason(world: World) -> None:
    on_the_way = Future()
    world.end(call_of("a", on_the_way), "a", is_near=True)
    lost = world.make("b")
    later = world.make("c")
    world.lose(lost)
    world.ask(lost)
    world.results.close("it has ended")
    assert failure_of(on_the_way) == "call of 'a' failed: it has ended"
    assert failure_of(lost) == "call of 'b' failed: it has ended"
    world.results.close("another reason")
    world.ask(later)
    assert failure_of(later) == "call of 'c' failed: it has ended"
    assert world.fetched_blobs == ["a"]


def test_a_transfer_that_has_ended_counts_at_closing_and_a_later_one_changes_nothing(world: World) -> None:
    early = world.make("a")
    late = world.make("b")
    world.ask(early)
    world.ask(late)
    _, then = world.fetches.pop(0)
    then(write_memory_file([pickle.dumps("value")]))
    world.results.close("it has ended")
    world.finish_fetch("too late")
    assert early.fetched == (True, "value")
    assert "it has ended" in failure_of(late)


def test_the_closed_shelf_is_left_alone(world: World) -> None:
    future = rescued(world)
    del future
    world.results.close("it has ended")
    assert list(world.stored) == ["a"]
