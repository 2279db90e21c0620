"""Tasks call tasks, on a node with one slot."""

import asyncio
import os
import random
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest

from meshflow import ShellTask, TaskFailed, Volume, task, wait, wait_for, workflow
from meshflow.errors import UsageError
from meshflow.protocol.outcomes import Cause
from meshflow.protocol.records import State
from tests.system.real_mesh import eventually, finish, local_mesh

pytestmark = pytest.mark.system


class Diverged(Exception):
    pass


@task
def add(a, b=1):
    return a + b


@task
def fit(x):
    if x % 3 == 0:
        raise Diverged(x)
    return x + 1


@task
def note(path, text):
    with open(path, "a") as file:
        file.write(text)
    return text


@task
def fibonacci(n):
    return n if n < 2 else add(fibonacci(n - 1), fibonacci(n - 2))


@pytest.fixture(scope="module")
def client():
    with local_mesh(1) as client:
        yield client


@pytest.fixture
def start(client):
    def start(function, **options):
        return client.submit(workflow(name="main")(lambda: task(function, name="parent", **options)()))

    return start


def result(run):
    assert finish(run) is State.COMPLETED, run.reason
    return run.result()


def failure(run):
    assert finish(run) is State.FAILED
    return run.reason


def tasks_of(run):
    (dag,) = run.view().dags.values()
    return {each.name: each for each in dag.tasks}


def test_a_loop_catches_failures_and_the_run_completes(start):
    def parent():
        x, caught = 1, []
        while x < 8:
            try:
                x = fit(x).result()
            except Diverged as error:
                caught.append(error.args)
                x = add(x).result()
        return x, caught

    assert result(run := start(parent)) == (8, [(3,), (6,)])
    assert (tasks_of(run)["fit_3"].state, tasks_of(run)["fit_3"].label) == (State.FAILED, "3")


def test_recursion_needs_only_one_slot(start):
    assert result(start(lambda: fibonacci(6))) == 8


def test_maps_workflow_functions_and_parts_of_results(start):
    @workflow
    def twice(values):
        once = add.map(values)
        return add.map(once, b=10), values

    def parent():
        more, same = twice(add.map(add(n) for n in range(3)))
        return {"more": more, "same": same.result(), "last": add(more[-1]), "none": add.map([])}

    assert result(start(parent)) == {"more": [13, 14, 15], "same": [2, 3, 4], "last": 16, "none": []}


def test_a_failure_reaches_the_caller_through_later_calls_and_maps(start):
    def parent():
        caught = []
        for handle in (add(add(fit(3))), fit.map([1, 6, 9])):
            try:
                handle.result()
            except Diverged as error:
                caught += error.args
        return caught, fit.options(skip_failed=True).map([1, 3])

    assert result(start(parent)) == ([3, 6], [2])


def test_a_failure_that_nobody_reads_fails_the_run(start):
    assert "'fit' has failed, and its caller has not read" in failure(start(lambda: (fit(3), 1)[1]))


def test_a_crash_and_a_timeout_can_be_caught(start):
    def parent():
        caught = []
        for handle in (task(lambda: os._exit(3))(), task(lambda: time.sleep(600), timeout=0.2)()):
            try:
                handle.result()
            except TaskFailed as error:
                caught.append(isinstance(error, TimeoutError))
        return caught

    assert result(start(parent)) == [False, True]


def test_large_values_go_into_calls_between_them_and_out_of_them(start):
    def parent():
        doubled = add(add(b"a" * 9_000_000, b""), add(b"b" * 100_000, b""))
        return len(doubled.result()), [doubled]

    size, (value,) = result(start(parent))
    assert size == len(value) == 9_100_000


def test_coroutines_and_threads_call_tasks(start):
    async def twice(n):
        return await add(await add(n))

    async def parent():
        with ThreadPoolExecutor(3) as pool:
            threaded = [*pool.map(lambda n: add(n).result(), range(5))]
        return await asyncio.gather(*map(twice, threaded), add(0))

    assert result(start(parent)) == [3, 4, 5, 6, 7, 1]


