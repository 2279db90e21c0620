"""Which calls `retries=` and `meshflow retry` keep, and which they repeat."""

from pathlib import Path

import pytest

from meshflow.errors import UsageError
from meshflow.protocol.records import State
from tests.restarts.programs import HEADER, LEAVES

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
    assert "after the calls that followed their failures: 'glitch_once" in story.warnings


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
    assert story.effects == "lock expose unlock analyze lock expose unlock analyze"


@pytest.mark.parametrize("options", ["", "at_most_once=True"])
@pytest.mark.parametrize("edit", [('"pick")', '"PICK".lower())'), ("pick(folder, 1)", "pick(folder, 2)")])
def test_a_refused_retry_refunds_no_shipped_order(story, options, edit):
    story.start(f"""
        @task({options})
        def pick(folder, count, *, context):
            write(folder, context, "pick")

        @task
        def pack(folder):
            with {"contextlib.nullcontext" if options else "locked"}(folder):
                pick(folder, 1).result()

        @task
        def root(folder, x):
            act(folder, "charge").result()
            try:
                pack(folder).result()
            except BaseException:
                act(folder, "refund").result()
                raise
    """)
    story.finish()
    effects = story.effects
    assert story.retry(*edit) is State.ABORTED
    assert (story.effects, story.warnings) == (effects, "")
    story.retry(rerun_at_most_once=True)
    assert (story.run.state, story.effects) == (State.COMPLETED, effects + effects.removeprefix("charge"))


def test_an_edit_after_the_cleanup_of_a_completed_caller_keeps_its_calls(story):
    story.start(COMPLETED)
    story.finish()
    story.retry("analyze", "plot")
    assert story.effects == "lock expose unlock analyze plot"
    story.retry(again="expose")
    assert story.effects.endswith("plot lock expose unlock plot")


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
    assert "a clean-up failed: 'decline'" in story.warnings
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


def test_a_retry_names_a_finished_call_that_it_repeats_after_an_edit(story):
    story.start("""
        def amount(): return 1

        @task
        def pay(): return amount()

        @task
        def root(folder, x):
            assert pay().result() == 2
    """)
    story.finish()
    assert story.retry("return 1", "return 2") is State.COMPLETED
    assert "repeated finished calls: 'pay' (its code has changed)" in story.warnings


def test_a_retry_that_makes_no_new_call_says_so(story):
    story.start(CAUGHT.format(retries=1, body="assert not act(folder, 'poll').result()"))
    assert (story.finish(), story.effects) == (State.FAILED, "poll")
    assert "kept the results of all its calls" in story.run.reason


@pytest.mark.parametrize(("count", "said"), [(0, ""), (1, "repeated 'act'"), (3, "repeated 'act' and 2 more")])
def test_a_retry_names_the_calls_that_it_has_kept(story, count, said):
    body = f"for step in range({count}): act(folder, str(step)).result()\n    return flaky(folder, 'ship')"
    story.start(CAUGHT.format(retries=1, body=body))
    assert story.finish() is State.COMPLETED
    (root,) = [task for dag in story.run.view().dags.values() for task in dag.tasks if task.name == "root"]
    assert root.reason.partition("its retry has not ")[2] == said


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


