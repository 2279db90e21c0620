"""In a retry, an answer stays with its question: it approves neither the next one, nor a changed draft."""

from pathlib import Path

import pytest

from meshflow.errors import UsageError
from meshflow.protocol.records import State
from tests.restarts.programs import open_tasks

INVOICES = """
@task
def pay(number, is_approved, folder, *, context):
    assert Path(folder, "repaired").exists()
    write(folder, context, f"{number}{is_approved}")

@task
def root(folder, x):
    for number in (1, 2):
        pay(number, wait_for("ok", about=f"invoice {number}").result(), folder).result()
"""


def questions(story):
    story.mesh.work_until(lambda: story.run.waits() or story.mesh.has_ended(story.run))
    return [wait.about for wait in story.run.waits()]


@pytest.mark.parametrize("failure_count", [1, 2])
@pytest.mark.parametrize("has_id", [False, True])
def test_a_repeated_send_does_not_answer_the_next_question(story, has_id, failure_count):
    story.start(INVOICES)
    assert questions(story) == ["invoice 1"]
    first = story.run.waits()[0].id if has_id else None
    story.run.send("ok", True, id=first, key="mail")
    assert story.finish() is State.FAILED
    for _ in range(1, failure_count):
        assert story.retry() is State.FAILED
    (story.ledger.folder / "repaired").touch()
    story.run = story.run.retry()
    assert questions(story) == ["invoice 2"]
    story.run.send("ok", True, id=first, key="mail")
    assert questions(story) == ["invoice 2"]
    with pytest.raises(UsageError, match="needs another key"):
        story.run.send("ok", False, key="mail")
    with pytest.raises(UsageError, match="needs another key"):
        story.run.send("ok", True, id=story.run.waits()[0].id, key="mail")
    assert (story.finish(ok=False), story.effects) == (State.COMPLETED, "1True 2False")


def test_a_repeated_send_does_not_answer_a_question_that_is_asked_again(story, caplog):
    story.start(INVOICES)
    story.run.send("ok", True, key="mail")
    assert story.finish() is State.FAILED
    story.run = story.run.retry(again=["ok"])
    assert questions(story) == ["invoice 1"]
    story.run.send("ok", True, key="mail")
    assert questions(story) == ["invoice 1"]
    assert "use another key" in caplog.text


def test_a_dropped_value_can_be_sent_again_with_its_key(story):
    story.start(INVOICES)
    story.run.send("ok", True)
    story.run.send("ok", False, key="mail")
    assert story.finish() is State.FAILED
    (story.ledger.folder / "repaired").touch()
    with pytest.warns(UserWarning, match="send it again"):
        story.run = story.run.retry()
    story.run.send("ok", False, key="mail")
    assert (story.finish(), story.effects) == (State.COMPLETED, "1True 2False")


REVIEW = """
@task
def typeset(page):
    return page

@task
def draft(version, folder):
    for page in range(15):
        typeset(page).result()
    return f"text{version}"

@task
def review(folder):
    return wait_for("ok", about="the draft").result()

@task
def department(folder):
    return review(folder).result()

@task
def root(folder, x):
    text = draft(1, folder)
    if REVIEWER(folder).result():
        act(folder, text.result()).result()
"""


def publish(story, reviewer):
    story.start(REVIEW.replace("REVIEWER", reviewer))
    story.reach("draft")
    story.mesh.work_until(lambda: "draft" not in open_tasks(story.run))
    assert story.finish(ok=True) is State.COMPLETED


@pytest.mark.parametrize("reviewer", ["review", "department"])
@pytest.mark.parametrize(
    ("old", "new", "options"),
    [("draft(1,", "draft(2,", {}), ('f"text{', 'f"new{', {}), ("", "", {"again": ["typeset"]})],
)
def test_a_changed_draft_that_has_started_first_needs_a_new_approval(story, reviewer, old, new, options):
    publish(story, reviewer)
    Path("flow.py").write_text(Path("flow.py").read_text().replace(old, new))
    story.run = story.run.retry(**options)
    assert questions(story) == ["the draft"]


@pytest.mark.parametrize("reviewer", ["review", "department"])
def test_an_unchanged_draft_keeps_its_approval(story, reviewer):
    publish(story, reviewer)
    for _ in range(2):
        story.run = story.run.retry(again=["act"])
        assert questions(story) == []
    assert story.effects == "text1 text1 text1"


def test_a_result_that_has_come_after_the_answer_does_not_hold_up_the_question(story):
    source = REVIEW.replace("REVIEWER", "review").replace("    for page", "    wait_for('go').result()\n    for page")
    story.start(source)
    story.run.send("ok", True)
    story.reach("review")
    story.mesh.work_until(lambda: "review" not in open_tasks(story.run))
    assert story.finish(go=True) is State.COMPLETED
    story.run = story.run.retry(again=["go"])
    story.reach("draft")
    story.mesh.work_until(lambda: story.run.waits() and "review" not in open_tasks(story.run))
    assert (story.finish(go=True), story.effects) == (State.COMPLETED, "text1")
