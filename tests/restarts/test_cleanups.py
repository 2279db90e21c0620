"""An ending caller cleans up."""

import pytest

from meshflow.core.limits.instruments import Instruments
from meshflow.core.worker.bookings import Capacity
from meshflow.protocol.records import State


def test_a_failing_caller_cancels_its_open_calls_before_it_cleans_up(story):
    story.start("""
        @task
        def scan(folder):
            with locked(folder):
                wait_for("never").result()

        @task
        def root(folder, x):
            try:
                scan(folder)
                raise Declined(wait_for("go").result())
            finally:
                act(folder, "close").result()
    """)
    story.reach("never")
    assert (story.finish(go=1), story.effects) == (State.FAILED, "lock unlock close")


CLEANUP = """
@task
def root(folder, x):
    try:
        wait_for("never").result()
    finally:
        {cleanup}.result()
"""


@pytest.mark.parametrize("end", ["stop", "cancel"])
def test_a_map_cleans_up_too(story, end):
    story.start(CLEANUP.format(cleanup="act.map([folder] * 2, effect='release')"))
    story.reach("never")
    getattr(story.run, end)()
    story.finish()
    assert story.effects == "release release"


def test_a_cancelled_run_ends_although_its_cleanup_does_not(story):
    story.start(CLEANUP.format(cleanup="wait_for('nobody')"))
    story.reach("never")
    story.run.cancel()
    assert story.finish() is State.CANCELLED
    assert "did not wait for the clean-up" in story.warnings


INDIRECT = """
import threading
from concurrent.futures import ThreadPoolExecutor

async def close(folder):
    await act(folder, "park")
    await act(folder, "close")

async def close_all(folder):
    await asyncio.gather(close(folder))

def close_now(folder):
    asyncio.run(close(folder))

@task(retries=1)
async def root(folder, x):
    await act(folder, "open")
    undo = [close, close_now]
    pool = ThreadPoolExecutor(1)
    pool.submit(int).result()
    try:
        await glitch_once(folder)
        await wait_for("never")
    {handler}
"""


@pytest.mark.parametrize("end", ["stop", "cancel"])
@pytest.mark.parametrize(
    "handler",
    [
        "finally: await asyncio.shield(close(folder))",
        "finally: await asyncio.wait_for(close(folder), 1000)",
        "finally: await close_all(folder)",
        "finally: await asyncio.gather(*[each(folder) for each in undo[:1]])",
        "finally: pool.submit(undo[1], folder).result()",
        "finally: await asyncio.to_thread(undo[1], folder)",
        "finally: thread = threading.Thread(target=undo[1], args=[folder]); thread.start(); thread.join()",
        "finally: [*ThreadPoolExecutor(1).map(lambda each: act(folder, each).result(), ['park', 'close'])]",
        "except (Declined, asyncio.CancelledError): await close(folder); raise",
        "except BaseException as error: x = error\n    if x: await close(folder); raise x",
    ],
)
def test_an_indirect_cleanup_counts_for_retries_and_endings(story, handler, end):
    story.start(INDIRECT.format(handler=handler))
    story.reach("never")
    getattr(story.run, end)()
    story.finish()
    assert story.effects == "open glitch park close open glitch park close"


@pytest.mark.parametrize("end", ["stop", "cancel"])
@pytest.mark.parametrize(
    "start",
    [
        "await asyncio.gather(order(folder), order(folder))",
        "async with asyncio.TaskGroup() as group: [group.create_task(order(folder)) for _ in 'ab']",
    ],
)
def test_each_coroutine_finishes_its_cleanup(story, start, end):
    story.start(f"""
        async def order(folder):
            try:
                await wait_for("never")
            finally:
                await act(folder, "refund")
                await act(folder, "mail")

        @task
        async def root(folder, x):
            {start}
    """)
    story.reach("never_2")
    getattr(story.run, end)()
    story.finish()
    assert sorted(story.ledger.effects()) == ["mail", "mail", "refund", "refund"]


def test_a_thread_of_a_pool_cleans_up_only_for_the_work_that_a_cleanup_has_given_it(story):
    story.start("""
        from concurrent.futures import ThreadPoolExecutor

        @task
        def root(folder, x):
            with ThreadPoolExecutor(1) as pool:
                try:
                    act(folder, "open").result()
                finally:
                    pool.submit(lambda: act(folder, "close").result()).result()
                [*pool.map(lambda _: wait_for("never").result(), range(3))]
    """)
    story.reach("never")
    story.run.stop()
    assert (story.finish(), story.effects, story.warnings) == (State.STOPPED, "open close", "")


@pytest.mark.parametrize("end", ["stop", "cancel"])
def test_a_cleanup_that_cannot_be_recognized_is_reported(story, end):
    story.start("""
        @task
        def root(folder, x):
            with contextlib.suppress(BaseException):
                x = wait_for("never").result()
            if not x:
                act(folder, "refund").result()
    """)
    story.reach("never")
    getattr(story.run, end)()
    story.finish()
    assert story.effects == ""
    assert "their caller had to end: 'act'" in story.warnings