OWN_CLEANUP = """
import importlib, logging, sys
from meshflow import wait

def close(folder):
    Path(folder, "shutter").write_text("closed")

@contextlib.contextmanager
def opened(folder):
    act(folder, "open").result()
    try:
        yield
    finally:
        close(folder)

def expose(folder):
    glitch_once(folder).result()

def is_first(folder):
    flag = Path(folder, "tried")
    return not flag.exists() and not flag.touch()

def abort(folder):
    close(folder)
    raise OSError

def attempt(folder):
    try:
        expose(folder)
        close.is_exposed = True
    except Declined:
        return False
    return True

def attempt_or_close(folder):
    try:
        expose(folder)
    except Declined:
        close(folder)
        return False
    return True

def check(folder):
    if is_first(folder):
        close(folder)
        return False
    return True

@contextlib.contextmanager
def guard(folder):
    try: yield
    finally: close(folder)

def twice(x):
    return 2 * abs(x)

class Shutter:
    def __init__(self, folder): self.folder = folder
    def __enter__(self): pass
    def __exit__(self, *_): self.shut()
    def __setitem__(self, *_): self.shut()
    def shut(self): close(self.folder)

@task
def inner(folder):
    try: expose(folder)
    finally: close(folder)

@task
def leaf(folder):
    try: 1 / (not is_first(folder))
    finally: close(folder)

@task
def leaf_with_block(folder):
    with guard(folder): 1 / (not is_first(folder))

@task
def aborting_leaf(folder):
    if is_first(folder): abort(folder)

@task
def checking_leaf(folder):
    is_bad = is_first(folder)
    if is_bad: close(folder)
    assert not is_bad

@task
def validating_leaf(folder):
    if not folder: raise ValueError
    close(folder)
    if is_first(folder): raise OSError

@task
def slow_leaf(folder):
    try: work(folder)
    finally: close(folder)

@task
def closes_its_file(folder):
    file = open(os.devnull)
    try: 1 / (not is_first(folder))
    finally: file.close()

@task
def plain_leaf(folder):
    close(folder)
    with open(os.devnull):
        if is_first(folder): raise OSError

@task
def fails_before_its_call(folder):
    try: 1 / (not is_first(folder)); act(folder, "expose").result()
    finally: close(folder)

def shut(folder):
    act(folder, "shut")

@task
def cleans_up_by_call(folder):
    act(folder, "unlock").result()
    try: expose(folder)
    finally: shut(folder)

async def guarded(folder):
    async def watch():
        try: await asyncio.Event().wait()
        finally: close(folder)
    watching = asyncio.create_task(watch())
    await asyncio.sleep(0)
    await glitch_once(folder)

def work(folder):
    if is_first(folder):
        time.sleep(30)

@task(retries={retries})
def root(folder, x):
    {body}
"""
OPEN = "act(folder, 'open').result()\n    "


