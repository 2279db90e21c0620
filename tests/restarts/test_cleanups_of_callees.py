"""A called task may clean up for the calls that its caller has made before it."""

from dataclasses import dataclass
from pathlib import Path

import pytest

from meshflow.errors import UsageError
from meshflow.processes.runner.own_cleanup import cleanup_in_callee
from meshflow.protocol.outcomes import Topic
from meshflow.protocol.records import State
from tests.restarts.programs import HEADER, LEAVES, open_tasks

ORDER = """
def count(folder, effect):
    return Path(folder, "ledger").read_text().count(": " + effect)

@task
def ship(folder, is_flaky=True, *, context):
    write(folder, context, "ship")
    if is_flaky and count(folder, "refund") == 0:
        raise Declined

@task
def once(folder, *, context):
    write(folder, context, "glitch")
    assert count(folder, "glitch") > 1

@task
def inner(folder, is_flaky=True):
    {inner}

@task
def middle(folder):
    return inner(folder).result()

@task
def fails_beside(folder):
    call = inner(folder)
    if wait_for("fail").result():
        raise Declined
    call.result()

@task(retries={retries}, timeout=1e6)
def root(folder, x):
    {body}
"""
REFUND = "act(folder, 'refund').result()"
SHIP = "ship(folder, is_flaky).result()"
REFUNDS = f"try: {SHIP}\n    except Declined: {REFUND}; raise"
WAITS = (
    f"try: count(folder, 'refund') or wait_for('never').result()\n    except BaseException: {REFUND}; raise\n    {SHIP}"
)
CHARGE = "act(folder, 'charge').result()\n    "


def finish_with_retry(story, retries):
    if not retries:
        assert story.finish() is not State.COMPLETED
        story.retry()
    return story.finish(), story.effects, story.warnings


@pytest.mark.parametrize("retries", [0, 1])
@pytest.mark.parametrize("call", ["inner(folder).result()", "middle(folder).result()"])
@pytest.mark.parametrize(
    ("inner", "effects"),
    [
        (REFUNDS, "charge ship refund charge ship"),
        (f"try: {SHIP}\n    finally: {REFUND}", "charge ship refund charge ship refund"),
        (f"if not count(folder, 'refund'): {REFUND}; raise Declined\n    {SHIP}", "charge refund charge ship"),
        (f"act(folder, 'label').result()\n    {REFUNDS}", "charge label ship refund charge label ship"),
    ],
)
def test_the_caller_starts_afresh(story, retries, call, inner, effects):
    story.start(ORDER.format(retries=retries, inner=inner, body=CHARGE + call))
    assert finish_with_retry(story, retries) == (State.COMPLETED, effects, "")


@pytest.mark.parametrize("retries", [0, 1])
@pytest.mark.parametrize(
    ("inner", "effects", "is_reported"),
    [
        (REFUNDS, "ship ship refund ship", True),
        (
            "with locked(folder): is_flaky and once(folder).result()",
            "lock unlock lock glitch unlock lock glitch unlock",
            False,
        ),
    ],
)
def test_the_rounds_of_a_loop_over_one_task_are_kept(story, retries, inner, effects, is_reported):
    story.start(
        ORDER.format(retries=retries, inner=inner, body="inner(folder, False).result(); inner(folder).result()")
    )
    assert finish_with_retry(story, retries)[:2] == (State.COMPLETED, effects)
    assert ("after their own clean-up" in story.warnings) == is_reported


@pytest.mark.parametrize("retries", [0, 1])
def test_a_failure_that_the_caller_has_moved_past_is_replayed(story, retries):
    body = CHARGE + "with contextlib.suppress(Declined): inner(folder).result()\n    "
    body += "act(folder, 'mail').result(); once(folder).result()"
    story.start(ORDER.format(retries=retries, inner=REFUNDS, body=body))
    assert finish_with_retry(story, retries) == (State.COMPLETED, "charge ship refund mail glitch glitch", "")


@pytest.mark.parametrize("retries", [0, 1])
def test_the_cleanup_of_an_earlier_attempt_at_the_callee_counts(story, retries):
    inner = f"assert count(folder, 'refund') != 1 or count(folder, 'charge') > 1\n    {REFUNDS}"
    story.start(ORDER.format(retries=retries, inner=inner, body=CHARGE + "inner.options(retries=1)(folder).result()"))
    assert finish_with_retry(story, retries) == (State.COMPLETED, "charge ship refund charge ship", "")