def test_a_repeated_caller_finds_its_calls_by_content_and_in_their_order(start, tmp_path):
    log, first = tmp_path / "log", tmp_path / "first"

    def parent():
        texts = "dcbaa" if first.exists() else "abca"
        pending, order = [note(log, text) for text in texts], ""
        assert [each.result() for each in pending] == [*texts]
        while pending:
            pending.remove(ended := wait(pending))
            order += ended.result()
        if not first.exists():
            first.write_text(order)
            os._exit(1)
        return order

    assert result(start(parent, retries=1)) == first.read_text() + "d"
    assert sorted(log.read_text()) == [*"aabcd"]


def test_a_retry_of_the_caller_repeats_only_its_failed_calls(start, tmp_path):
    log = tmp_path / "log"

    @task
    def flaky():
        note.function(log, "f")
        assert log.read_text().count("f") == 2

    assert result(start(lambda: [note(log, "a").result(), flaky().result()], retries=1)) == ["a", None]
    assert log.read_text() == "aff"


def test_a_repeated_caller_cannot_call_an_at_most_once_task_differently(start, tmp_path):
    def parent():
        note.options(at_most_once=True)(tmp_path / "log", f"{time.time()} ").result()
        raise ValueError

    assert "has at_most_once" in failure(start(parent, retries=1))
    assert len((tmp_path / "log").read_text().split()) == 1


def test_each_call_gets_its_own_stream_of_a_generator(start):
    def parent():
        generator, draw = random.Random(1), task(lambda each: each.random())
        return [draw(generator) for _ in range(3)]

    assert len({*result(start(parent))}) == 3


def test_cancelled_calls_and_those_of_a_failed_caller_end(start):
    sleep = task(lambda: time.sleep(600), name="sleep")

    @task
    def gives_up():
        sleep()
        raise Diverged

    def parent():
        slow = sleep()
        add(slow)
        slow.cancel()
        with pytest.raises(Diverged):
            gives_up().result()

    result(run := start(parent))
    assert [tasks_of(run)[name].state for name in ("sleep", "sleep_2")] == [State.CANCELLED] * 2


def test_a_stop_ends_the_loop_without_its_except_clause_and_runs_its_finally_clause(start, tmp_path):
    log = tmp_path / "log"

    def parent():
        try:
            while True:
                try:
                    note(log, ".").result()
                except Exception:
                    return "fallback"
        finally:
            note(log, "parked").result()

    run = start(parent)
    eventually(log.exists, "a round")
    run.stop()
    assert finish(run) is tasks_of(run)["parent"].state is State.STOPPED
    assert log.read_text().endswith(".parked")


def test_a_called_task_uses_the_cache(start):
    draw = task(lambda: time.time(), name="draw", cache=True)
    assert result(start(lambda: draw())) == result(again := start(lambda: draw().result()))
    assert tasks_of(again)["draw"].outcome.cause is Cause.CACHED


def test_a_handle_is_no_value(start):
    assert "get its value with .result()" in failure(start(lambda: bool(add(1))))


def test_polling_and_a_timeout_name_the_way(start):
    def parent():
        with pytest.raises(UsageError, match=r"options\(timeout=1\)"):
            add(1).result(timeout=1)
        with pytest.raises(UsageError, match=r"meshflow\.wait"):
            add(1).done()
        return os.terminal_size((add(1), 2))

    assert "such as a namedtuple" in failure(start(parent))


def count_attempt(folder):
    note.function(folder / "attempts", ".")
    return len((folder / "attempts").read_text())


@task
def read(path):
    return path.read_text()


def test_a_repeated_caller_repeats_the_calls_whose_files_have_changed(start, tmp_path):
    setting, counter, volume = tmp_path / "setting", tmp_path / "counter", Volume("files", str(tmp_path))
    counter.write_text("")
    copy = ShellTask("copy", "cat setting > copied", inputs=["setting"], outputs=["copied"], volume=volume)
    echo = ShellTask("echo", "echo $x > out", outputs=["out"], volume=volume)
    count = task(lambda: counter.write_text(counter.read_text() + "."), name="count")

    def parent():
        attempt, seen = count_attempt(tmp_path), []
        setting.write_text("old" if attempt == 1 else "new")
        for x in range(2):
            echo(x=x).result()
            seen += [int((tmp_path / "out").read_text()), count().result()]
        copy().result()
        seen += [note(tmp_path / "log", read(setting)).result(), task(lambda: read(setting))().result()]
        assert attempt == 3
        return [*seen, (tmp_path / "copied").read_text()]

    assert result(start(parent, retries=2)) == [0, 1, 1, 2, "new", "new", "new"]
    assert (tmp_path / "log").read_text() == "oldnew"


