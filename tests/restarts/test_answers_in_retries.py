"""In a retry, an answer stays with its question: it approves neither the next one, nor a changed draft."""

from pathlib import Path

import pytest

from meshflow.core.limits.instruments import Instruments
from meshflow.core.worker.bookings import Capacity
from meshflow.errors import NotRetryable, UsageError
from meshflow.protocol import catalog
from meshflow.protocol.limits import Limit
from meshflow.protocol.records import State
from meshflow.views.references import NotFound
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


def publish(story, reviewer, source=REVIEW):
    story.start(source.replace("REVIEWER", reviewer))
    story.reach("draft")
    story.mesh.work_until(lambda: "draft" not in open_tasks(story.run))
    assert questions(story) == ["the draft"]
    [wait] = story.run.waits()
    assert story.finish(ok=True) is State.COMPLETED
    return wait.id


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


def has_ended(run, name):
    """A task that has not been called yet is not open either."""
    return any(task.name == name and task.state.is_final for dag in run.view().dags.values() for task in dag.tasks)


def test_a_result_that_has_come_after_the_answer_does_not_hold_up_the_question(story):
    source = REVIEW.replace("REVIEWER", "review").replace("    for page", "    wait_for('go').result()\n    for page")
    story.start(source)
    story.run.send("ok", True)
    story.reach("review")
    story.mesh.work_until(lambda: "review" not in open_tasks(story.run))
    assert story.finish(go=True) is State.COMPLETED
    story.run = story.run.retry(again=["go"])
    story.reach("draft")
    story.mesh.work_until(lambda: story.run.waits() and has_ended(story.run, "review"))
    assert (story.finish(go=True), story.effects) == (State.COMPLETED, "text1")


@pytest.mark.parametrize(("old", "new"), [("draft(1,", "draft(2,"), ("return page", "return -page")])
@pytest.mark.parametrize("task", ["draft", "ok"])
def test_a_cancelled_retry_does_not_pass_the_approval_on_to_a_changed_draft(story, old, new, task):
    publish(story, "review")
    Path("flow.py").write_text(Path("flow.py").read_text().replace(old, new))
    story.run = story.run.retry()
    story.reach(task)
    story.run.cancel()
    assert story.finish() is State.CANCELLED
    story.run = story.run.retry()
    assert questions(story) == ["the draft"]


def test_the_new_approval_of_a_changed_draft_holds_in_the_next_retry(story):
    old_id = publish(story, "review")
    story.run = story.run.retry(again=["typeset"])
    assert questions(story) == ["the draft"]
    with pytest.raises(NotFound):
        story.run.send("ok", True, id=old_id)
    assert (story.finish(ok=False), story.retry(again=["root"])) == (State.COMPLETED, State.COMPLETED)
    assert story.effects == "text1"


def test_a_new_owner_goes_on_holding_the_approval(story):
    [owner] = story.mesh.cores.keys() - {story.worker}
    publish(story, "review")
    story.run = story.run.retry(again=["typeset_15"])
    story.reach("typeset_10")
    story.mesh.kill(owner)
    story.mesh.start("workflow", "dag")
    assert questions(story) == ["the draft"]


MONITOR = """
@task
def monitor(folder):
    while not Path(folder, "stop").exists():
        sleep(0.05).result()

@task
def measure(folder):
    Path(folder, "stop").touch()
    return wait_for("ok", about="the curve").result()

@task
def root(folder, x):
    monitor(folder)
    measure(folder).result()
"""


def test_a_repeated_call_may_need_the_start_of_the_review(story):
    story.start(MONITOR)
    story.reach("ok")
    story.mesh.work_until(lambda: "monitor" not in open_tasks(story.run))
    assert story.finish(ok=True) is State.COMPLETED
    (story.ledger.folder / "stop").unlink()
    story.run = story.run.retry(again=["monitor"])
    assert story.finish(ok=True) is State.COMPLETED


