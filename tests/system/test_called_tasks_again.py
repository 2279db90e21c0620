"""`retry` and `debug` with tasks that call tasks. Each task of the scripts prints its name when it really runs."""

import textwrap

import pytest

from meshflow.errors import NotRetryable, UsageError
from meshflow.protocol.records import State
from tests.system.real_mesh import eventually, finish, local_mesh, printed

pytestmark = pytest.mark.system

HEAD = """
import os, random, time
from pathlib import Path
from meshflow import *

@task
def add(a, b=1):
    print(f"add{a}")
    return a + b

@task
def read():
    print("read")
    return int(Path(FOLDER, "number").read_text())

@task
def check(x):
    print("check")
    assert not "broken", x
    return x

@task
def draw():
    print("draw")
    return os.urandom(8)

@task(at_most_once=True)
def pay(x):
    print(f"pay{x}")
    return 100 // x
"""
MAIN = "\n@workflow\ndef main():\n    return {}\n"
FIX = ('not "broken"', "True")


@pytest.fixture(scope="module")
def client():
    with local_mesh(2) as client:
        yield client


class Script:
    def __init__(self, client, folder):
        self.client, self.path, self.number = client, folder / "code" / "calling.py", folder / "number"
        self.path.parent.mkdir()
        self.number.write_text("1")

    def submit(self, text, main="parent()"):
        folder = f"FOLDER = {str(self.number.parent)!r}"
        self.path.write_text(folder + HEAD + textwrap.dedent(text) + MAIN.format(main))
        self.run = self.client.submit(self.path)
        return self.run

    def start(self, text, main="parent()", state=State.FAILED):
        assert finish(self.submit(text, main)) is state, self.run.reason

    def edit(self, *edits):
        for old, new in edits:
            assert old in self.path.read_text()
            self.path.write_text(self.path.read_text().replace(old, new))

    def retry(self, *edits, state=State.COMPLETED, **options):
        """What has run."""
        self.edit(*edits)
        self.run = self.run.retry(**options)
        assert finish(self.run) is state, self.run.reason
        return " ".join(sorted(printed(self.run)))


@pytest.fixture
def script(client, tmp_path):
    return Script(client, tmp_path)


NESTED = """
@task
def inner(n):
    print("inner")
    return add(read(), n)

@task
def outer(n):
    return check(add(n).result() + inner(n).result())

@task
def parent(n=10):
    return outer(n)
"""


def test_children_are_kept_below_edited_callers_and_through_further_retries(script):
    script.start(NESTED)
    plan = script.client.plan_retry(script.run.record).document()
    assert ([each["task"] for each in plan["again"]], plan["offered_calls"]) == (["parent", "outer", "check"], 4)
    assert script.retry(state=State.FAILED, same_code=True) == "check"
    assert script.retry(("return outer(n)", "return 1 / 0"), state=State.FAILED) == ""
    assert script.retry(("return 1 / 0", "return outer(n)"), FIX) == "check"
    with pytest.raises(NotRetryable, match="nothing to retry"):
        script.retry()
    script.number.write_text("01")
    assert (script.retry(), script.run.result()) == ("inner read", 22)
    script.number.write_text("5")
    assert (script.retry(), script.run.result()) == ("add5 check inner read", 26)
    assert script.retry(again="add_2") == "add5 inner"
    assert script.retry(again="add") == "add10 add5 inner"


def test_a_kept_caller_keeps_the_dependencies_and_results_of_its_descendants(script):
    script.start(NESTED, "check(add.map(inner.map([10])))")
    assert script.retry(FIX) == "check"
    script.number.write_text("01")
    assert script.retry() == "add11 check inner read"
    script.number.write_text("2")
    script.retry(("map([10])", "map([20, 10])"))
    assert script.run.result() == [23, 13]


@pytest.mark.parametrize("main", ["parent.map([1, 1, 2])", "[parent(n) for n in [1, 1, 2]]"])
def test_equal_calls_keep_their_own_results_when_their_callers_move(script, main):
    text = "@task\ndef parent(n):\n    return [draw(), draw()]"
    script.start(text, main, State.COMPLETED)
    before = script.run.result()
    if "map" not in main:
        assert script.retry(("[1, 1, 2]", "[0, 1, 1, 2]")) == "draw draw"
        assert script.retry(("return [draw", "n += 1\n    return [draw")) == ""
    else:
        assert script.retry(("[1, 1, 2]", "[0, 1, 1, 2]"), ("return [draw", "n += 1\n    return [draw")) == "draw draw"
    assert sorted(script.run.result()[1:]) == sorted(before)
    assert len({each for pair in script.run.result() for each in pair}) == 8


