"""What a restarted or retried caller keeps, repeats, refuses and says."""

from pathlib import Path
from textwrap import dedent

import pytest

from meshflow.cli.commands.status import show_run
from meshflow.core.run.notes import sentences
from meshflow.errors import UsageError
from meshflow.protocol.records import State
from tests.restarts.programs import FOOTER, HEADER, LEAVES, Ledger, open_tasks


class Story:
    """One run of a program with the tasks of `programs.py`, and its retries."""

    def __init__(self, mesh, client, folder):
        self.ledger = Ledger(folder)
        self.mesh = mesh
        self._client = client
        mesh.start("workflow", "dag")
        self._worker = mesh.start("task")

    def start(self, source):
        imports = "import shutil, time\nfrom pathlib import Path\n"
        Path("flow.py").write_text(imports + HEADER + LEAVES + dedent(source) + FOOTER)
        self.run = self._client.submit("flow.py", {"folder": str(self.ledger.folder)})

    def reach(self, task):
        self.mesh.work_until(lambda: task in open_tasks(self.run) or self.mesh.has_ended(self.run))

    def restart_at(self, task):
        self.reach(task)
        self.mesh.kill(self._worker)
        self._worker = self.mesh.start("task")

    def finish(self, **values):
        for name, value in values.items():
            self.run.send(name, value)
        self.mesh.work_until(lambda: self.mesh.has_ended(self.run))
        return self.run.state

    def retry(self, old="", new="", **options):
        Path("flow.py").write_text(Path("flow.py").read_text().replace(old, new))
        self.run = self.run.retry(**options)
        return self.finish()

    @property
    def effects(self):
        return " ".join(self.ledger.effects())

    @property
    def warnings(self):
        return "\n".join(sentences(self.run.view().outcome.notes))


@pytest.fixture
def story(mesh, client, tmp_path):
    return Story(mesh, client, tmp_path / "effects")


# --- leaving the recorded path ---

ORDER = """
@task({options})
def pay(folder, items, at, *, context):
    write(folder, context, "pay")

@task
def checkout(folder, items, at):
    pay(folder, items, at).result()

@task
def root(folder, x):
    {call}.result()
    return wait_for("ok").result()
"""


@pytest.mark.parametrize(
    ("arguments", "words"),
    [
        ("[1], time.time()", "has called 'pay' with at=1"),
        ("[1], at=time.time()", "has called 'pay' with at=1"),
        ("[0] * 99 + [time.time()], 1", "has called 'pay' with another value of items"),
        ("[1], [0] * 99 + [time.time()]", "has called 'pay' with another value of at"),
    ],
)
def test_a_changing_argument_is_named_while_the_run_still_waits(story, arguments, words):
    story.start(ORDER.format(options="", call=f"pay(folder, {arguments})"))
    story.restart_at("ok")
    story.reach("ok_2")
    (dag,) = story.run.view().dags.values()
    assert words in dag.misfits[0]
    assert story.finish(ok=1) is State.COMPLETED
    assert words in story.warnings
    assert "from a called task" in story.warnings


@pytest.mark.parametrize("output", ["text", "json"])
def test_status_warns_while_the_run_still_waits(story, capsys, output):
    story.start(ORDER.format(options="", call="pay(folder, [1], time.time())"))
    story.restart_at("ok")
    story.reach("ok_2")
    show_run(story.run, output, "%X")
    assert capsys.readouterr().out.count("left its recorded path") == 1


@pytest.mark.parametrize("task", ["pay", "checkout"])
def test_at_most_once_refuses_a_changing_argument_at_any_depth(story, task):
    story.start(ORDER.format(options="at_most_once=True", call=f"{task}(folder, [1], time.time())"))
    story.restart_at("ok")
    assert (story.finish(), story.effects) == (State.FAILED, "pay")
    assert "with at=" in story.run.reason