@pytest.mark.parametrize("retries", [0, 1])
@pytest.mark.parametrize(
    ("body", "is_reported"),
    [
        (OPEN + "if is_first(folder):\n        close(folder)\n        raise OSError", True),
        (OPEN + "is_bad = is_first(folder)\n    close(folder)\n    if is_bad: raise OSError", True),
        (OPEN + "if is_first(folder): abort(folder)", True),
        (OPEN + "close.position = 0\n    assert not is_first(folder)", True),
        (OPEN + "is_exposed = attempt(folder)\n    close(folder)\n    if not is_exposed: raise OSError", True),
        (OPEN + "is_exposed = attempt(folder)\n    close(folder)\n    x = 1 / is_exposed", True),
        (OPEN + "if not attempt_or_close(folder): raise OSError", True),
        (OPEN + "h = glitch_once(folder)\n    wait([h])\n    close(folder)\n    h.result()", True),
        (OPEN + "h = glitch_once(folder)\n    wait([h])\n    close(folder)\n    return h", True),
        (
            OPEN
            + "try: expose(folder); return\n    except Declined as e: saved = e\n    close(folder)\n    raise saved",
            True,
        ),
        (OPEN + "if is_first(folder): close(folder); sys.exit('no beam')", True),
        (OPEN + "if not check(folder): raise OSError", True),
        ("name = 'json' + '.absent' * is_first(folder)\n    " + OPEN + "importlib.import_module(name)", False),
        (OPEN + "reply = os.system('true')\n    if is_first(folder): raise OSError", True),
        (OPEN + "if is_first(folder): lamp = os.open(folder, 0); raise OSError", True),
        (OPEN + "size = os.stat(folder)\n    if is_first(folder): raise OSError(os.fspath(folder))", False),
        (OPEN + "try: return glitch_once(folder)\n    finally: close(folder)", True),
        (OPEN + "try: expose(folder)\n    finally: Shutter(folder)['state'] = 0", True),
        (OPEN + "try: expose(folder)\n    finally: print(Shutter(folder).shut())", True),
        (OPEN + "inner(folder).result()", True),
        (OPEN + "leaf(folder).result()", True),
        (OPEN + "return leaf(folder)", True),
        (OPEN + "leaf(folder)", True),
        (OPEN + "leaf.map([folder]).result()", True),
        (OPEN + "leaf_with_block(folder).result()", True),
        (OPEN + "aborting_leaf(folder).result()", True),
        (OPEN + "fails_before_its_call(folder).result()", True),
        (OPEN + "checking_leaf(folder).result()", True),
        (OPEN + "validating_leaf(folder).result()", False),
        (OPEN + "plain_leaf(folder).result()", False),
        (OPEN + "closes_its_file(folder).result()", False),
        (OPEN + "file = open(os.devnull, 'w')\n    try: expose(folder)\n    finally: file.write('close')", True),
        ("cleans_up_by_call(folder).result()", False),
        ("leaf(folder).result()", False),
        ("is_first(folder); leaf(folder).result(); expose(folder)", False),
        (OPEN + "try: expose(folder)\n    finally: print('close', file=open(os.devnull, 'w'))", True),
        (OPEN + "try: expose(folder)\n    finally: print('over', file=sys.stderr, flush=True)", False),
        (OPEN + "try: int('x' * is_first(folder) or 0)\n    except ValueError: close(folder); return 1 / 0", True),
        (OPEN + "try: y = int('x' * is_first(folder) or 0)\n    except ValueError: close(folder)\n    return y", True),
        ("try: int(x)\n    except ValueError: close(folder)\n    " + OPEN + "1 / (not is_first(folder))", False),
        ("with Shutter(folder): act(folder, 'open').result(); expose(folder)", True),
        (OPEN + "asyncio.run(guarded(folder))", True),
        (OPEN + "try: expose(folder)\n    finally: print(twice(1))", True),
        ("with guard(folder): act(folder, 'open').result(); expose(folder)", True),
        (OPEN + "try: expose(folder)\n    finally: sys.stdout.flush()", False),
        (OPEN + "try: expose(folder)\n    except Declined as error: error.add_note('x'); raise", False),
        (OPEN + "if is_first(folder): raise OSError\n    close(folder)", False),
        ("close(folder)\n    " + OPEN + "if is_first(folder): raise OSError", False),
        (OPEN + "[].append(1)\n    print(1)\n    time.sleep(0)\n    if is_first(folder): raise OSError", False),
        (OPEN + "close(folder)\n    x = 1 / (not is_first(folder))", False),
        (OPEN + "if not attempt(folder): raise OSError", False),
        (OPEN + "for h in [act(folder, 'a'), glitch_once(folder)]: close(h.result() and folder or folder)", False),
        (OPEN + "expose(folder)\n    close(folder)", False),
        (OPEN + "try: expose(folder)\n    finally: close(folder)", True),
        (OPEN + "try: expose(folder)\n    finally: close.position = 0", True),
        (OPEN + "try: expose(folder)\n    except Declined:\n        close(folder)\n        raise", True),
        (OPEN + "try: expose(folder)\n    except Declined:\n        close(folder)\n        raise OSError()", True),
        (OPEN + "try: expose(folder)\n    except Declined: close(folder); raise", True),
        ("with opened(folder): expose(folder)", True),
        (OPEN + "with contextlib.ExitStack() as stack: stack.callback(close, folder); expose(folder)", True),
        ("try: expose(folder)\n    finally: close(folder)", False),
        (OPEN + "try: expose(folder)\n    finally: print(len(folder))", False),
        (OPEN + "try: expose(folder)\n    except Declined:\n        logging.exception('')\n        raise", False),
        (OPEN + "try: expose(folder)\n    except Declined as error: raise OSError(str(error))", False),
        (OPEN + "try: expose(folder)\n    except OSError: close(folder)", False),
        (OPEN + "with open(os.devnull): expose(folder)", False),
        (OPEN + "expose(folder)\n    try: x = 1 / 2\n    finally: close(folder)", False),
    ],
)
def test_a_cleanup_without_a_call_is_reported(story, retries, body, is_reported):
    story.start(OWN_CLEANUP.format(retries=retries, body=body))
    assert story.finish() is (State.COMPLETED if retries else State.FAILED)
    assert ("may have cleaned up in its own code" in story.warnings) == is_reported
    assert ("of flow.py" in story.warnings) == is_reported
    assert story.effects.count("open") <= 1
    if not retries:
        assert any("in its own code" in doubt for doubt in story.run.plan_retry().doubts) == is_reported


def test_the_cleanup_of_a_callee_does_not_hide_that_of_its_caller(story):
    story.start(OWN_CLEANUP.format(retries=0, body=OPEN + "try: leaf(folder).result()\n    finally: close(folder)"))
    story.finish()
    assert story.warnings.count("of flow.py") == 2


