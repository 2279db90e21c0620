"""A restarted caller runs its own code again, and so may go on with other values than plain Python would have."""

import os
import time
from pathlib import Path

import pytest

from meshflow.protocol.records import State

PAYMENT = """
import dataclasses, datetime, decimal

class Bill:
    def __init__(self, total): self.total = total
    def __str__(self): return 'bill'

@task(retries=1)
def root(folder, x):
    amount = {amount}
    act(folder, "check").result()
    {approval}
    {failure}
    act(folder, f"pay{{amount}}").result()
"""
READ = "Path('bills/7').read_text()"
APPROVAL = "wait_for('ok').result()"
FAILURE = "if amount == '10': Path('bills/7').write_text('99'); act(folder, 'log').result(); 1 / 0"


@pytest.fixture(autouse=True)
def bills(mesh):
    Path("bills").mkdir()
    Path("bills/7").write_text("10")


@pytest.mark.parametrize(
    ("amount", "file", "text", "changed"),
    [
        (READ, "bills/7", "9999", "bills/7"),
        (READ, "bills/7", "10", ""),
        (READ, "bills/8", "9999", ""),
        ("len(os.listdir('bills'))", "bills/8", "1", "bills"),
        ("len(os.listdir('bills'))", "bills/7", "1", ""),
    ],
)
def test_a_restart_reports_a_file_that_the_caller_has_read_before_a_change(story, amount, file, text, changed):
    story.start(PAYMENT.format(amount=amount, approval=APPROVAL, failure=""))
    story.reach("ok")
    Path(file).write_text(text)
    story.restart_at("ok")
    assert story.finish(ok=True) is State.COMPLETED
    if changed:
        assert f"{changed} again, which has changed meanwhile" in story.warnings
    else:
        assert story.warnings == ""


@pytest.mark.parametrize(("approval", "is_reported"), [(APPROVAL, True), ("", False)])
def test_after_a_failure_only_a_kept_answer_depends_on_the_old_file(story, approval, is_reported):
    story.start(PAYMENT.format(amount=READ, approval=approval, failure=FAILURE))
    if approval:
        story.run.send("ok", True)
    assert story.finish() is State.COMPLETED
    assert ("has changed meanwhile" in story.warnings) == is_reported


@pytest.mark.parametrize(
    ("amount", "approval", "is_reported"),
    [
        ("os.urandom(8).hex()", APPROVAL, True),
        ("{'text': [os.getpid()]}", APPROVAL, True),
        ("1", f"amount = os.getpid(); {APPROVAL}", True),
        ("os.getpid()", f"amount = amount - os.getpid(); {APPROVAL}", True),
        ("decimal.Decimal(os.getpid())", APPROVAL, True),
        ("datetime.datetime.now().replace(year=2000)", APPROVAL, True),
        ("dataclasses.make_dataclass('Bill', ['total'])(os.getpid())", APPROVAL, True),
        ("dataclasses.make_dataclass('Bill', ['total'], repr=False)(1)", f"{APPROVAL}; amount = amount.total", False),
        ("'same'", APPROVAL, False),
        ("Bill(os.getpid())", APPROVAL, True),
        ("Bill(1)", f"{APPROVAL}; amount = amount.total", False),
        ("1; label = os.getpid()", f"{APPROVAL}; print(label)", False),
        ("1; unused = os.getpid()", APPROVAL, False),
        ("1; start = time.time()", f"{APPROVAL}; print(time.time() - start)", False),
        ("1; scratch = f'/scratch/{os.getpid()}'", f"{APPROVAL}; assert scratch", False),
    ],
)
def test_a_restart_reports_a_variable_with_another_value(story, amount, approval, is_reported):
    story.start(PAYMENT.format(amount=amount, approval=approval, failure=""))
    story.restart_at("ok")
    assert story.finish(ok=True) is State.COMPLETED
    assert ("has another value in its variable 'amount'" in story.warnings) == is_reported
    assert ("variable" in story.warnings) == is_reported