def test_a_replay_without_any_call_is_reported(story):
    story.start("""
        @task
        def root(folder, x):
            if not Path(folder, "ledger").read_text():
                act(folder, "lock").result()
                wait_for("ok").result()
    """)
    story.restart_at("ok")
    assert story.finish() is State.COMPLETED
    assert "effect=lock) again" in story.warnings


@pytest.mark.parametrize("is_new_draft", [False, True])
def test_a_called_approval_holds_only_for_the_same_draft(story, is_new_draft):
    story.start(f"""
        @task
        def ask():
            return wait_for("ok").result()

        @task
        def root(folder, x):
            act(folder, str({is_new_draft} and time.time())).result()
            return ask().result(), wait_for("go").result()
    """)
    story.run.send("ok", "first")
    story.restart_at("go")
    assert story.finish(ok="second", go=1) is State.COMPLETED
    assert story.run.result()[0] == ("second" if is_new_draft else "first")


RESTARTED = """
from concurrent.futures import ThreadPoolExecutor

@task
def now():
    return time.time()

@task
def root(folder, x):
    is_again = bool(Path(folder, "ledger").read_text())
    act(folder, "begin").result()
    {body}
    wait_for("ok", about=x).result()
"""


@pytest.mark.parametrize(
    ("body", "words"),
    [
        ("for each in sorted('ab', reverse=is_again): act(folder, each).result()", "effect=a) in another order"),
        ("for _ in range(1 + is_again): act(folder, 'poll').result()", "has called 'act' where it had called 'ok'"),
        ("x = int(is_again)", "has called 'ok' with about=1 instead of 0"),
        ("end = time.time() + 1e6\n    assert time.time() < end", "measures elapsed time in line"),
        ("end = now().result() + 1e6\n    assert now().result() < end", ""),
        ("with ThreadPoolExecutor(2) as pool: pool.map(lambda _: now().result(), 'ab')", "equal calls of 'now'"),
        ("with ThreadPoolExecutor(2) as pool: pool.map(lambda each: act(folder, each).result(), 'aab')", ""),
    ],
)
def test_what_a_replay_cannot_reproduce_is_named(story, body, words):
    story.start(RESTARTED.format(body=body))
    story.restart_at("ok")
    if "'ok'" in words:
        story.reach("ok_2")
    assert story.finish(ok=1) is State.COMPLETED
    assert words in story.warnings
    assert bool(story.warnings) == bool(words)


def test_a_caller_that_measures_elapsed_time_keeps_its_process(story):
    story.start("""
        @task(suspend=True)
        def root(folder, x):
            Path(folder, f"process-{os.getpid()}").touch()
            end = time.time() + 1e6
            sleep(60)
            assert time.time() < end
    """)
    assert (story.finish(), story.warnings) == (State.COMPLETED, "")
    assert len([*story.ledger.folder.glob("process-*")]) == 1


# --- files ---

FILES = """
@task
def save(path, text):
    Path(path).write_text(text)

@task
def root(folder, x):
    {body}
    wait_for("ok").result()
"""


@pytest.mark.parametrize(
    ("body", "words"),
    [
        ("for n in '23': Path(folder, 'price').write_text(n); charge(folder).result()", ""),
        ("for n in '23': charge(folder).result(); save(folder + '/price', n).result()", ""),
        ("os.makedirs(folder + '/d', exist_ok=True); [save(folder + '/d/f', n).result() for n in '23']", ""),
        ("Path(folder, 'price').write_text(str(time.time())); charge(folder).result()", "price has changed"),
        ("for n in '23': save(folder + '/f', n).result(); Path(folder, 'f').read_text()", "has read"),
        ("shutil.rmtree(d := folder + '/d', True); os.mkdir(d); save(d + '/f', '').result()", "d/f is gone"),
    ],
)
def test_files_repeat_no_call_and_a_conflict_with_the_caller_is_reported(story, body, words):
    story.start(FILES.format(body=body))
    story.restart_at("ok")
    before = story.effects
    assert (story.finish(ok=1), story.effects) == (State.COMPLETED, before)
    assert words in story.warnings
    assert bool(story.warnings) == bool(words)