@pytest.mark.parametrize("retries", [0, 1])
def test_the_cleanup_of_a_called_workflow_counts(story, retries):
    Path("library.py").write_text(
        HEADER + LEAVES + "@workflow\ndef measure(folder):\n"
        "    try: return glitch_once(folder, after=act(folder, 'label'))\n    finally: act(folder, 'refund')"
    )
    body = CHARGE + "library.measure(folder).result()"
    story.start("import library" + ORDER.format(retries=retries, inner="pass", body=body))
    _, effects, warnings = finish_with_retry(story, retries)
    assert (effects, warnings) == ("charge label glitch refund charge label glitch refund", "")


@pytest.mark.parametrize("retries", [0, 1])
def test_the_cleanup_of_a_cancelled_callee_counts(story, retries):
    body = CHARGE + "call = inner(folder)\n    "
    body += "if wait_for('cancel').result(): call.cancel(); raise Declined\n    call.result()"
    story.start(ORDER.format(retries=retries, inner=WAITS, body=body))
    story.reach("never")
    story.run.send("cancel", True)
    if not retries:
        story.finish()
        story.run = story.run.retry()
    assert (story.finish(cancel=False), story.effects) == (State.COMPLETED, "charge refund charge ship")


@pytest.mark.parametrize("retries", [0, 1])
@pytest.mark.parametrize("delay", ["", "sleep(30).result(); "])
@pytest.mark.parametrize(
    "call",
    [
        "inner(folder).result()",
        "middle(folder).result()",
        "inner(folder); count(folder, 'refund') or wait_for('other').result()",
    ],
)
def test_the_cleanup_after_a_timeout_of_the_caller_counts(story, retries, delay, call):
    story.start(ORDER.format(retries=retries, inner=WAITS.replace(REFUND, delay + REFUND), body=CHARGE + call))
    story.reach("never")
    story.mesh.time_out()
    assert finish_with_retry(story, retries) == (State.COMPLETED, "charge refund charge ship", "")


def test_at_most_once_refuses(story):
    body = "act.options(at_most_once=True)(folder, 'charge').result(); inner(folder).result()"
    story.start(ORDER.format(retries=1, inner=REFUNDS, body=body))
    assert (story.finish(), story.effects) == (State.FAILED, "charge ship refund")
    assert "Declined (not retried" in story.run.reason
    with pytest.raises(UsageError, match="at_most_once"):
        story.retry()


@pytest.mark.parametrize("action", ["stop", "cancel", "time out"])
@pytest.mark.parametrize("callee", ["inner", "middle", "fails_beside"])
def test_inner_cleanups_come_first(story, action, callee):
    inner = "try: wait_for('never').result()\n    finally: act(folder, 'park').result(); " + REFUND
    body = f"try: {callee}(folder).result()\n    finally: act(folder, 'close').result()"
    story.start(ORDER.format(retries=0, inner=inner, body=body))
    story.reach("never")
    {"stop": story.run.stop, "cancel": story.run.cancel, "time out": story.mesh.time_out}[action]()
    story.finish()
    assert (story.effects, story.warnings) == ("park refund close", "")


@pytest.mark.parametrize("retries", [0, 1])
def test_a_failed_call_waits_for_the_cleanup_of_its_open_calls(story, retries):
    inner = WAITS.replace(REFUND, "sleep(30).result(); " + REFUND)
    story.start(ORDER.format(retries=retries, inner=inner, body=CHARGE + "fails_beside(folder).result()"))
    story.reach("never")
    story.run.send("fail", True)
    if not retries:
        story.finish()
        story.run = story.run.retry()
    assert (story.finish(fail=False), story.effects) == (State.COMPLETED, "charge refund charge ship")


@pytest.mark.parametrize("retries", [0, 1])
def test_a_fallback_of_the_callee_only_warns(story, retries):
    inner = "try: decline(folder).result()\n    except Declined: act(folder, 'mail').result()\n    "
    inner += "once(folder).result()"
    story.start(ORDER.format(retries=retries, inner=inner, body=CHARGE + "inner(folder).result()"))
    state, effects, warnings = finish_with_retry(story, retries)
    assert (state, effects.count("charge")) == (State.COMPLETED, 1)
    assert "after their own clean-up" in warnings


@pytest.mark.parametrize("inner", ["monitor(folder).result()", "with open(os.devnull): monitor(folder).result()"])
def test_a_stopping_run_lets_a_cleanup_cancel_a_monitor(story, inner):
    body = "call = middle(folder)\n    try: wait_for('never').result()\n    "
    body += "finally: call.cancel(); act(folder, 'close').result()"
    monitor = "@task\ndef monitor(folder, *, context):\n    write(folder, context, 'watch'); time.sleep(1e6)\n"
    story.start(monitor + ORDER.format(retries=0, inner=inner, body=body))
    story.mesh.work_until(lambda: story.effects == "watch")
    story.run.stop()
    story.finish()
    assert story.effects == "watch close"