@pytest.mark.parametrize("is_edited", [True, False])
def test_a_restart_reports_the_edit_of_a_draft_that_it_has_written_over(story, is_edited):
    story.start(PAYMENT.format(amount="1; Path('draft').write_text('first')", approval=APPROVAL, failure=""))
    story.reach("ok")
    if is_edited:
        Path("draft").write_text("corrected")
        os.utime("draft", (0, time.time() + 1))  # The clock of the disk may lag.
    story.restart_at("ok")
    assert story.finish(ok=True) is State.COMPLETED
    assert ("draft again, over a change during its wait" in story.warnings) == is_edited


@pytest.mark.parametrize(
    ("before", "after"),
    [
        ("1; given = locals(); later = 2", "assert 'later' not in given"),
        ("1; exec('added = 5')", "assert sys.version_info >= (3, 13) or eval('added') == 5"),
        ("1; large = Declined(); alive = weakref.ref(large)", "del large; assert alive() is None"),
    ],
)
def test_the_comparison_of_variables_does_not_change_them(story, before, after):
    story.start("import sys, weakref" + PAYMENT.format(amount=before, approval=after, failure=""))
    assert (story.finish(), story.effects) == (State.COMPLETED, "check pay1")


def test_the_draft_of_an_earlier_restart_is_no_edit(story):
    approvals = f"{APPROVAL}; wait_for('second').result()"
    story.start(PAYMENT.format(amount="1; Path('draft').write_text('first')", approval=approvals, failure=""))
    story.restart_at("ok")
    story.run.send("ok", True)
    story.restart_at("second")
    assert (story.finish(second=True), story.warnings) == (State.COMPLETED, "")


SWAPPED = """
import dataclasses

@dataclasses.dataclass
class Order:
    number: int

async def one(folder, order):
    return await {call}

def orders(folder):
    is_again = Path(folder, "started").exists()
    Path(folder, "started").mkdir(exist_ok=True)
    return [*map(Order, sorted(range(3), reverse=is_again and {is_swapped}))]

@task
async def root(folder, x):
    await asyncio.gather(*[one(folder, order) for order in orders(folder)])
    await wait_for("ok", about="all")
    return 1
"""


@pytest.mark.parametrize("is_swapped", [True, False])
@pytest.mark.parametrize("call", ["act(folder, 'expose')", "meshflow.sleep(0)"])
def test_a_restart_reports_coroutines_that_have_swapped_equal_calls(story, call, is_swapped):
    story.start("import meshflow" + SWAPPED.format(call=call, is_swapped=is_swapped))
    story.restart_at("ok")
    assert story.finish(ok=True) is State.COMPLETED
    assert ("another value in its variable 'order'" in story.warnings) == is_swapped
    assert bool(story.warnings) == is_swapped


@pytest.mark.parametrize("is_swapped", [True, False])
def test_a_retry_reports_coroutines_that_have_swapped_equal_calls(story, is_swapped):
    story.start(SWAPPED.format(call="act(folder, 'expose')", is_swapped=is_swapped))
    assert story.finish(ok=True) is State.COMPLETED
    assert (story.retry("return 1", "return 2"), story.effects) == (State.COMPLETED, "expose expose expose")
    assert ("moved or removed: 'act' after 'act'" in story.warnings) == is_swapped


@pytest.mark.parametrize(
    ("amount", "is_reported"),
    [
        ("sqlite3.connect(':memory:').execute('select 7')", True),
        ("sqlite3.connect(':memory:').cursor(); amount = [amount]", True),
        ("sqlite3.connect(':memory:').execute('select 7').fetchone()", False),
        ("1; noise = os.urandom(100_000); amount = Bill(noise)", True),
        ("1; unused = sqlite3.connect(':memory:')", False),
        ("Path(folder).parent", False),
        ("{act(folder, 'load').result()}", False),
    ],
)
def test_a_restart_reports_an_object_from_outside_that_it_cannot_compare(story, amount, is_reported):
    story.start("import sqlite3" + PAYMENT.format(amount=amount, approval=APPROVAL, failure=""))
    story.restart_at("ok")
    assert story.finish(ok=True) is State.COMPLETED
    assert ("has made its variable 'amount' anew" in story.warnings) == is_reported
    assert bool(story.warnings) == is_reported
