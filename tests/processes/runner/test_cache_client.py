"""Task processes that look for the result of a task before they run it, and have it kept after."""

from collections.abc import Iterator
from contextlib import closing, contextmanager
from typing import Any

import pytest

from meshflow.errors import StopTask
from meshflow.ids import RunId
from meshflow.models.action import Action
from meshflow.models.task_data import MultiTaskData
from meshflow.packing import datasets
from meshflow.processes.supervisor import launcher
from meshflow.protocol import wire
from meshflow.protocol.attempts import Attempt
from meshflow.protocol.messages import Finished
from meshflow.protocol.records import State, Value
from meshflow.protocol.requests import GetBlob, PutBlob, Request, SetFields
from meshflow.tasks.python_task import PythonTask
from tests.patience import PATIENCE_S
from tests.processes.supervisor_bench import SupervisorBench, data_of

# Tasks are called with data, store, signal and context.
Given = Any


@contextmanager
def waiting(seconds: float) -> Iterator[SupervisorBench]:
    """A supervisor whose task processes wait so long for what is kept."""
    patched_start = (
        f"from meshflow.processes.runner import node_link; node_link.ANSWER_S = {seconds}\nfork_server.main("
    )
    with pytest.MonkeyPatch.context() as patched, closing(SupervisorBench()) as made:
        patched.setattr(launcher, "_START", launcher._START.replace("fork_server.main(", patched_start))
        yield made


@pytest.fixture(scope="module")
def bench() -> Iterator[SupervisorBench]:
    with waiting(PATIENCE_S) as made:
        yield made


def asked(bench: SupervisorBench, attempt: Attempt) -> tuple[int, Request]:
    """The next request of an attempt to the store."""
    bench.until(lambda: any(each == attempt for each, _, _ in bench.requests))
    found = next(each for each in bench.requests if each[0] == attempt)
    bench.requests.remove(found)
    return found[1:]


def work(data: Given, *_: Given) -> Action:
    print("ran")
    data["x"] = 2 * data["x"] if "x" in data else 1
    return Action(data, limit=["next"])


def cached(callback: Any = work) -> PythonTask:
    return PythonTask("work", callback, cache=True)


INPUTS = [("parent", None, {"x": 4})]


def first(bench: SupervisorBench, task: PythonTask, **options: Any) -> tuple[Finished, str, list[Request]]:
    """Run it with nothing kept: how it ended, what was looked for, and what was asked then."""
    attempt = bench.start(task, **options)
    call, looked = asked(bench, attempt)
    assert isinstance(looked, GetBlob)
    bench.supervisor.answer(attempt, call, None)
    ended = bench.end(attempt)
    more = [request for each, _, request in bench.requests if each == attempt]
    bench.requests.clear()
    return ended, looked.key, more


def test_cache_miss_runs_task_and_stores_result_under_lookup_key(bench: SupervisorBench) -> None:
    ended, key, [kept] = first(bench, cached(), inputs=INPUTS)
    assert data_of(ended) == {"x": 8}
    assert isinstance(kept, PutBlob)
    assert (kept.run, kept.key) == ("", key)
    found = wire.decode(Finished, kept.data)
    assert (found.state, found.value.inline, found.limit) == (State.COMPLETED, ended.value.inline, ("next",))


def test_cache_hit_returns_result_and_action_without_running_task(bench: SupervisorBench) -> None:
    attempt = bench.start(cached(), inputs=INPUTS)
    call, _ = asked(bench, attempt)
    value = datasets.dump_inline(MultiTaskData())
    of = Attempt(RunId("ab" * 12 + "/main:1"), 7, 1, 1)
    bench.supervisor.answer(
        attempt, call, wire.encode(Finished(of, State.COMPLETED, Value(value), ("other",), "", 1.0, 2.0))
    )
    ended = bench.end(attempt)
    assert (ended.state, ended.value.inline, ended.limit) == (State.COMPLETED, value, ("other",))
    assert ended.reason == f"cached: from run {'ab' * 12}"
    assert bench.printed(attempt) == ""
    assert not bench.requests


def test_cache_key_depends_on_inputs(bench: SupervisorBench) -> None:
    keys = [first(bench, cached(), inputs=[("parent", None, {"x": x})])[1] for x in (4, 4, 5)]
    assert keys[0] == keys[1] != keys[2]


def test_task_without_cache_sends_no_request(bench: SupervisorBench) -> None:
    bench.run(PythonTask("work", work))
    assert not bench.requests


def test_failed_and_stopped_results_are_not_cached(bench: SupervisorBench) -> None:
    def fail(*_: Given) -> None:
        raise ValueError("broken")

    def stop(*_: Given) -> None:
        raise StopTask("enough")

    for callback, state in ((fail, State.FAILED), (stop, State.STOPPED)):
        ended, _, more = first(bench, cached(callback))
        assert (ended.state, more) == (state, [])


def test_result_of_task_that_writes_to_document_is_not_cached(bench: SupervisorBench) -> None:
    def write(data: Given, store: Given, *_: Given) -> None:
        data["x"] = store.set("path", "here")

    attempt = bench.start(cached(write))
    call, _ = asked(bench, attempt)
    bench.supervisor.answer(attempt, call, None)
    call, request = asked(bench, attempt)
    assert isinstance(request, SetFields)
    bench.supervisor.answer(attempt, call, True)
    assert data_of(bench.end(attempt)) == {"x": True}
    assert not bench.requests


def test_cache_lookup_times_out_and_late_answer_is_ignored() -> None:
    """Its late answer is not taken for one to the next task either."""
    with waiting(0.1) as bench:
        attempt = bench.start(cached())
        call, _ = asked(bench, attempt)
        assert data_of(bench.end(attempt)) == {"x": 1}
        bench.supervisor.answer(attempt, call, b"late")
        assert data_of(bench.run(cached())) == {"x": 1}


def test_invalid_cache_answer_counts_as_miss(bench: SupervisorBench) -> None:
    for answer, error in ((b"nonsense", ""), (wire.encode(GetBlob(RunId("x"), "y")), ""), (None, "the store is away")):
        attempt = bench.start(cached())
        call, _ = asked(bench, attempt)
        bench.supervisor.answer(attempt, call, answer, error)
        assert data_of(bench.end(attempt)) == {"x": 1}
        bench.requests.clear()


def test_large_cached_result_is_returned_intact(bench: SupervisorBench) -> None:
    attempt = bench.start(cached())
    call, _ = asked(bench, attempt)
    value = bytes(5_000_000)
    bench.supervisor.answer(
        attempt, call, wire.encode(Finished(attempt, State.COMPLETED, Value(value), None, "", 0, 0))
    )
    assert bench.end(attempt).value.inline == value


def test_stop_during_cache_lookup_reaches_task_and_result_is_not_cached(bench: SupervisorBench) -> None:
    def wait(data: Given, _store: Given, signal: Given, _context: Given) -> None:
        import select

        data["x"] = bool(select.select([signal.stop_fileno()], [], [], PATIENCE_S)[0])

    attempt = bench.start(cached(wait))
    call, _ = asked(bench, attempt)
    bench.supervisor.notify_stopping(attempt)
    bench.supervisor.answer(attempt, call, None)
    assert data_of(bench.end(attempt)) == {"x": True}
    assert not bench.requests, "what a task makes of being stopped is not what it makes of its inputs"


def test_task_process_is_single_threaded_after_cache_lookup(single: SupervisorBench) -> None:
    def threads(data: Given, *_: Given) -> None:
        import threading

        data["count"] = threading.active_count()

    assert data_of(first(single, cached(threads))[0]) == {"count": 1}