def test_a_failed_task_in_a_cleanup_cancels_its_calls(story):
    inner = "wait_for('never'); decline(folder).result()"
    body = "try: pass\n    finally:\n        with contextlib.suppress(Declined): inner(folder).result()"
    story.start(ORDER.format(retries=0, inner=inner, body=body))
    assert story.finish() is State.COMPLETED


def test_a_callee_cleans_up_although_its_restarted_caller_has_failed_before_the_call(story):
    inner = "try: act(folder, 'open').result(); wait_for('never').result()\n    finally: sleep(30).result(); " + REFUND
    body = "with contextlib.suppress(Declined): lost(folder).result()\n    act(folder, 'close').result()"
    lost = "@task\ndef lost(folder):\n    if count(folder, 'open'): raise Declined\n    inner(folder).result()\n"
    story.start(lost + ORDER.format(retries=0, inner=inner, body=body))
    story.restart_at("never")
    assert (story.finish(), story.effects) == (State.COMPLETED, "open refund close")


def test_debug_replays_a_call_that_has_waited_for_a_cleanup(story):
    body = "try: fails_beside(folder).result()\n    except Declined: raise OSError('has caught it')"
    story.start(ORDER.format(retries=0, inner=WAITS, body=body))
    story.reach("never")
    assert story.finish(fail=True) is State.FAILED
    with pytest.raises(OSError, match="has caught it"):
        story.run.debug("root")


@pytest.mark.parametrize("call", ["expose(folder)", "expose.map([folder])", "middle(folder)"])
@pytest.mark.parametrize("cancels_run", [False, True])
def test_a_cancelled_task_finishes_its_own_cleanup_first(story, call, cancels_run):
    expose = """
@task
def expose(folder, *, context):
    try:
        write(folder, context, "expose")
        time.sleep(1e6)
    finally:
        time.sleep(0.3)
        write(folder, context, "halt")
"""
    body = f"call = {call}\n    try: wait_for('go').result(); call.cancel()\n    finally: act(folder, 'close').result()"
    story.start(expose + ORDER.format(retries=0, inner="expose(folder).result()", body=body))
    story.mesh.work_until(lambda: story.effects == "expose")
    if cancels_run:
        story.run.cancel()
    else:
        story.run.send("go", 1)
    story.finish()
    assert story.effects == "expose halt close"


@pytest.mark.parametrize("call", ["library.measure(folder)", "inner(folder)"])
@pytest.mark.parametrize("action", ["cancel the call", "time out", "stop", "cancel"])
def test_a_cancelled_workflow_cleans_up_unless_its_run_is_cancelled(story, call, action):
    Path("library.py").write_text(
        HEADER + LEAVES + "@workflow\ndef measure(folder):\n"
        "    try: return act(folder, 'expose', after=[act(folder, 'cool'), wait_for('never')])\n"
        "    finally: act(folder, 'warm')"
    )
    body = f"call = {call}\n    try: wait_for('go').result(); call.cancel()\n    finally: act(folder, 'close').result()"
    story.start("import library" + ORDER.format(retries=0, inner="library.measure(folder).result()", body=body))
    story.mesh.work_until(lambda: story.effects == "cool" and "act" not in open_tasks(story.run))
    actions = {"time out": story.mesh.time_out, "stop": story.run.stop, "cancel": story.run.cancel}
    actions.get(action, lambda: story.run.send("go", 1))()
    story.finish()
    assert story.effects == ("cool close" if action == "cancel" else "cool warm close")
    assert ("not wait for the clean-up" in story.warnings) == (action == "cancel")


SLOW_TO_STOP = """
@task
def expose(folder, number, *, context):
    try:
        write(folder, context, "expose")
        time.sleep(1e6)
    finally:
        {cleanup}
"""


def test_calls_that_are_cancelled_in_a_loop_clean_up_together(story):
    cleanup = "write(folder, context, 'halt')\n        while count(folder, 'halt') < 2: time.sleep(0.01)\n        "
    body = "calls = [expose(folder, 1), expose(folder, 2)]\n    "
    body += "while count(folder, 'expose') < 2: act(folder, 'look').result()\n    "
    body += "for call in calls: call.cancel()\n    act(folder, 'close').result()"
    source = SLOW_TO_STOP.format(cleanup=cleanup + "write(folder, context, 'safe')")
    story.mesh.start("task")
    story.start(source + ORDER.format(retries=0, inner="pass", body=body))
    assert story.finish() is State.COMPLETED
    assert story.effects.replace("look ", "") == "expose expose halt halt safe safe close"