def test_the_cleanup_of_a_cancelled_call_is_reported(story):
    story.start(OWN_CLEANUP.format(retries=0, body=OPEN + "asyncio.run(asyncio.wait_for(slow_leaf(folder), 0.5))"))
    assert story.finish() is State.FAILED
    assert "may have cleaned up in its own code" in story.warnings


def test_a_cleanup_without_a_call_is_reported_after_a_cancellation(story):
    story.start(OWN_CLEANUP.format(retries=0, body="with opened(folder): wait_for('never').result()"))
    story.reach("never")
    story.run.cancel()
    assert story.finish() is State.CANCELLED
    assert "may have cleaned up in its own code" in story.warnings


@pytest.mark.parametrize(
    ("body", "is_reported"),
    [
        (OPEN + "try: work(folder)\n    finally: act(folder, 'shut').result(); close(folder)", False),
        (OPEN + "try: work(folder)\n    finally: close(folder); act(folder, 'shut').result()", True),
        ("with locked(folder): work(folder)", False),
        (OPEN + "try: work(folder)\n    except Exception: close(folder); raise", False),
        (OPEN + "try: work(folder)\n    except BaseException: close(folder); raise", True),
    ],
)
def test_a_stopped_node_reports_only_the_cleanup_before_the_refused_call(story, body, is_reported):
    story.start(OWN_CLEANUP.format(retries=0, body=body))
    story.mesh.work_until((story.ledger.folder / "tried").exists)
    story.mesh.terminate(story.worker)
    story.mesh.start("task")
    assert story.finish() is State.COMPLETED
    assert ("in its own code" in story.warnings) == is_reported


@pytest.mark.parametrize(
    ("cleanup", "rounds", "is_reported"),
    [
        ("close(folder)", 2, True),
        ("close(folder)", 1, False),
        ("print(1)", 2, False),
        ("act(folder, 'shut')", 2, False),
    ],
)
def test_a_restart_reports_the_repeated_cleanup_of_an_earlier_round(story, cleanup, rounds, is_reported):
    body = f"""for left in reversed(range({rounds})):
        act(folder, 'open').result()
        try:
            act(folder, 'expose').result()
            left or wait_for('go').result()
        finally:
            {cleanup}"""
    story.start(OWN_CLEANUP.format(retries=0, body=body))
    story.restart_at("go")
    assert story.finish(go=1) is State.COMPLETED
    assert ("in its own code" in story.warnings) == is_reported


@pytest.mark.parametrize(
    ("cleanup", "is_reported"),
    [
        ("close(folder)", True),
        ("lamp = os.open(folder, 0)", True),
        ("print(1)", False),
        ("size = len(folder)", False),
        ("act(folder, 'shut')", False),
    ],
)
def test_the_plan_of_a_retry_reports_a_cleanup_that_has_ended_normally(story, cleanup, is_reported):
    body = OPEN + f"try: act(folder, 'expose').result()\n    finally: {cleanup}\n    glitch_once(folder).result()"
    story.start(OWN_CLEANUP.format(retries=0, body=body))
    assert story.finish() is State.FAILED
    assert "in its own code" not in story.warnings
    assert any("in its own code" in doubt for doubt in story.run.plan_retry().doubts) == is_reported


def test_a_retry_repeats_a_cancelled_call_that_no_call_has_overtaken_as_plain_python_does(story):
    body = "with contextlib.suppress(TimeoutError): "
    body += "asyncio.run(asyncio.wait_for(once_running(visa(folder), folder), 0.5))\n"
    body += "    flaky(folder, 'cash').result()"
    counting = GIVEN_UP.replace('"visa" not in Path(folder, "ledger").read_text()', "visas(folder) <= cashes(folder)")
    counting += """
def visas(folder): return Path(folder, "ledger").read_text().count(": visa")
def cashes(folder): return Path(folder, "ledger").read_text().count(": cash")
"""
    story.start(counting + CAUGHT.format(retries=1, body=body))
    assert (story.finish(), story.effects, story.warnings) == (State.COMPLETED, "visa cash visa cash", "")