def test_large_values_and_changes_of_the_store_are_kept(script):
    script.start("""
        @task
        def grow(data, *, store):
            print("grow")
            store.push("sizes", len(data))
            return data + os.urandom(3_000_000)

        @task
        def parent(*, store):
            return check(len(grow(grow(bytes(2_000_000))).result())).result(), store.get("sizes")
    """)
    assert script.retry(state=State.FAILED) == script.retry(FIX) == "check"
    assert script.run.result() == (8_000_000, [2_000_000, 5_000_000])


SEARCH = """
@task
def trial(number, best):
    time.sleep(random.random() / 50)
    while number >= 12 and Path(FOLDER, "number").exists():
        time.sleep(0.01)
    print(number)
    return number

@task
def parent():
    pending, seen = [], []
    for number in range(16):
        pending.append(trial(number, [*seen]))
        if len(pending) == 4:
            pending.remove(first := wait(pending))
            seen.append(first.result())
    return seen
"""


@pytest.mark.parametrize("end", ["cancel", "stop"])
def test_wait_sees_the_order_of_a_run_that_was_ended(script, end):
    run = script.submit(SEARCH)
    eventually(lambda: sum(each.state is State.COMPLETED for each in run.view().tasks) >= 10, "ten trials")
    getattr(run, end)()
    eventually(lambda: any(each.state in (State.STOPPED, State.CANCELLED) for each in run.view().tasks), "the stop")
    script.number.unlink()
    finish(run)
    done_count = sum(each.state is State.COMPLETED for each in run.view().tasks)
    assert len(script.retry().split()) == 16 - done_count
    seen = script.run.result()
    assert script.retry(again="parent") == ""
    assert script.run.result() == script.run.debug("parent") == seen


def test_a_child_that_starts_a_dag_runs_again_only_with_its_root(script):
    text = """
        from meshflow.models import Dag
        from meshflow.tasks import PythonTask

        sub = Dag("sub", autostart=False)
        sub.define({PythonTask("draw", callback=lambda *_: print("draw")): None})

        @task
        def starter(*, signal):
            signal.join_dags([signal.start_dag("sub")])

        @task
        def parent():
            return add(1, after=starter())
    """
    script.start(text, "check(parent())")
    assert script.retry(again="parent", state=State.FAILED) == "check draw"
    assert script.retry(FIX) == "check"
    assert script.retry(again="parent") == "check draw"


def test_at_most_once_children_run_again_only_with_consent(script):
    script.start("@task\ndef parent():\n    return check(pay(1))")
    assert script.retry(FIX) == "check"
    with pytest.raises(NotRetryable, match="at_most_once"):
        script.retry(again="pay")
    assert script.retry(("100 //", "200 //"), state=State.ABORTED) == ""
    assert "--rerun-at-most-once" in script.run.reason
    assert script.retry(("pay(1)", "pay(0)"), state=State.FAILED) == ""
    assert "--rerun-at-most-once" in script.run.reason
    assert script.retry(rerun_at_most_once=True, state=State.FAILED) == "pay0"
    with pytest.raises(NotRetryable, match="at_most_once"):
        script.retry()


APPROVALS = """
@task
def ask():
    return wait_for("ok")

@task
def parent(limit=2):
    answers = []
    for n in range(2):
        draft = add(read(), n) if n else add(50)
        answers.append(WAIT.result())
    return check(answers)
"""


@pytest.mark.parametrize(
    "wait",
    ['wait_for("ok")', 'wait_for("ok", after=draft)', "(draft.result(), ask())[1]"],
    ids=["any", "after", "nested"],
)
def test_a_wait_keeps_its_answer_only_while_the_results_before_it_are_kept(script, wait):
    def asks():
        open_tasks = [each for each in script.run.view().tasks if not each.state.is_final]
        is_quiet = not any(each.name.startswith(("add", "read")) for each in open_tasks)
        return is_quiet and [each for each in open_tasks if each.wait and not each.wait.is_over]

    def answer(*values):
        asked = None
        for value in values:
            eventually(lambda asked=asked: (found := asks()) and found[0].name != asked, "a wait")
            asked = asks()[0].name
            script.run.send("ok", value)
        return finish(script.run) is State.COMPLETED and script.run.result()

    script.submit(APPROVALS.replace("WAIT", wait))
    answer("a", "b")
    assert script.retry(state=State.FAILED) == script.retry(FIX) == "check"
    assert script.run.result() == ["a", "b"]
    script.number.write_text("2")
    script.run = script.run.retry()
    eventually(asks, "a wait")
    script.run.cancel()
    finish(script.run)
    script.run = script.run.retry()
    assert answer("c") == ["a", "c"]
    script.edit(("add(50)", "add(60)"))
    script.run = script.run.retry()
    assert answer("d", "e") == ["d", "e"]
    assert (script.retry(again="check"), script.run.result()) == ("check", ["d", "e"])
    script.edit(("parent()", "parent(3)"))
    script.run = script.run.retry()
    assert answer("f", "g") == ["f", "g"]
    script.run = script.run.retry(again="ok")
    assert answer("h", "i") == ["h", "i"]