def test_an_undeclared_output_that_was_lost_with_the_node_is_reported(story):
    story.start(FILES.format(body="save(folder + '/f', 'data').result()"))
    story.restart_at("ok")
    (story.ledger.folder / "f").unlink()
    story.finish(ok=1)
    assert "f, which a finished call has written" in story.warnings


def test_the_files_of_a_call_that_was_still_running_are_checked_at_its_end(story):
    story.start("""
        @task
        def slow(folder):
            charge(folder).result()
            wait_for("ok").result()

        @task
        def root(folder, x):
            Path(folder, "price").write_text(str(time.time()))
            call = slow(folder)
            Path(folder, f"found-{os.getpid()}").touch()
            call.result()
    """)
    story.restart_at("ok")
    story.mesh.work_until(lambda: len([*story.ledger.folder.glob("found-*")]) == 2)
    story.finish(ok=1)
    assert "while 'slow' was running" in story.warnings


# --- timers ---

DAYS = """
def pass_time(folder, seconds):
    '''Only for the first attempt; later ones begin after that time.'''
    real_time = time.time
    loop = asyncio.get_running_loop()
    if not Path(folder, "began").exists():
        Path(folder, "began").touch()
        time.time = lambda: real_time() - seconds
        return lambda: (setattr(time, "time", real_time), setattr(loop, "time", lambda: time.monotonic() + seconds))
    return lambda: None

@task
async def root(folder, x):
    skip = pass_time(folder, {passed_s})
    try:
        async with asyncio.timeout(3 * 86400):
            approval = wait_for("ok")
            {skip}
            await approval
        await act(folder, "ship")
    except TimeoutError:
        await act(folder, "refund")
    await wait_for("go")
"""


def test_a_timeout_of_three_days_that_has_passed_takes_no_time_again(story):
    story.start(DAYS.format(passed_s=3 * 86400, skip="skip()"))
    story.restart_at("go")
    assert (story.finish(go=1), story.effects, story.warnings) == (State.COMPLETED, "refund", "")


def test_an_open_timeout_keeps_its_deadline(story):
    story.start(DAYS.format(passed_s=4 * 86400, skip=""))
    story.restart_at("ok")
    assert (story.finish(go=1), story.effects, story.warnings) == (State.COMPLETED, "refund", "")


# --- clean-up and retries ---

MEASURE = """
@task(retries={retries})
def root(folder, x):
    act.options({options})(folder, "open").result()
    try:
        glitch_once(folder).result()
    {handler}
"""
CLOSE = 'act(folder, "close").result()'


@pytest.mark.parametrize("retries", [0, 1])
@pytest.mark.parametrize(
    ("handler", "effects"),
    [
        (f"finally:\n        {CLOSE}", "open glitch close open glitch close"),
        (f"except Declined:\n        x = {CLOSE}\n        raise", "open glitch close open glitch"),
        (f"except Declined:\n        {CLOSE}\n        x = 1\n    assert not x", "open glitch close open glitch"),
        (
            f"except Declined:\n        x = 1\n    if x:\n        {CLOSE}\n        raise OSError",
            "open glitch close open glitch",
        ),
        (
            f"except Declined:\n        {CLOSE}\n        x = 1\n    act(folder, 'log').result()\n    assert not x",
            "open glitch close log open glitch log",
        ),
        ("except Declined:\n        raise", "open glitch glitch"),
    ],
)
def test_a_retry_starts_afresh_only_after_a_cleanup(story, retries, handler, effects):
    story.start(MEASURE.format(retries=retries, options="", handler=handler))
    if not retries:
        assert story.finish() is State.FAILED
        story.retry("% 2", "% 1")
    assert (story.finish(), story.effects, story.warnings) == (State.COMPLETED, effects, "")


