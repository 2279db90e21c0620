"""A retry runs nothing in a block whose clean-up is done, unless it repeats the block's set-up too."""

from pathlib import Path

import pytest

from meshflow.core.limits.instruments import Instruments
from meshflow.core.worker.bookings import Capacity
from meshflow.errors import NotRetryable
from meshflow.protocol.records import State

SESSION = """
@task
def expose(sample, folder, seconds=1, *, context):
    write(folder, context, f"{{sample}}{{seconds}}")
    return 1

@task
def measure(sample, folder):
    {measure}

@task
def root(folder, x):
    names = [*"ab"]
    act(folder, "on").result()
    try:
        {session}
    finally:
        act(folder, "off").result()
"""
PLAIN = "return expose(sample, folder).result()"
WITH_SHUTTER = f"act(folder, 'open').result()\n    try: {PLAIN}\n    finally: act(folder, 'close').result()"
LOOP = "[measure(sample, folder).result() for sample in names]"
MAP = "expose.map(names, folder=folder).result()"


def complete(story, measure, session, source=SESSION):
    story.start(source.format(measure=measure, session=session))
    assert story.finish() is State.COMPLETED, story.run.reason
    return story.effects


@pytest.mark.parametrize(
    ("old", "new", "effects"),
    [
        ("expose(sample, folder)", "expose(sample, folder, 2)", "on a2 b2 off"),
        (PLAIN, f"act(folder, 'aim').result(); {PLAIN}", "on aim a1 aim b1 off"),
        (PLAIN, "expose(sample, folder).result(); act(folder, 'read').result()", "on a1 read b1 read off"),
    ],
)
def test_a_new_call_at_any_depth_is_refused_and_the_next_retry_starts_afresh(story, old, new, effects):
    before = complete(story, PLAIN, LOOP)
    assert (story.retry(old, new), story.effects) == (State.ABORTED, before)
    assert "clean-up may have undone the kept calls" in story.run.reason
    assert (story.retry(), story.effects) == (State.COMPLETED, f"{before} {effects}")


@pytest.mark.parametrize("session", [MAP, MAP.replace("expose", "measure")])
def test_a_new_row_is_refused(story, session):
    before = complete(story, PLAIN, session)
    assert (story.retry('"ab"', '"abc"'), story.effects) == (State.ABORTED, before)
    assert story.retry() is State.COMPLETED
    first, *rows, last = story.effects.removeprefix(before).split()
    assert (first, sorted(rows), last) == ("on", ["a1", "b1", "c1"], "off")


@pytest.mark.parametrize("session", [LOOP, MAP.replace("expose", "measure"), MAP])
def test_an_edit_without_a_new_call_repeats_nothing(story, session):
    before = complete(story, PLAIN, session)
    edited = story.retry("def root(folder, x):", "def root(folder, x):\n    'Edited.'; x = 2")
    assert (edited, story.effects) == (State.COMPLETED, before)
    if session == MAP:  # It does not use the function that is edited next.
        with pytest.raises(NotRetryable, match="nothing to retry"):
            story.retry(PLAIN, f"{PLAIN} + 1")
    else:
        assert (story.retry(PLAIN, f"{PLAIN} + 1"), story.effects) == (State.COMPLETED, before)


def test_a_caller_that_starts_afresh_on_request_gets_the_outer_setup(story):
    before = complete(story, WITH_SHUTTER, LOOP)
    assert (story.retry(again=["measure_2"]), story.effects) == (State.COMPLETED, f"{before} {before}")


def test_a_caller_without_a_cleanup_keeps_its_calls_when_it_runs_again(story):
    before = complete(story, PLAIN, LOOP)
    assert (story.retry(again=["measure_2"]), story.effects) == (State.COMPLETED, before)


def test_the_advice_of_a_refusal_repeats_all_callers_at_once(story):
    before = complete(story, WITH_SHUTTER, LOOP, SESSION.replace('act(folder, "off").result()', "pass"))
    assert story.retry("return 1", "return 2") is State.ABORTED
    assert "add --again" in story.run.reason
    assert (story.retry(again=["measure"]), "on " + story.effects.removeprefix(before + " ")) == (
        State.COMPLETED,
        before,
    )