QUOTES = """
@task
def quote(price):
    if price > 30:
        wait_for("go").result()
    return price

@task
def order(number, price):
    return wait_for(f"ok{number}", about=f"order {number}").result()

@task
def root(folder, x):
    quotes = [quote(price) for price in (10, 20, 30)]
    return [order(number, price) for number, price in enumerate(quotes)]
"""


@pytest.mark.parametrize(("prices", "number"), [("10, 20, 31", 2), ("10, 20, 30, 40", 3)])
def test_a_new_quote_only_needs_the_approval_of_its_own_order(story, prices, number):
    """The new quote ends after all orders are called. Otherwise the caller may have used it for the later ones."""
    story.start(QUOTES)
    story.mesh.work_until(lambda: len(story.run.waits()) == 3)
    assert story.finish(ok0=True, ok1=True, ok2=True) is State.COMPLETED
    Path("flow.py").write_text(Path("flow.py").read_text().replace("10, 20, 30", prices))
    story.run = story.run.retry()
    story.reach(f"order_{number + 1}")
    story.run.send("go", True)
    story.mesh.work_until(lambda: any(wait.about for wait in story.run.waits()))
    assert questions(story) == [f"order {number}"]
    assert story.finish(**{f"ok{number}": True}) is State.COMPLETED


@pytest.mark.parametrize(
    "review",
    [
        "@task\ndef review(folder):\n    for round in range(3): act(folder, 'look').result()\n    return {}.result()",
        "@workflow\ndef review(folder):\n    return {}",
    ],
)
def test_a_draft_with_a_changed_file_needs_a_new_approval(story, review):
    Path("pages").write_text("1")
    source = REVIEW.replace("return page", "return page * int(Path('pages').read_text())")
    publish(story, "review", source + review.format("wait_for('ok', about='the draft')"))
    Path("pages").write_text("20")
    story.run = story.run.retry()
    assert questions(story) == ["the draft"]


LIMITED = """
@task
def draft(folder):
    wait_for("go").result()
    act.options(needs={"printer": 1})(folder, "printed").result()

@task(needs={"printer": 1})
def review(folder):
    return wait_for("ok", about="the draft").result()

@task
def department(folder):
    wait_for("begin").result()
    return review(folder).result()

@task
def root(folder, x):
    draft(folder)
    department(folder).result()
"""


def test_a_review_with_a_limit_that_the_draft_needs_asks_again(story):
    story.mesh.perform(catalog.set_limit(Limit(1, 0, 0.0, "printer"), 0.0))
    story.mesh.equip(story.worker, Capacity(offers=()), Instruments())
    story.start(LIMITED)
    story.run.send("go", True)
    story.mesh.work_until(lambda: story.effects and "draft" not in open_tasks(story.run))
    assert story.finish(begin=True, ok=True) is State.COMPLETED
    Path("flow.py").write_text(Path("flow.py").read_text().replace('    wait_for("begin").result()\n', ""))
    story.run = story.run.retry(again=["go"])
    story.reach("ok")
    assert story.finish(go=True, ok=True) is State.COMPLETED


LATE_DRAFT = """
@task
def root(folder, x):
    answer = {reviewer}(folder)
    wait_for("go").result()
    text = draft(1, folder)
    if answer.result():
        act(folder, text.result()).result()
"""
GATED_REVIEW = """
@task
def gated_review(folder):
    wait_for("begin").result()
    return review(folder).result()
"""
DRAFT_CHANGES = [("draft(1,", "draft(2,"), ('f"text{', 'f"new{'), ("return page", "return -page")]


def publish_late_draft(story, reviewer, old, new):
    story.start(REVIEW.replace("REVIEWER", "review") + GATED_REVIEW + LATE_DRAFT.format(reviewer=reviewer))
    story.run.send("go", True)
    story.mesh.work_until(lambda: has_ended(story.run, "draft"))
    if reviewer == "gated_review":
        story.run.send("begin", True)
    assert story.finish(ok=True) is State.COMPLETED
    Path("flow.py").write_text(Path("flow.py").read_text().replace(old, new))