@pytest.mark.parametrize("retries", [0, 1])
def test_a_fallback_keeps_finished_calls_and_a_repeated_failure_is_reported(story, retries):
    story.start(
        MEASURE.format(retries=retries, options="", handler=f"except Declined:\n        x = {CLOSE}\n    assert not x")
    )
    if not retries:
        story.finish()
        story.retry("% 2", "% 1")
    assert (story.finish(), story.effects) == (State.COMPLETED, "open glitch close glitch")
    assert "after the calls that had followed their failures: 'glitch_once" in story.warnings


def test_at_most_once_refuses_a_fresh_start(story):
    story.start(MEASURE.format(retries=1, options="at_most_once=True", handler=f"finally:\n        {CLOSE}"))
    assert (story.finish(), story.effects) == (State.FAILED, "open glitch close")
    assert "Declined (not retried" in story.run.reason
    with pytest.raises(UsageError, match="at_most_once"):
        story.retry()


COMPLETED = """
@task
def expose(folder, seconds, *, context):
    write(folder, context, "expose")

@task
def root(folder, x):
    with locked(folder):
        expose(folder, 1).result()
    act(folder, "analyze").result()
"""


@pytest.mark.parametrize(("old", "new"), [('"expose")', '"EXPOSE".lower())'), ("folder, 1)", "folder, 2)")])
def test_an_edited_call_does_not_run_alone_behind_a_cleanup(story, old, new):
    story.start(COMPLETED)
    story.finish()
    assert story.retry(old, new) is not State.COMPLETED
    assert "retry this run" in story.run.reason
    assert story.retry() is State.COMPLETED
    assert story.effects == "lock expose unlock analyze unlock lock expose unlock analyze"


def test_an_edit_after_the_cleanup_of_a_completed_caller_keeps_its_calls(story):
    story.start(COMPLETED)
    story.finish()
    story.retry("analyze", "plot")
    assert story.effects == "lock expose unlock analyze unlock plot"
    story.retry(again="expose")
    assert story.effects.endswith("plot lock expose unlock plot")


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
    assert "has not waited for the clean-up" in story.warnings


def test_a_value_that_arrives_before_its_wait_is_cancelled_is_reported(story):
    story.start("""
        @task
        def root(folder, x):
            veto = wait_for("veto")
            wait_for("go").result()
            veto.cancel()
    """)
    story.reach("go")
    story.run.send("veto", 1)
    story.mesh.work_until(lambda: "veto" not in open_tasks(story.run))
    story.finish(go=1)
    assert "whose value had arrived: 'veto'" in story.warnings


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
    assert "a clean-up has failed: 'decline'" in story.warnings


OVERTAKING = """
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


def test_a_fresh_start_asks_for_an_approval_again(story):
    story.start("""
        @task
        def root(folder, x):
            with locked(folder):
                x = wait_for("ok", about="Is the hutch clear?").result()
                assert x == 2
            return x
    """)
    story.reach("ok")
    assert story.finish(ok=1) is State.FAILED
    story.run = story.run.retry()
    story.reach("ok")
    assert (story.finish(ok=2), story.run.result()) == (State.COMPLETED, 2)


def test_a_cleanup_call_has_its_retries_in_a_cancelled_run(story):
    story.start(CLEANUP.format(cleanup="glitch_once.options(retries=1)(folder)"))
    story.reach("never")
    story.run.cancel()
    assert (story.finish(), story.effects) == (State.CANCELLED, "glitch glitch")


CAUGHT = """
@task
def flaky(folder, effect, *, context):
    write(folder, context, effect)
    if Path(folder, "ledger").read_text().count(effect) == 1:
        raise Declined

@task(retries={retries})
def root(folder, x):
    {body}
