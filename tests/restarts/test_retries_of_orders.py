"""A retry of orders ships none unpaid, and settles none twice, unless it says so."""

from pathlib import Path

import pytest

from meshflow.protocol.records import State
from tests.restarts.programs import open_tasks

TASKS = """
@task
def refund(folder, order=""):
    act(folder, f"refund{order}").result()

@task
def ship(folder, order="", address="home", *, context):
    if address == "nowhere" or Path(folder, f"broken{order}").exists():
        raise Declined
    write(folder, context, f"ship{order}")
"""

REJECTED = """
@task
def root(folder, x):
    act(folder, "charge").result()
    if not wait_for("ok").result():
        return {refund}.result()
    try: {ship}.result()
    except Declined: return {refund}.result()
"""


@pytest.mark.parametrize(
    "calls", [("refund(folder)", "ship(folder)"), ("act(folder, 'refund')", "act(folder, 'ship')")]
)
def test_another_answer_reports_the_refund_that_it_leaves_behind(story, calls):
    story.start(TASKS + REJECTED.format(refund=calls[0], ship=calls[1]))
    assert story.finish(ok=False) is State.COMPLETED
    story.run = story.run.retry(again=["ok"])
    assert (story.finish(ok=True), story.effects) == (State.COMPLETED, "charge refund ship")
    assert "took a different path" in story.warnings


def settle_with_called_review(story, is_approved):
    source = REJECTED.format(refund="act(folder, 'refund')", ship="act(folder, 'ship')")
    review = "@task\ndef review():\n    return wait_for('ok').result()\n"
    story.start(TASKS + review + source.replace('wait_for("ok")', "review()"))
    assert story.finish(ok=is_approved) is State.COMPLETED


def test_another_answer_in_a_called_task_is_reported(story):
    settle_with_called_review(story, False)
    story.run = story.run.retry(again=["ok"])
    assert (story.finish(ok=True), story.effects) == (State.COMPLETED, "charge refund ship")
    assert "took a different path" in story.warnings


def test_an_edit_after_a_kept_answer_is_no_other_path(story):
    settle_with_called_review(story, True)
    assert story.retry("'ship'", "'send'") is State.COMPLETED
    assert "a different path" not in story.warnings


def test_a_corrected_argument_reports_the_refund_that_it_leaves_behind(story):
    story.start(TASKS + REJECTED.format(refund="refund(folder)", ship="ship(folder, '', 'nowhere')"))
    assert story.finish(ok=True) is State.COMPLETED
    assert story.retry("'nowhere'", "'work'") is State.COMPLETED
    assert "which had called 'refund'" in story.warnings


@pytest.mark.parametrize("new", ["ship(folder, 'A')", "act(folder, 'send')"])
def test_an_edited_or_replaced_call_is_no_other_path(story, new):
    story.start(TASKS + REJECTED.format(refund="refund(folder)", ship="ship(folder, 'B')"))
    assert story.finish(ok=True) is State.COMPLETED
    assert story.retry("ship(folder, 'B')", new) is State.COMPLETED
    assert "a different path" not in story.warnings


BATCH = """
@task
def load(folder, *, context):
    write(folder, context, "load")
    return "ABC"

@task
def process(folder, order):
    act(folder, f"charge{{order}}").result()
    try:
        ship(folder, order).result()
    except Declined:
        refund(folder, order).result()
        raise

@task
def root(folder, x):
    for order in load(folder).result():
        {before}
        process(folder, order).result()
"""
KEPT_ROUNDS = "load runs again, but finished calls of process are kept"


@pytest.mark.parametrize("failure_count", [1, 2])
def test_a_batch_repeats_its_setup_but_no_finished_order(story, failure_count):
    (story.ledger.folder / "brokenB").touch()
    story.start(TASKS + BATCH.format(before="pass"))
    assert story.finish() is State.FAILED
    for _ in range(1, failure_count):
        with pytest.warns(UserWarning, match=KEPT_ROUNDS):
            assert story.retry() is State.FAILED
    before = story.effects
    (story.ledger.folder / "brokenB").unlink()
    with pytest.warns(UserWarning, match=KEPT_ROUNDS):
        assert story.retry() is State.COMPLETED
    assert story.effects == f"{before} load chargeB shipB chargeC shipC"
    assert story.effects.count("shipA") == 1