def test_only_a_caller_draws_the_same_unseeded_numbers_in_each_attempt(script):
    text = """
        @task(retries=1)
        def parent(calls):
            print(number := random.random())
            calls and add(number).result()
            raise ValueError(number)
    """
    script.start(text, "parent(False)")
    assert len({*printed(script.run)}) == 2
    script.start(text, "parent(True)")
    (number,) = {*printed(script.run, "parent")}
    with pytest.raises(ValueError, match=number):
        script.run.debug()


CAUGHT = """
import dataclasses

@dataclasses.dataclass
class Point:
    x: int

@task
def inner(n):
    return check.map([add(n)])

@task
async def parent():
    try:
        check(Point(1).x).result()
    except AssertionError:
        return inner(add(5).result())
"""


def test_debug_enters_the_child_that_has_failed_the_run_with_the_edited_code(script):
    script.start(CAUGHT)
    with pytest.raises(AssertionError, match="7"):
        script.run.debug()
    script.edit(FIX, ("a + b", "a - b"))
    assert [script.run.debug(name) for name in (None, "check", "add_2")] == [7, 1, 5]
    assert script.run.debug("add_2", same_code=True) == 7


def test_a_debugged_caller_gets_the_recorded_ends_of_its_calls(script, capsys):
    script.start(CAUGHT)
    for name in ("parent", "inner"):
        with pytest.raises(AssertionError, match="7"):
            script.run.debug(name)
    script.edit(("inner(add(5).result())", "add(5)"))
    assert (script.run.debug("parent"), capsys.readouterr().out) == (6, "")
    script.edit(("add(5)", "add(8)"))
    with pytest.raises(UsageError, match=r"no result of the call add\(8\)"):
        script.run.debug("parent")


TABLE = """
TABLE = Path(FOLDER, "table")

@task
def add_row(row):
    assert row != "c" or Path(FOLDER, "repaired").exists()
    with TABLE.open("a") as table:
        table.write(row)

@task
def fill():
    {start}
    for row in "abc":
        add_row(row).result()

@task
def parent():
    {outer}
    fill().result()
"""


@pytest.mark.parametrize(
    ("start", "outer", "text"),
    [
        ("TABLE.write_text('>')", "", ">abc"),
        ("", "TABLE.write_text('>')", ">abc"),
        ("TABLE.unlink(missing_ok=True)", "", "abc"),
    ],
)
def test_the_plan_reports_the_lines_that_a_repeated_caller_would_remove(script, tmp_path, start, outer, text):
    script.start(TABLE.format(start=start, outer=outer))
    (tmp_path / "repaired").touch()
    (doubt,) = script.run.plan_retry().doubts
    assert "table may be written anew, without what kept calls have appended; if so, add --again add_row." in doubt
    script.retry(again=["add_row"])
    assert (tmp_path / "table").read_text() == text


def test_a_repeated_caller_may_write_other_files_than_its_calls(script, tmp_path):
    script.start(TABLE.format(start="Path(FOLDER, 'other').write_text('>')", outer=""))
    (tmp_path / "repaired").touch()
    assert script.run.plan_retry().doubts == ()
    script.retry()
    assert (tmp_path / "table").read_text() == "abc"


def test_an_approval_that_is_kept_although_its_edited_draft_is_written_again_is_reported(script, tmp_path):
    run = script.submit("""
        @task
        def write():
            Path(FOLDER, "draft").write_text("first")

        @task
        def parent():
            write().result()
            return check(wait_for("ok", about="draft").result()).result()
    """)
    eventually(run.waits, "the run waits")
    (tmp_path / "draft").write_text("corrected")
    run.send("ok", True)
    assert finish(run) is State.FAILED
    script.retry(FIX)
    assert "kept an approval despite a new result or different arguments of 'write'" in " ".join(script.run.notes)