@pytest.mark.parametrize(("old", "new"), DRAFT_CHANGES)
def test_a_changed_draft_that_starts_after_its_review_but_before_the_wait_needs_a_new_approval(story, old, new):
    publish_late_draft(story, "gated_review", old, new)
    story.run = story.run.retry(again=["begin"])
    story.mesh.work_until(lambda: has_ended(story.run, "draft"))
    story.run.send("begin", True)
    story.mesh.work_until(lambda: "begin" not in open_tasks(story.run))
    story.reach("ok")
    assert questions(story) == ["the draft"]


@pytest.mark.parametrize("reviewer", ["review", "department"])
@pytest.mark.parametrize(("old", "new"), [*DRAFT_CHANGES, ("", "")])
def test_a_changed_draft_that_starts_after_the_kept_answer_of_its_review_is_reported(story, reviewer, old, new):
    publish_late_draft(story, reviewer, old, new)
    story.run = story.run.retry(again=["go"])
    story.mesh.work_until(lambda: has_ended(story.run, reviewer))
    assert story.finish(go=True) is State.COMPLETED
    assert ("kept an approval despite a new result or different arguments of 'draft'" in story.warnings) == bool(old)


FROM_FILE = """
@task
def draft():
    Path("out").write_text(Path("in").read_text())
    return "out"

@task
def prepare():
    return draft().result()

@task
def review():
    return wait_for("ok", about="the draft").result()

@task
def root(folder, x):
    {body}
    act(folder, "publish").result()
"""
DECLINE_ONCE = """
@task
def decline_once(folder):
    assert Path(folder, "repaired").exists()
"""
WAIT = "wait_for('ok', about='the draft'"


@pytest.mark.parametrize(
    "body",
    [
        f"draft().result(); {WAIT}).result()",
        f"{WAIT}, after=draft()).result()",
        "prepare().result(); review().result()",
        f"Path('in').read_text(); {WAIT}).result()",
        "Path('in').read_text(); review().result()",
    ],
)
def test_a_changed_file_needs_a_new_approval_although_no_result_changes(story, body):
    Path("in").write_text("A")
    story.start(FROM_FILE.format(body=body))
    assert story.finish(ok=True) is State.COMPLETED
    Path("in").write_text("BB")
    story.run = story.run.retry()
    assert questions(story) == ["the draft"]
    assert (story.finish(ok=True), story.retry(again=["act"])) == (State.COMPLETED, State.COMPLETED)


def test_a_wait_that_begins_before_a_changed_draft_is_reported(story):
    Path("in").write_text("A")
    story.start(FROM_FILE.format(body=f"answer = {WAIT}); draft().result(); answer.result()"))
    story.reach("draft")
    story.mesh.work_until(lambda: "draft" not in open_tasks(story.run))
    assert story.finish(ok=True) is State.COMPLETED
    Path("in").write_text("BB")
    assert story.retry() is State.COMPLETED
    assert "kept an approval despite a new result or different arguments of 'draft'" in story.warnings


def test_one_of_several_waits_can_be_asked_again(story):
    (story.ledger.folder / "repaired").touch()
    story.start(INVOICES)
    story.run.send("ok", True)
    assert story.finish(ok=True) is State.COMPLETED
    story.run = story.run.retry(again=["ok_2"])
    assert questions(story) == ["invoice 2"]


@pytest.mark.parametrize(
    "steps",
    ["review(), review()", "review(after=draft()), review(after=draft())", "wait_for('ok', after=draft()), prepare()"],
)
def test_an_unchanged_called_workflow_keeps_its_approvals(story, steps, monkeypatch):
    monkeypatch.setattr("meshflow.core.owner.jobs._MAX_CHAIN_BLOB_BYTES", -1)  # This mesh cannot run chains.
    Path("in").write_text("A")
    source = FROM_FILE.format(body="steps().result(); decline_once(folder).result()") + DECLINE_ONCE
    story.start(source + f"@workflow\ndef steps():\n    return {steps}\n")
    story.run.send("ok", True)
    if "review" in steps:
        story.run.send("ok", True)
    assert story.finish() is State.FAILED
    (story.ledger.folder / "repaired").touch()
    story.run = story.run.retry()
    assert (questions(story), story.run.state) == ([], State.COMPLETED)


