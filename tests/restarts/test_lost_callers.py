"""Callers whose nodes or processes die."""

import pytest

from meshflow.protocol.records import State

ORDER = """
@task({options})
def root(folder, x):
    act(folder, "charge").result()
    try:
        {body}
    finally:
        act(folder, "close").result()
"""
SKIPPED = "tasks died, and may not have cleaned up: 'root'"


def kill_worker(story):
    story.mesh.kill(story.worker)
    story.worker = story.mesh.start("task")


def test_a_waiting_caller_survives_any_number_of_nodes(story):
    story.start(ORDER.format(options="", body="Path(folder, 'waits').touch(); wait_for('go').result()"))
    mark = story.ledger.folder / "waits"
    for _ in range(12):
        story.mesh.work_until(lambda: (mark.exists() and story.mesh.all_wait) or story.mesh.has_ended(story.run))
        mark.unlink(missing_ok=True)
        kill_worker(story)
    assert (story.finish(go=1), story.effects, story.warnings) == (State.COMPLETED, "charge close", "")


def test_a_caller_that_is_never_found_waiting_may_be_the_cause(story):
    story.start(ORDER.format(options="", body="wait_for('go'); Path(folder, 'works').touch(); time.sleep(60)"))
    mark = story.ledger.folder / "works"
    for _ in range(10):
        story.mesh.work_until(mark.exists)
        mark.unlink()
        kill_worker(story)
    assert story.finish() is State.FAILED
    assert SKIPPED in story.warnings


@pytest.mark.parametrize(("body", "is_reported"), [("os.kill(os.getpid(), 9)", True), ("1 / 0", False)])
def test_a_crashed_caller_has_not_cleaned_up(story, body, is_reported):
    story.start(ORDER.format(options="", body=body))
    assert story.finish() is State.FAILED
    assert (SKIPPED in story.warnings) == is_reported


def test_nor_has_a_lost_caller_that_may_run_only_once(story):
    story.start(ORDER.format(options="at_most_once=True", body="wait_for('go').result()"))
    story.restart_at("go")
    assert story.finish() is State.FAILED
    assert SKIPPED in story.warnings