def test_a_fresh_start_follows_a_cleanup_that_sleeps(story):
    story.start("""
        @task
        def monitor(folder):
            try:
                wait_for("never").result()
            finally:
                sleep(1)
                act(folder, "off").result()

        @task(retries=1)
        def root(folder, x):
            call = monitor(folder)
            sleep(5)
            with locked(folder):
                pass
            glitch_once(folder).result()
            call.cancel()
    """)
    assert (story.finish(), story.effects) == (State.COMPLETED, "lock unlock glitch off lock unlock glitch off")


REJECTED = """
def reject(folder):
    act(folder, "refund").result()
    raise Declined

@task(retries={retries})
def root(folder, x):
    act(folder, "charge").result()
    if "refund" not in Path(folder, "ledger").read_text():
        {rejection}
    act(folder, "ship").result()
"""


@pytest.mark.parametrize("retries", [0, 1])
@pytest.mark.parametrize("rejection", ["act(folder, 'refund').result(); raise Declined", "reject(folder)"])
def test_a_call_on_the_way_to_a_raise_cleans_up(story, retries, rejection):
    story.start(REJECTED.format(retries=retries, rejection=rejection))
    if not retries:
        story.finish()
        story.retry()
    assert (story.finish(), story.effects) == (State.COMPLETED, "charge refund charge ship")


def test_a_caller_that_always_raises_has_not_cleaned_up(story):
    story.start(CAUGHT.format(retries=0, body="act(folder, 'charge').result(); raise Declined"))
    story.finish()
    assert (story.retry("result(); raise Declined", "result()"), story.effects) == (State.COMPLETED, "charge")


SIBLINGS = """
@task(at_most_once=True)
def pick(folder):
    return 1

@task
def order(folder):
    act(folder, "charge").result()
    try:
        for step in range(5):
            act(folder, "pack").result()
    except BaseException:
        act(folder, "refund").result()
        raise
    return 1

@task
def root(folder, x):
    call = order(folder)
    for step in range({delay}):
        act(folder, "look").result()
    return pick(folder).result() + call.result()
"""


@pytest.mark.parametrize("delay", [2, 3])
def test_a_refusal_refunds_no_order_beside_it(story, delay):
    story.start(SIBLINGS.format(delay=delay))
    story.finish()
    effects = story.effects
    assert (story.retry("return 1", "return 2"), story.effects) == (State.ABORTED, effects)


def test_a_stopped_retry_refunds_no_order_that_it_is_replaying(story):
    story.start(SIBLINGS.format(delay=0).replace("pick(folder).result()", "0"))
    story.finish()
    effects = story.effects
    Path("flow.py").write_text(Path("flow.py").read_text().replace("return 1", "return 2"))
    story.run = story.run.retry()
    story.reach("act_3")
    story.run.stop()
    assert (story.finish(), story.effects) == (State.STOPPED, effects)


PRICED = """
@task
def price(folder):
    return 10

@task(at_most_once=True)
def ship(folder, amount, *, context):
    write(folder, context, "ship")

@task
def root(folder, x):
    {body}
"""


def test_a_refusal_after_a_repeated_call_skips_the_refund_and_warns(story):
    body = "act(folder, 'charge').result()\n    try: ship(folder, price(folder).result()).result()\n    "
    story.start(PRICED.format(body=body + "except BaseException: act(folder, 'refund').result(); raise"))
    story.finish()
    assert (story.retry("return 10", "return 20"), story.effects) == (State.ABORTED, "charge ship")
    assert "did not wait for the clean-up of 'root'" in story.warnings


def test_a_cleanup_repeats_with_a_warning_after_a_repeated_call(story):
    story.start(PRICED.format(body="price(folder).result()\n    try: pass\n    finally: act(folder, 'close').result()"))
    story.finish()
    assert (story.retry("return 10", "return 20"), story.effects) == (State.COMPLETED, "close close")
    assert "'act' (it cleans up after a repeated call)" in story.warnings


def test_a_retry_that_has_dropped_a_call_cleans_up_after_a_new_wait(story):
    body = "act(folder, 'charge').result(); decline(folder).result()\n    try: wait_for('ok').result()\n    "
    story.start(CAUGHT.format(retries=0, body=body + "finally: act(folder, 'refund').result()"))
    story.finish()
    Path("flow.py").write_text(Path("flow.py").read_text().replace("; decline(folder).result()", ""))
    story.run = story.run.retry()
    story.reach("ok")
    story.run.cancel()
    assert (story.finish(), story.effects) == (State.CANCELLED, "charge declined refund")