"""


@pytest.mark.parametrize("retries", [0, 1])
@pytest.mark.parametrize(
    ("body", "effects", "is_reported"),
    [
        (
            "with contextlib.suppress(Declined): decline(folder).result()\n"
            "    act(folder, 'close').result()\n    flaky(folder, 'ship').result()",
            "declined close ship ship",
            False,
        ),
        (
            "act(folder, 'pay').result()\n    try: decline(folder).result()\n"
            "    except Declined: act(folder, 'mail').result()\n    flaky(folder, 'ship').result()",
            "pay declined mail ship ship",
            False,
        ),
        (
            "try: flaky(folder, 'visa').result()\n    except Declined: x = decline(folder).result()",
            "visa declined visa",
            False,
        ),
        (
            "call = wait([flaky(folder, 'expose')])\n    act(folder, 'close').result()\n    call.result()",
            "expose close expose",
            True,
        ),
    ],
)
def test_a_retry_keeps_a_failure_that_the_caller_has_got_over(story, retries, body, effects, is_reported):
    story.start("from meshflow import wait" + CAUGHT.format(retries=retries, body=body))
    if not retries:
        story.finish()
        story.retry()
    assert (story.finish(), story.effects, bool(story.warnings)) == (State.COMPLETED, effects, is_reported)


@pytest.mark.parametrize("retries", [0, 1])
@pytest.mark.parametrize(
    ("call", "is_reported"), [("ship(folder, 0)", True), ("ship(folder, 1)", True), ("order(folder)", False)]
)
def test_a_retry_reports_that_a_called_task_may_have_undone_a_kept_call(story, retries, call, is_reported):
    story.start(f"""
        @task
        def ship(folder, depth):
            if depth:
                return ship(folder, depth - 1).result()
            try:
                glitch_once(folder).result()
            except Declined:
                act(folder, "refund").result()
                raise

        @task
        def order(folder):
            with locked(folder):
                glitch_once(folder).result()

        @task(retries={retries})
        def root(folder, x):
            act(folder, "charge").result()
            {call}.result()
    """)
    if not retries:
        story.finish()
        story.retry("% 2", "% 1")
    assert (story.finish(), story.effects.count("charge")) == (State.COMPLETED, 1)
    assert ("their failures: 'ship" in story.warnings) == is_reported


GIVEN_UP = """
@task
def visa(folder, *, context):
    write(folder, context, "visa")
    time.sleep(600)

@task
def saga(folder):
    with locked(folder):
        glitch_once(folder).result()

def once_running(call, folder):
    while "visa" not in Path(folder, "ledger").read_text():
        time.sleep(0.01)
    return call