def test_an_edited_caller_with_effects_of_its_own_is_reported(story):
    complete(story, PLAIN, LOOP)
    assert story.retry(PLAIN, f"{PLAIN} + 1") is State.COMPLETED
    assert "'measure' (its code has changed; its own code has run after its caller's clean-up)" in story.warnings


def test_a_changed_setup_is_refused_before_it_runs(story):
    before = complete(story, PLAIN, LOOP)
    assert (story.retry('"on"', '"high"'), story.effects) == (State.ABORTED, before)
    assert (story.retry(), story.effects) == (State.COMPLETED, f"{before} high a1 b1 off")


def test_a_refusal_ends_after_the_cleanup_has_left_its_finally_clause(story):
    before = complete(story, PLAIN, LOOP)
    assert (
        story.retry('finally:\n        act(folder, "off")', 'finally:\n        pass\n    act(folder, "off")')
        is State.COMPLETED
    )
    assert story.retry("return 1", "return 2") is State.ABORTED
    assert (story.retry(), story.effects) == (State.COMPLETED, f"{before} {before}")


@pytest.mark.parametrize(
    ("old", "new", "more"),
    [("return 1", "return 2", ""), ('"ab"', '"abc"', " open c1 close")],
)
def test_the_holder_of_an_instrument_repeats_all_calls_at_once(story, old, new, more):
    story.mesh.equip(story.worker, Capacity(offers=(("stage", 1),)), Instruments())
    before = complete(
        story, WITH_SHUTTER, LOOP, SESSION.replace("@task\ndef root", "@task(needs={{'stage': 1}})\ndef root")
    )
    assert story.retry(old, new) is State.COMPLETED
    assert story.effects == f"{before} {before.replace(' off', more + ' off')}"
    assert "'act' (another run may have used its instrument)" in story.warnings


ORDERS = """
@task
def process(order, folder):
    act(folder, f"charge{{order}}").result()
    is_shipped = False
    try:
        for step in range(15 * order):
            act(folder, "look").result()
        if wait_for(f"ok{{order}}").result():
            order or decline_once(folder).result()
            act(folder, f"ship{{order}}").result()
            is_shipped = True
    finally:
        if not is_shipped:
            act(folder, f"refund{{order}}").result()

@task
def decline_once(folder):
    assert Path(folder, "repaired").exists()

@task
def draft(order, folder):
    return 1

@task
def root(folder, x):
    {orders}
"""


BESIDE = "calls = [process(each, folder) for each in (0, 1)]; calls[0].result(); calls[1].result()"


def ship_one_order(story, orders):
    story.start(ORDERS.format(orders=orders))
    if "start" in orders:
        story.run.send("start", True)
    story.run.send("ok1", True)
    story.mesh.work_until(lambda: "ship1" in story.effects)
    assert story.finish(ok0=True) is State.FAILED


@pytest.mark.parametrize("failure_count", [1, 2])
@pytest.mark.parametrize(
    "orders",
    [
        "process.map([0, 1], folder=folder).result()",
        BESIDE,
        "first = wait_for('start'); " + BESIDE.replace("folder)", "folder, after=first)"),
    ],
)
def test_a_completed_order_keeps_its_approval_while_another_starts_afresh(story, orders, failure_count):
    ship_one_order(story, orders)
    for _ in range(1, failure_count):
        story.run = story.run.retry()
        assert story.finish(ok0=True) is State.FAILED
    before = story.effects
    (story.ledger.folder / "repaired").touch()
    story.run = story.run.retry()
    assert story.finish(ok0=True, ok1=False) is State.COMPLETED
    assert story.effects == f"{before} charge0 ship0"


@pytest.mark.parametrize(
    "orders",
    [
        "draft(1, folder).result(); process(1, folder).result()",
        "process(1, folder, after=draft(1, folder)).result()",
        "draft(1, folder); process(1, folder).result()",
    ],
)
def test_another_answer_after_a_new_draft_names_the_calls_that_it_leaves_behind(story, orders):
    story.start(ORDERS.format(orders=orders))
    assert story.finish(ok1=True) is State.COMPLETED
    Path("flow.py").write_text(Path("flow.py").read_text().replace("return 1", "return 2"))
    story.run = story.run.retry()
    assert story.finish(ok1=False) is State.COMPLETED
    assert story.effects.endswith("ship1 refund1")
    assert "took a different path" in story.warnings