def test_rounds_with_a_setup_of_their_own_all_repeat(story):
    (story.ledger.folder / "brokenB").touch()
    story.start(TASKS + BATCH.format(before="act(folder, f'aim{order}').result()"))
    assert story.finish() is State.FAILED
    before = story.effects
    assert (story.retry(), story.effects) == (State.FAILED, f"{before} {before}")


def test_another_answer_is_reported_without_a_call_before_the_wait(story):
    source = REJECTED.replace('    act(folder, "charge").result()\n', "")
    story.start(TASKS + source.format(refund="refund(folder)", ship="ship(folder)"))
    assert story.finish(ok=True) is State.COMPLETED
    story.run = story.run.retry(again=["ok"])
    assert (story.finish(ok=False), story.effects) == (State.COMPLETED, "ship refund")
    assert "which had called 'ship'" in story.warnings


EXPIRING = """
@task
def root(folder, x):
    act(folder, "charge").result()
    is_shipped = False
    try:
        wait_for("ok", timeout=0.01).result()
        ship(folder).result()
        is_shipped = True
    except TimeoutError:
        pass
    finally:
        if not is_shipped:
            refund(folder).result()
"""


def test_an_expired_approval_can_be_asked_again_and_needs_no_cleanup_by_hand(story):
    story.start(TASKS + EXPIRING)
    assert story.finish() is State.COMPLETED
    story.run.plan_retry(again=["ok"])
    Path("flow.py").write_text(Path("flow.py").read_text().replace(", timeout=0.01", ""))
    story.run = story.run.retry()
    assert (story.finish(ok=True), story.effects) == (State.ABORTED, "charge refund")
    assert "by hand" not in story.warnings


def test_the_plan_reports_a_failed_refund_at_the_normal_end_of_a_block(story):
    story.start(TASKS + EXPIRING.replace("refund(folder)", "decline(folder)"))
    assert story.finish() is State.FAILED
    with pytest.warns(UserWarning, match="The clean-up of root has not finished"):
        story.retry()


SIBLINGS = """
@task
def draft():
    return "v1"

@task
def review():
    return wait_for("ok", about="the draft").result()

@task
def publish(folder, text, is_approved):
    act(folder, text).result()

@workflow
def main(folder: str):
    return publish(folder, draft(), review())
"""


def test_a_review_in_a_workflow_asks_again_like_a_wait(story):
    story.start(SIBLINGS, footer="")
    story.reach("ok")
    story.mesh.work_until(lambda: "draft" not in open_tasks(story.run))
    assert story.finish(ok=True) is State.COMPLETED
    assert story.retry(again=["publish"]) is State.COMPLETED
    Path("flow.py").write_text(Path("flow.py").read_text().replace("v1", "v2"))
    story.run = story.run.retry()
    story.mesh.work_until(lambda: story.run.waits() or story.mesh.has_ended(story.run))
    assert [wait.about for wait in story.run.waits()] == ["the draft"]


def test_a_review_that_has_acted_on_its_answer_keeps_it_with_a_warning(story):
    source = SIBLINGS.replace("review()", "review(folder)").replace(
        'return wait_for("ok", about="the draft").result()', 'wait_for("ok").result(); act(folder, "ship").result()'
    )
    story.start(source.replace("publish(folder, draft(), review(folder))", "draft(), review(folder)"), footer="")
    story.reach("ok")
    story.mesh.work_until(lambda: "draft" not in open_tasks(story.run))
    assert story.finish(ok=True) is State.COMPLETED
    with pytest.warns(UserWarning, match="review keeps its approval, although draft runs again"):
        assert (story.retry(again=["draft"]), story.effects) == (State.COMPLETED, "ship")


ROWS = """
@task
def drafts():
    Path("text").write_text("v1")
    return ["text"]

@task
def review(path):
    return wait_for("ok", about=path).result()

@workflow
def main(folder: str):
    return review.map(drafts())
"""


def test_each_retry_reports_the_approval_that_a_row_keeps(story):
    story.start(ROWS, footer="")
    assert story.finish(ok=True) is State.COMPLETED
    for _ in range(2):
        with pytest.warns(UserWarning, match="may keep its approval, although drafts runs again"):
            assert story.retry(again=["drafts"]) is State.COMPLETED
    with pytest.warns(UserWarning, match="may keep its approval"):
        story.run = story.run.retry(again=["drafts", "ok"])
    story.mesh.work_until(lambda: story.run.waits() or story.mesh.has_ended(story.run))
    assert [wait.about for wait in story.run.waits()] == ["text"]