def test_a_changed_file_does_not_repeat_an_at_most_once_task(start, tmp_path):
    def parent():
        count_attempt(tmp_path)
        task(lambda: read.options(at_most_once=True)(tmp_path / "attempts"))().result()
        raise ValueError

    assert "attempts has changed" in failure(start(parent, retries=1))


def test_a_new_draft_needs_a_new_approval(start, tmp_path):
    def parent():
        attempt = count_attempt(tmp_path)
        approved = add(min(attempt, 2), 0).result(), wait_for("ok").result()
        assert attempt == 3
        return approved

    run = start(parent, retries=2)
    for value in "ab":
        run.send("ok", value)
    with suppress(UsageError):  # The run needs no third value, so it may have ended.
        run.send("ok", "c")
    assert result(run) == (2, "b")


@pytest.mark.parametrize("is_nested", [False, True])
@pytest.mark.parametrize("is_same", [False, True])
def test_a_value_is_kept_for_a_wait_of_the_current_attempt(start, tmp_path, is_same, is_nested):
    def ask(draft):
        add(draft).result()
        return wait_for("ok")

    def parent():
        attempt = count_attempt(tmp_path)
        if attempt == 2:
            (tmp_path / "restarted").touch()
            eventually((tmp_path / "sent").exists, "the value")
        approval = (task(ask) if is_nested else ask)(is_same or attempt)
        if attempt == 1:
            raise Diverged(wait_for("failure").result())
        return approval.result()

    run = start(parent, retries=1)
    eventually(lambda: run.view().dags and "ok" in tasks_of(run), "the wait")
    run.send("failure", True)
    eventually((tmp_path / "restarted").exists, "the second attempt")
    run.send("ok", 7)
    (tmp_path / "sent").touch()
    assert result(run) == 7
    assert tasks_of(run)["ok"].state is (State.COMPLETED if is_same else State.CANCELLED)


def test_only_the_last_cancelled_await_cancels_its_call(start):
    async def parent():
        alone, shielded, shared = [add(wait_for(name)) for name in ("late", "go", "go")]
        other = asyncio.ensure_future(shared)
        for each in (alone, asyncio.shield(shielded), shared):
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(each, 0.01)
        await asyncio.wait([other, asyncio.ensure_future(fit(1))], return_when=asyncio.FIRST_COMPLETED)
        return shielded, shared

    run = start(parent)
    eventually(lambda: run.view().dags and "fit" in tasks_of(run) and tasks_of(run)["fit"].state.is_final, "the awaits")
    for name in ("late", "go", "go"):
        run.send(name, 1)
    assert result(run) == (2, 2)
    assert tasks_of(run)["add"].state is State.CANCELLED


def test_an_awaited_failure_counts_as_read(start):
    async def parent():
        with pytest.raises(Diverged):
            await asyncio.gather(fit(3), fit(add(add(4))))

    result(start(parent))


def test_a_large_attribute_of_an_error_is_whole_or_missing(start):
    @task
    def diverge(size):
        error = Diverged()
        error.best = bytes(size)
        raise error

    def parent():
        with pytest.raises(Diverged) as whole:
            diverge(900_000).result()
        with pytest.raises(Diverged, match="lacks best") as cut:
            diverge(2_000_000).result()
        return len(whole.value.best), hasattr(cut.value, "best")

    assert result(start(parent)) == (900_000, False)


def test_a_task_that_catches_the_refusal_of_a_call_still_fails(start):
    @task(concurrency=1)
    def recursive():
        with suppress(BaseException):
            recursive()

    assert "calls itself" in failure(start(lambda: recursive()))