PAYMENT = """
@task
def pay(amount, is_approved, folder, *, context):
    assert Path(folder, "repaired").exists()
    write(folder, context, str(amount))

@task
def gate(value):
    return value

@task
def review():
    return wait_for("ok", about="bill").result()

def called_review():
    return workflow(lambda: gate(wait_for("ok", about="bill")))()

@task
def root(folder, ask):
    return pay(10, ask().result(), folder).result()
"""


@pytest.fixture
def no_chains(monkeypatch):
    monkeypatch.setattr("meshflow.core.owner.jobs._MAX_CHAIN_BLOB_BYTES", -1)


def fail_after_approval(story, expression):
    story.start(PAYMENT, footer=f"\n@workflow\ndef main(folder: str):\n    return {expression}\n")
    assert story.finish(ok=True) is State.FAILED
    (story.ledger.folder / "repaired").touch()


def test_the_plan_says_that_a_task_with_other_arguments_gets_the_old_answer(story):
    fail_after_approval(story, "pay(10, wait_for('ok', about='bill'), folder)")
    Path("flow.py").write_text(Path("flow.py").read_text().replace("pay(10, wait", "pay(9999, wait"))
    assert "pay has other arguments, but gets the old answer; to ask again, add --again ok." in str(
        story.run.plan_retry()
    )


def test_waits_in_a_loop_of_a_workflow_ask_again_for_other_arguments(story, no_chains):
    footer = "\n@workflow\ndef main(folder: str):\n    for each in (1, 2, 3): pay(each, wait_for('ok'), folder)\n"
    story.start(PAYMENT, footer=footer)
    (story.ledger.folder / "repaired").touch()
    story.run.send("ok", True)
    story.run.send("ok", False)
    assert story.finish(ok=True) is State.COMPLETED
    Path("flow.py").write_text(Path("flow.py").read_text().replace("(1, 2, 3)", "(7, 8, 3)"))
    before = story.effects
    story.run = story.run.retry()
    assert (questions(story)[:1], story.effects) == ([""], before)


@pytest.mark.parametrize(
    "expression",
    [
        "pay(10, wait_for('ok', about='bill'), folder)",
        "pay(10, gate(wait_for('ok', about='bill')), folder)",
        "pay(10, review(), folder)",
        "root(folder, review)",
        "root(folder, called_review)",
    ],
)
def test_the_plan_names_a_reused_answer_and_the_way_to_ask_again(story, no_chains, expression):
    fail_after_approval(story, expression)
    assert "The answer to 'ok' about 'bill' is reused" in str(story.run.plan_retry())
    (sentence,) = story.run.plan_retry().notices
    planned = story.run.plan_retry(again=[sentence.removesuffix(".").rpartition("--again ")[2]])
    assert planned.notices == ()
    story.run = planned.start()
    assert questions(story) == ["bill"]


def test_the_plan_does_not_name_an_answer_that_releases_nothing(story, no_chains):
    fail_after_approval(story, "[gate(wait_for('ok')), pay(10, True, folder)]")
    story.run = story.run.retry()
    assert story.finish() is State.COMPLETED
    Path("flow.py").write_text(Path("flow.py").read_text().replace("pay(10, True", "pay(11, True"))
    assert story.run.plan_retry().notices == ()


INBOX = """
@task
def pay(name, folder, *, context):
    assert name != "c" or Path(folder, "repaired").exists()
    Path("inbox", name).unlink()
    write(folder, context, name)

@task
def root(folder, x):
    for name in {names}:
        if wait_for("ok").result():
            pay(name, folder).result()
"""


def fail_at_third_invoice(story, names):
    Path("inbox").mkdir()
    for name in "abc":
        Path("inbox", name).touch()
    story.start(INBOX.format(names=names))
    for answer in (True, False, True):
        story.run.send("ok", answer)
    assert (story.finish(), story.effects) == (State.FAILED, "a")
    (story.ledger.folder / "repaired").touch()


