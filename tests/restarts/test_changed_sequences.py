"""A retry warns if it keeps a call whose result may depend on the side effects of changed calls."""

from pathlib import Path

import pytest

from meshflow.protocol.records import State

SCAN = """
@task
def shutter(folder, state):
    os.environ["STAGE"] = str(len(state))

@task
def move(folder, position):
    os.environ["STAGE"] = str(position)
    return "moved"

@task
def expose(folder, label=0):
    return int(os.environ["STAGE"])

@task
def root(folder, x):
    positions = [1, 2, 3]
    {body}
"""
LOOP = """images = []
    for each in positions:
        move(folder, each).result()
        images.append(expose(folder).result())"""
LABELLED = LOOP.replace("expose(folder)", "expose(folder, each)")
WITH_HANDLE = "for each in positions:\n        handle = shutter(folder, str(each)); handle.result()\n"
WITH_HANDLE += "        image = expose(folder).result()"
OPENED = """shutter(folder, "open").result()
    images = [expose(folder, each).result() for each in positions]
    shutter(folder, "closed").result()"""
OPTIONAL = "if 2 in positions: move(folder, 9).result()\n    image = expose(folder).result()"
COMMANDS = "for each in positions: move(folder, each).result()"
RESULTS = "for each in positions: image = expose(folder, expose(folder, each).result() + each).result()"
PARALLEL = "moved = move(folder, sum(positions)); image = expose(folder).result(); moved.result()"


@pytest.fixture(autouse=True)
def stage(monkeypatch):
    monkeypatch.setenv("STAGE", "0")


def retried(story, body, positions):
    story.start(SCAN.format(body=body))
    assert (story.finish(), story.warnings) == (State.COMPLETED, "")
    assert story.retry("[1, 2, 3]", positions) is State.COMPLETED
    return story.warnings


@pytest.mark.parametrize(
    ("body", "positions", "pair"),
    [
        (LOOP, "[1, 5, 3]", "'expose' after 'move'"),
        (LOOP, "[1, 3]", "'expose' after 'move'"),
        (LOOP, "[2, 1, 3]", "'expose' after 'move'"),
        (LABELLED, "[1, 5, 3]", "'move' after 'expose'"),
        (WITH_HANDLE, "[1, 5, 3]", "'expose' after 'shutter'"),
        (OPENED, "[1, 2, 3, 4]", "'shutter' after 'expose'"),
    ],
)
def test_a_call_that_is_kept_after_changed_ones_is_reported(story, body, positions, pair):
    assert f"moved or removed: {pair};" in retried(story, body, positions)


def test_a_call_that_is_left_out_is_reported(story):
    assert "a different path than the earlier attempt, which had called 'move'" in retried(story, OPTIONAL, "[1]")


@pytest.mark.parametrize(
    ("body", "positions"),
    [
        (LOOP, "[1, 2, 3, 4]"),
        (LOOP, "[1, 2]"),
        (LABELLED, "[1, 3]"),
        (COMMANDS, "[1, 5, 2, 3]"),
        (COMMANDS, "[3, 2, 1]"),
        (RESULTS, "[1, 50, 3]"),
        (PARALLEL, "[7]"),
    ],
)
def test_calls_that_changed_ones_have_not_influenced_are_kept_quietly(story, body, positions):
    assert "kept calls, although" not in retried(story, body, positions)


@pytest.mark.parametrize(
    ("body", "positions", "is_reported"),
    [(COMMANDS, "[1, 2, 9]", True), (COMMANDS, "[1, 2, 3, 9]", False), (RESULTS, "[1, 2, 90]", False)],
)
def test_a_command_that_is_repeated_with_other_arguments_is_reported(story, body, positions, is_reported):
    assert ("'move' (with other arguments)" in retried(story, body, positions)) == is_reported
    assert ("other arguments" in story.warnings) == is_reported


GUARDED = """
@task
def expose(folder, *_):
    assert Path(folder, "repaired").exists()

@task
def safe(folder):
    try: expose(folder).result()
    finally: act(folder, "close").result()
"""


@pytest.mark.parametrize(
    ("body", "is_reported"),
    [
        ("try: expose(folder, after=act(folder, 'open'))\n    finally: act(folder, 'close')", True),
        ("try: expose(folder, act(folder, 'open'))\n    finally: act(folder, 'close')", True),
        ("safe(folder, after=act(folder, 'open'))", True),
        ("expose(folder, after=act(folder, 'open'))", True),  # It may close the shutter without a call.
        ("expose(folder, act(folder, 'open'))", False),
        ("act(folder, 'expose', after=[act(folder, 'open'), expose(folder)])", False),
    ],
)
def test_the_plan_names_a_setup_in_a_workflow_that_is_kept_after_a_cleanup(story, monkeypatch, body, is_reported):
    monkeypatch.setattr("meshflow.core.owner.jobs._MAX_CHAIN_BLOB_BYTES", -1)
    story.start(GUARDED, footer=f"\n@workflow\ndef main(folder: str):\n    {body}\n")
    assert story.finish() is State.FAILED
    assert ("if that has undone it, add --again act." in str(story.run.plan_retry())) == is_reported
    assert story.run.plan_retry(again=["act"]).notices == ()


WITH_FILES = """
@task(outputs={"out": "made.txt"})
def make(out):
    Path(out).write_text("made")

@workflow
def main(folder: str):
    expose(folder, after=make())
"""


def test_the_plan_does_not_name_a_kept_parent_with_files(story, monkeypatch):
    """The retry has checked its files."""
    monkeypatch.setattr("meshflow.core.owner.jobs._MAX_CHAIN_BLOB_BYTES", -1)
    story.start(GUARDED, footer=WITH_FILES)
    assert story.finish() is State.FAILED
    assert Path("made.txt").read_text() == "made"
    assert story.run.plan_retry().notices == ()


WITH_CLASS = """
class Bank:
    def withdraw(self):
        return 1

    def deposit(self):
        return 1 / 0

withdraw = task(Bank().withdraw)
deposit = task(Bank().deposit)

@task
def root(folder, x):
    withdraw().result()
    return deposit().result() + 2
"""


@pytest.mark.parametrize(("old", "new", "is_reported"), [("1 / 0", "1", True), ("+ 2", "+ 3", False)])
def test_the_plan_says_that_an_edited_method_repeats_the_calls_of_its_class(story, old, new, is_reported):
    story.start(WITH_CLASS)
    assert story.finish() is State.FAILED
    Path("flow.py").write_text(Path("flow.py").read_text().replace(old, new))
    assert ("A method of Bank has changed" in str(story.run.plan_retry())) == is_reported