OWN_SETUP = """
import json, subprocess

def label(number):
    return str(number).zfill(3)

def prepare(folder):
    reply = subprocess.run(["true"])
    return act(folder, "on").result()

def switch_on(folder):
    os.close(os.open(f"{{folder}}/lamp", os.O_CREAT))

@task
def close(folder):
    try: act(folder, "expose").result()
    finally: act(folder, "off").result()

@contextlib.contextmanager
def lit(folder):
    switch_on(folder)
    try:
        yield
    finally:
        act(folder, "off").result()

class Lamp:
    def __init__(self, folder):
        self.folder = folder

    def __enter__(self):
        switch_on(self.folder)

    def __exit__(self, *error):
        act(self.folder, "off").result()

@task
def root(folder, x):
    {block}
    return 1
"""
TRY = "\n    try: act(folder, 'expose').result()\n    finally: act(folder, 'off').result()"


@pytest.mark.parametrize(
    ("block", "is_reported"),
    [
        ("Path(folder, 'lamp').touch()" + TRY, True),
        ("switch_on(folder)" + TRY, True),
        ("switch_on(folder); close(folder).result()", True),
        ("close(folder).result(); switch_on(folder)", False),
        ("try: switch_on(folder); act(folder, 'expose').result()\n    finally: act(folder, 'off').result()", True),
        ("with lit(folder): act(folder, 'expose').result()", True),
        ("with Lamp(folder): act(folder, 'expose').result()", True),
        ("reply = subprocess.run(['true'])" + TRY, True),
        ("if os.system('true'): raise OSError" + TRY, True),
        ("assert not os.system('true')" + TRY, True),
        ("lamp = os.open(folder, 0)" + TRY, True),
        ("count = Path(folder, 'lamp').write_text('on')" + TRY, True),
        ("lamp = (os or None).open(folder, flags=0)" + TRY, True),
        ("print(os.system('true'))" + TRY, True),
        ("replies = [os.system(each) for each in ['true']]" + TRY, True),
        ("send = os.system; reply = send('true')" + TRY, True),
        ("act(folder, 'on' * (not os.system('true'))).result()" + TRY, True),
        ("level = prepare(folder)" + TRY, True),
        ("names = [label(each) for each in range(len(folder))]; assert names, 'none'" + TRY, False),
        ("with open(os.devnull) as file: settings = json.loads(file.read() or '0')" + TRY, False),
        ("path = Path(os.path.join(folder, 'a')).with_suffix('.b'); start = time.time()" + TRY, False),
        ("handle = act.options(retries=1)(folder, 'on')\n    if handle.result() == 7: raise OSError('x')" + TRY, False),
        ("print('starting'); act(folder, 'on')" + TRY, False),
        ("act(folder, 'on').result()" + TRY + "\n    switch_on(folder)", False),
        ("os.makedirs(folder, exist_ok=True)\n    with locked(folder): act(folder, 'expose').result()", False),
    ],
)
def test_a_setup_without_a_call_is_reported_if_its_cleanup_is_kept(story, block, is_reported):
    story.start(OWN_SETUP.format(block=block))
    assert (story.finish(), "set-up" in story.warnings) == (State.COMPLETED, False)
    before = story.effects
    assert (story.retry("return 1", "return 2"), story.effects) == (State.COMPLETED, before)
    assert ("may have repeated a set-up" in story.warnings) == is_reported


def test_a_setup_without_a_call_is_not_reported_if_its_cleanup_repeats(story):
    story.start(OWN_SETUP.format(block="switch_on(folder)" + TRY))
    assert story.finish() is State.COMPLETED
    assert (story.retry(again=["root"]), story.effects) == (State.COMPLETED, "expose off expose off")
    assert "set-up" not in story.warnings