@pytest.mark.parametrize("names", ["sorted(os.listdir('inbox'))", "sorted(p.name for p in Path('inbox').glob('*'))"])
def test_a_caller_that_finds_other_files_asks_again(story, names):
    fail_at_third_invoice(story, names)
    story.run = story.run.retry()
    assert (questions(story), story.effects) == ([""], "a")
    story.run.send("ok", False)
    assert (story.finish(ok=True), story.effects) == (State.COMPLETED, "a c")


def test_a_wait_without_a_subject_asks_again_if_a_variable_has_changed(story):
    fail_at_third_invoice(story, "'abc'")
    Path("flow.py").write_text(Path("flow.py").read_text().replace("in 'abc'", "in 'bc'"))
    story.run = story.run.retry()
    assert (questions(story), story.effects) == ([""], "a")
    story.run.send("ok", False)
    assert (story.finish(ok=True), story.effects) == (State.COMPLETED, "a c")


def test_a_kept_answer_that_releases_a_call_with_other_arguments_is_reported(story):
    fail_at_third_invoice(story, "'abc'")
    Path("flow.py").write_text(Path("flow.py").read_text().replace("pay(name, folder).r", "pay('b', folder).r"))
    assert story.retry("in 'abc'", "in 'a'") is State.COMPLETED
    assert "kept an approval despite a new result or different arguments of 'pay'" in story.warnings


ONCE = """
@task
def check(folder):
    assert Path(folder, "repaired").exists()

@task
def root(folder, x):
    check(folder).result()
    act.options(at_most_once={is_once})(folder, "pay").result()
"""


@pytest.mark.parametrize("is_once", [False, True])
def test_a_second_retry_of_a_run_names_the_first_one(story, is_once):
    story.start(ONCE.format(is_once=is_once))
    assert story.finish() is State.FAILED
    first = story.run
    assert first.plan_retry().notices == ()
    assert story.retry() is State.FAILED
    assert f"already retried as {story.run.id} (failed)" in str(first.plan_retry())
    (story.ledger.folder / "repaired").touch()
    assert (story.retry(), story.effects) == (State.COMPLETED, "pay")
    if is_once:
        with pytest.raises(NotRetryable, match=f"already retried as {story.run.id}, whose task 'act'"):
            first.retry()
    assert f"already retried as {story.run.id} (completed)" in str(first.plan_retry(rerun_at_most_once=is_once))


def test_a_retry_does_not_repeat_the_task_with_at_most_once_of_a_sibling(story):
    story.start(ONCE.format(is_once=True))
    assert story.finish() is State.FAILED
    first = story.run
    assert story.retry() is State.FAILED
    sibling = story.run
    (story.ledger.folder / "repaired").touch()
    story.run = first.retry()
    assert (story.finish(), story.effects) == (State.COMPLETED, "pay")
    with pytest.raises(NotRetryable, match="has at_most_once"):
        sibling.retry()


def test_another_retry_does_not_matter_if_its_task_with_at_most_once_is_kept(story, no_chains):
    fail_after_approval(story, "pay(10, gate.options(at_most_once=True)(wait_for('ok')), folder)")
    first = story.run
    assert story.retry(again=["gate"], rerun_at_most_once=True) is State.COMPLETED
    assert [each.task for each in first.plan_retry().again] == ["pay"]


REVIEWED = """
@task
def root(folder, x):
    if wait_for("ok", about="draft").result():
        act(folder, "charge").result()
        assert Path(folder, "repaired").exists()
"""


@pytest.mark.parametrize("answer", [False, True])
def test_a_new_answer_that_leaves_a_finished_call_out_is_reported(story, answer):
    story.start(REVIEWED)
    assert story.finish(ok=True) is State.FAILED
    (story.ledger.folder / "repaired").touch()
    story.run = story.run.retry(again=["ok"])
    assert questions(story) == ["draft"]
    assert story.finish(ok=answer) is State.COMPLETED
    assert ("which had called 'act'" in story.warnings) == (not answer)