def test_a_cleanup_that_is_the_first_call_of_a_cancelled_task_is_reported(story):
    body = "call = expose(folder, 1); wait_for('go').result(); call.cancel(); act(folder, 'close').result()"
    source = SLOW_TO_STOP.format(cleanup="act(folder, 'halt').result()")
    story.start(source + ORDER.format(retries=0, inner="pass", body=body))
    story.mesh.work_until(lambda: story.effects == "expose")
    assert story.finish(go=1) is State.COMPLETED
    assert "did not wait for the clean-up of 'expose'" in story.warnings


def test_the_cleanup_of_a_called_workflow_waits_for_its_running_task_in_a_stopping_run(story):
    Path("library.py").write_text(
        HEADER + LEAVES + "import time\n@task\ndef expose(folder, *, context):\n    write(folder, context, 'expose')\n"
        "    while not os.path.exists(folder + '/stopped'): time.sleep(0.01)\n"
        "    time.sleep(0.5); write(folder, context, 'done')\n"
        "@workflow\ndef measure(folder):\n    try: return act(folder, 'read', after=expose(folder))\n"
        "    finally: act(folder, 'warm')"
    )
    story.mesh.start("task")
    story.start("import library" + ORDER.format(retries=0, inner="pass", body="library.measure(folder).result()"))
    story.mesh.work_until(lambda: story.effects == "expose")
    story.run.stop()
    (story.ledger.folder / "stopped").touch()
    assert (story.finish(), story.effects) == (State.STOPPED, "expose done warm")


HANGING = """
import time

@task
def hang(folder, *, context):
    write(folder, context, "hang")
    time.sleep(1e6)

@workflow
def measure(folder):
    try: return {work}
    finally: {cleanup}
"""


@pytest.mark.parametrize("block", ["{}", "try: {}\n    finally: act(folder, 'off').result()"])
def test_a_cancelled_run_reports_the_running_cleanup_of_a_called_workflow(story, block):
    Path("library.py").write_text(HEADER + LEAVES + HANGING.format(work="act(folder, 'open')", cleanup="hang(folder)"))
    body = block.format("library.measure(folder).result()")
    story.start("import library" + ORDER.format(retries=0, inner="pass", body=body))
    story.mesh.work_until(lambda: story.effects == "open hang")
    story.run.cancel()
    story.finish()
    assert [(note.topic, note.detail) for note in story.run.view().outcome.notes] == [
        (Topic.UNFINISHED_CLEANUP, "'hang'")
    ]


def test_the_cleanup_of_a_cancelled_workflow_may_overlap_its_running_task(story):
    Path("library.py").write_text(HEADER + LEAVES + HANGING.format(work="hang(folder)", cleanup="act(folder, 'close')"))
    body = "call = library.measure(folder); wait_for('go').result(); call.cancel(); act(folder, 'off').result()"
    story.start("import library" + ORDER.format(retries=0, inner="pass", body=body))
    story.mesh.work_until(lambda: story.effects == "hang")
    assert story.finish(go=1) is State.COMPLETED
    assert "may have begun before these cancelled tasks had ended: 'hang'" in story.warnings


SLOW_TO_END = """
@task
def expose(folder, *, context):
    try:
        write(folder, context, "expose")
        time.sleep(1e6)
    finally:
        write(folder, context, "ending")
        while not Path(folder, "ended").exists():
            time.sleep(0.01)

@task
def root(folder, x):
    try:
        call = expose(folder)
        wait_for("go").result()
        call.cancel()
    finally:
        act(folder, "close").result()
"""


def test_a_new_owner_reports_a_cancelled_task_that_still_runs(story):
    [owner] = story.mesh.cores.keys() - {story.worker}
    story.start(SLOW_TO_END)
    story.mesh.work_until(lambda: story.effects == "expose")
    story.run.send("go", True)
    story.mesh.work_until(lambda: story.effects == "expose ending")
    story.mesh.kill(owner)
    story.mesh.start("workflow", "dag")
    story.mesh.work_until(lambda: "close" in story.effects)
    (story.ledger.folder / "ended").touch()
    assert story.finish() is State.COMPLETED
    assert "may have begun before these cancelled tasks had ended: 'expose'" in story.warnings


def test_a_dataclass_is_no_cleanup():
    @dataclass
    class Reading:
        numbers: list

    assert cleanup_in_callee(lambda: Reading([1])) == ""