"""


@pytest.mark.parametrize("retries", [0, 1])
@pytest.mark.parametrize(
    ("first", "effects"),
    [
        ("saga(folder).result()", "lock glitch unlock"),
        ("asyncio.run(asyncio.wait_for(once_running(visa(folder), folder), 0.5))", "visa"),
        ("call = once_running(visa(folder), folder); call.cancel()", "visa"),
    ],
)
def test_a_retry_does_not_repeat_a_call_that_the_caller_has_given_up(story, retries, first, effects):
    body = f"with contextlib.suppress(Declined, TimeoutError): {first}\n"
    body += "    act(folder, 'cash').result()\n    flaky(folder, 'ship').result()"
    story.start(GIVEN_UP + CAUGHT.format(retries=retries, body=body))
    if not retries:
        story.finish()
        plan = story.run.plan_retry()
        assert bool(plan.doubts) == (effects == "visa")
        story.run = plan.start()
    assert (story.finish(), story.effects, story.warnings) == (State.COMPLETED, f"{effects} cash ship ship", "")


def test_an_edited_caller_gives_a_call_that_has_timed_out_another_chance(story):
    story.start("""
        @task
        def fit(folder):
            while not Path(folder, "ledger").read_text():
                time.sleep(0.01)
            return "exact"

        @task
        async def root(folder, x):
            try:
                return await asyncio.wait_for(fit(folder), 0.05)
            except TimeoutError:
                x = await act(folder, "rough")
            await decline(folder)
    """)
    story.finish()
    assert "add --again fit" in story.run.plan_retry().doubts[0]
    assert (story.retry("0.05", "1000"), story.run.result()) == (State.COMPLETED, "exact")


@pytest.mark.parametrize("retries", [0, 1])
def test_a_fresh_start_after_a_failed_cleanup_is_reported(story, retries):
    story.start(MEASURE.format(retries=retries, options="", handler="except Declined: decline(folder).result(); raise"))
    story.finish()
    assert "a clean-up has failed: 'decline'" in story.warnings
    if not retries:
        assert "The clean-up of root has not finished" in story.run.plan_retry().doubts[0]


def test_a_retry_repeats_a_called_workflow_that_has_cleaned_up(story):
    Path("library.py").write_text(
        HEADER + LEAVES + "@workflow\ndef measure(folder):\n"
        "    try: return glitch_once(folder, after=act(folder, 'open'))\n    finally: act(folder, 'close')"
    )
    story.start("import library" + CAUGHT.format(retries=0, body="library.measure(folder).result()"))
    story.finish()
    story.retry()
    assert story.effects == "open glitch close open glitch close"


def test_an_ending_caller_can_catch_a_keyboard_interrupt(story):
    story.start(CLEANUP.format(cleanup="act(folder, 'park')").replace("finally", "except KeyboardInterrupt"))
    story.reach("never")
    story.run.cancel()
    assert (story.finish(), story.effects) == (State.CANCELLED, "park")


def test_a_retry_that_makes_no_new_call_says_so(story):
    story.start(CAUGHT.format(retries=1, body="assert not act(folder, 'poll').result()"))
    assert (story.finish(), story.effects) == (State.FAILED, "poll")
    assert "kept the results of all its calls" in story.run.reason


def test_a_timeout_is_replayed_in_a_loop_that_makes_no_call(story):
    story.start("""
        @task
        def root(folder, x):
            with contextlib.suppress(TimeoutError):
                asyncio.run(asyncio.wait_for(wait_for("ok"), 0.05))
            wait_for("go").result()
    """)
    story.restart_at("go")
    assert (story.finish(go=1), story.warnings) == (State.COMPLETED, "")


@pytest.mark.parametrize("end", ["stop", "cancel"])
def test_a_paused_run_cleans_up_when_it_is_ended(story, end):
    story.start(CLEANUP.format(cleanup="act(folder, 'close')"))
    story.reach("never")
    story.run.pause()
    story.mesh.work_until(lambda: all(core.owner.paused for core in story.mesh.cores.values()))
    getattr(story.run, end)()
    story.finish()
    assert story.effects == "close"


def test_an_answer_that_was_sent_in_time_wins_although_its_caller_was_down(story):
    story.start("""
        @task
        async def root(folder, x):
            if Path(folder, "is late").exists():
                time.time = lambda real_time=time.time: real_time() + 4 * 86400
            return await asyncio.wait_for(wait_for("ok"), 3 * 86400)
    """)
    story.reach("ok")
    (story.ledger.folder / "is late").touch()
    story.restart_at("ok")
    assert (story.finish(ok=7), story.warnings) == (State.COMPLETED, "")


@pytest.mark.parametrize("is_removed", [False, True])
def test_calls_that_update_one_database_do_not_invalidate_each_other_in_a_retry(story, is_removed):
    story.start("""
        import sqlite3

        @task
        def pay(folder, number, *, context):
            with contextlib.closing(sqlite3.connect(folder + "/shop.db")) as database:
                database.execute(f"create table payment{number} (amount)")
            write(folder, context, "pay")

        @task
        def root(folder, x):
            for number in range(2):
                pay(folder, number).result()
            assert "broken" == "fixed"
    """)
    story.finish()
    if is_removed:
        (story.ledger.folder / "shop.db").unlink()
    assert story.retry("broken", "fixed") is State.COMPLETED
    assert story.effects.count("pay") == 2 + 2 * is_removed
    assert ("shop.db is gone" in story.warnings) == is_removed