@pytest.mark.parametrize("end", ["stop", "cancel"])
def test_a_failed_cleanup_is_reported(story, end):
    story.start(CLEANUP.format(cleanup="decline(folder)"))
    story.reach("never")
    getattr(story.run, end)()
    story.finish()
    assert "a clean-up failed: 'decline'" in story.warnings


OVERTAKING = """
@contextlib.contextmanager
def own_lock(folder):
    yield
    with open(folder + "/ledger", "a") as file:
        file.write("root: unlock\\n")

@task
def expose(folder):
    sleep(5)
    act(folder, "expose").result()

@task
def root(folder, x):
    {body}
"""


@pytest.mark.parametrize(
    ("body", "effects", "is_reported"),
    [
        ("with locked(folder): return expose(folder)", "lock expose unlock", False),
        ("try: return x, expose(folder)\n    finally: act(folder, 'close')", "expose close", False),
        ("with locked(folder): return expose(folder) if not x else 0", "lock expose unlock", False),
        ("with own_lock(folder): return x, expose(folder)", "expose unlock", False),
        ("with locked(folder): expose(folder)", "lock unlock expose", True),
        ("with locked(folder): x = expose(folder); return x", "lock unlock expose", True),
        ("x = expose(folder)\n    with locked(folder): return x", "lock unlock expose", False),
        (
            "try: x = expose(folder)\n    except OSError: pass\n    with locked(folder): pass",
            "lock unlock expose",
            False,
        ),
    ],
)
def test_a_cleanup_follows_the_calls_that_its_block_returns(story, body, effects, is_reported):
    story.start(OVERTAKING.format(body=body))
    assert (story.finish(), story.effects) == (State.COMPLETED, effects)
    assert ("calls of its block: 'expose'" in story.warnings) == is_reported


def test_a_cleanup_call_has_its_retries_in_a_cancelled_run(story):
    story.start(CLEANUP.format(cleanup="glitch_once.options(retries=1)(folder)"))
    story.reach("never")
    story.run.cancel()
    assert (story.finish(), story.effects) == (State.CANCELLED, "glitch glitch")


def test_an_ending_caller_can_catch_a_keyboard_interrupt(story):
    story.start(CLEANUP.format(cleanup="act(folder, 'park')").replace("finally", "except KeyboardInterrupt"))
    story.reach("never")
    story.run.cancel()
    assert (story.finish(), story.effects) == (State.CANCELLED, "park")


@pytest.mark.parametrize("end", ["stop", "cancel"])
def test_a_paused_run_cleans_up_when_it_is_ended(story, end):
    story.start(CLEANUP.format(cleanup="act(folder, 'close')"))
    story.reach("never")
    story.run.pause()
    story.mesh.work_until(lambda: all(core.owner.paused for core in story.mesh.cores.values()))
    getattr(story.run, end)()
    story.finish()
    assert story.effects == "close"


@pytest.mark.parametrize(
    "body",
    [
        "with locked(folder): call = expose(folder); decline(folder).result()",
        "with contextlib.suppress(Declined):\n        try: call = expose(folder); decline(folder).result()\n"
        "        finally: act(folder, 'unlock').result()",
    ],
)
def test_a_cleanup_after_an_exception_that_may_be_caught_reports_the_open_calls_of_its_block(story, body):
    story.start(OVERTAKING.format(body=body))
    story.finish()
    assert "calls of its block: 'expose'" in story.warnings


BUSY = """
@task(suspend=True)
def root(folder, x):
    act(folder, "open").result()
    try:
        wait_for("go").result()
        Path(folder, "busy").touch()
        time.sleep(600)
    finally:
        act(folder, "close").result()
"""


@pytest.mark.parametrize("interruption", ["none", "kill", "suspension"])
def test_a_caller_that_works_after_its_replay_can_be_cancelled(story, interruption):
    busy = story.ledger.folder / "busy"
    story.start(BUSY)
    story.reach("go")
    if interruption == "suspension":
        story.mesh.work_until(lambda: not story.mesh.has_attempts)
    story.run.send("go", 1)
    story.mesh.work_until(busy.exists)
    if interruption == "kill":
        busy.unlink()
        story.restart_at("root")
        story.mesh.work_until(busy.exists)
    story.run.cancel()
    assert (story.finish(), story.effects, story.warnings) == (State.CANCELLED, "open close", "")


@pytest.mark.parametrize("end", ["stop", "cancel"])
def test_the_callees_of_a_holder_without_try_clean_up(story, end):
    story.mesh.equip(story.worker, Capacity(offers=(("shutter", 1),)), Instruments())
    story.start("""
        @task
        def point(folder):
            with locked(folder):
                wait_for("never").result()

        @task(needs={"shutter": 1})
        def root(folder, x):
            point(folder).result()
    """)
    story.reach("never")
    getattr(story.run, end)()
    story.finish()
    assert (story.effects, story.warnings) == ("lock unlock", "")
