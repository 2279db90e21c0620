"""What a restarted caller keeps, repeats, refuses and says."""

from functools import partial

import pytest

from meshflow.cli.commands.status import show_run
from meshflow.core.node_settings import NodeSettings
from meshflow.core.owner.owner_settings import OwnerSettings
from meshflow.protocol.records import State
from tests.restarts import memory_mesh
from tests.restarts.programs import open_tasks
from tests.restarts.story import Story

ORDER = """
@task({options})
def pay(folder, items, at, *, context):
    write(folder, context, "pay")

@task
def checkout(folder, items, at):
    pay(folder, items, at).result()

@task
def root(folder, x):
    {call}.result()
    return wait_for("ok").result()
"""


@pytest.mark.parametrize(
    ("arguments", "words"),
    [
        ("[1], time.time()", "has called 'pay' with at=1"),
        ("[1], at=time.time()", "has called 'pay' with at=1"),
        ("[0] * 99 + [time.time()], 1", "has called 'pay' with another value of items"),
        ("[1], [0] * 99 + [time.time()]", "has called 'pay' with another value of at"),
    ],
)
def test_a_changing_argument_is_named_while_the_run_still_waits(story, arguments, words):
    story.start(ORDER.format(options="", call=f"pay(folder, {arguments})"))
    story.restart_at("ok")
    story.reach("ok_2")
    (dag,) = story.run.view().dags.values()
    assert words in dag.misfits[0]
    assert story.finish(ok=1) is State.COMPLETED
    assert words in story.warnings
    assert "from a called task" in story.warnings


@pytest.mark.parametrize("output", ["text", "json"])
def test_status_warns_while_the_run_still_waits(story, capsys, output):
    story.start(ORDER.format(options="", call="pay(folder, [1], time.time())"))
    story.restart_at("ok")
    story.reach("ok_2")
    show_run(story.run, output, "%X")
    assert capsys.readouterr().out.count("took a different path than before") == 1


@pytest.mark.parametrize("task", ["pay", "checkout"])
def test_at_most_once_refuses_a_changing_argument_at_any_depth(story, task):
    story.start(ORDER.format(options="at_most_once=True", call=f"{task}(folder, [1], time.time())"))
    story.restart_at("ok")
    assert (story.finish(), story.effects) == (State.FAILED, "pay")
    assert "with at=" in story.run.reason


def test_a_replay_without_any_call_is_reported(story):
    story.start("""
        @task
        def root(folder, x):
            if not Path(folder, "ledger").read_text():
                act(folder, "lock").result()
                wait_for("ok").result()
    """)
    story.restart_at("ok")
    assert story.finish() is State.COMPLETED
    assert "effect=lock) again" in story.warnings


@pytest.mark.parametrize("is_new_draft", [False, True])
def test_a_called_approval_holds_only_for_the_same_draft(story, is_new_draft):
    story.start(f"""
        @task
        def ask():
            return wait_for("ok").result()

        @task
        def root(folder, x):
            act(folder, str({is_new_draft} and time.time())).result()
            return ask().result(), wait_for("go").result()
    """)
    story.run.send("ok", "first")
    story.restart_at("go")
    assert story.finish(ok="second", go=1) is State.COMPLETED
    assert story.run.result()[0] == ("second" if is_new_draft else "first")


RESTARTED = """
from concurrent.futures import ThreadPoolExecutor
from threading import Timer

class Deadline:
    def __init__(self):
        self.end = time.time() + 1e6

    @property
    def has_passed(self):
        return time.time() > self.end

@task
def now():
    return time.time()

@task
def root(folder, x):
    is_again = Path(folder, "started").exists()
    Path(folder, "started").mkdir(exist_ok=True)
    act(folder, "begin").result()
    {body}
    wait_for("ok", about=x).result()
    act(folder, "end").result()
"""


@pytest.mark.parametrize(
    ("body", "words"),
    [
        ("for each in sorted('ab', reverse=is_again): act(folder, each).result()", "effect=a) in another order"),
        ("for _ in range(1 + is_again): act(folder, 'poll').result()", "has called 'act' where it had called 'ok'"),
        ("x = int(is_again)", "has called 'ok' with about=1 instead of 0"),
        ("end = time.time() + 1e6\n    assert time.time() < end", "measures elapsed time in line"),
        ("assert not Deadline().has_passed", "measures elapsed time in line"),
        ("timer = Timer(1e6, print); timer.daemon = True; timer.start()", "threading.Timer"),
        ("end = now().result() + 1e6\n    assert now().result() < end", ""),
        ("with ThreadPoolExecutor(2) as pool: pool.map(lambda _: now().result(), 'ab')", "equal calls of 'now'"),
        ("with ThreadPoolExecutor(2) as pool: pool.map(lambda each: act(folder, each).result(), 'aab')", ""),
    ],
)
def test_what_a_replay_cannot_reproduce_is_named(story, body, words):
    story.start(RESTARTED.format(body=body))
    story.restart_at("ok")
    if "'ok'" in words:
        story.reach("ok_2")
    assert story.finish(ok=1) is State.COMPLETED
    assert words in story.warnings
    assert bool(story.warnings) == bool(words)


def test_a_caller_that_measures_elapsed_time_keeps_its_process(story):
    story.start("""
        @task(suspend=True)
        def root(folder, x):
            Path(folder, f"process-{os.getpid()}").touch()
            end = time.time() + 1e6
            sleep(60)
            assert time.time() < end
    """)
    assert (story.finish(), story.warnings) == (State.COMPLETED, "")
    assert len([*story.ledger.folder.glob("process-*")]) == 1


def test_a_suspended_caller_that_returns_elapsed_time_warns(story):
    story.start("""
        @task(suspend=True)
        def root(folder, x):
            began = time.time()
            sleep(60).result()
            return time.time() - began
    """)
    assert story.finish() is State.COMPLETED
    assert "measures elapsed time in line" in story.warnings


FILES = """
@task
def save(path, text):
    Path(path).write_text(text)

@task
def append(path):
    with open(path, "a") as file:
        file.write("row")

@task
def root(folder, x):
    {body}
    wait_for("ok").result()
"""


@pytest.mark.parametrize(
    ("body", "words"),
    [
        ("for n in '23': Path(folder, 'price').write_text(n); charge(folder).result()", ""),
        ("for n in '23': charge(folder).result(); save(folder + '/price', n).result()", ""),
        ("os.makedirs(folder + '/d', exist_ok=True); [save(folder + '/d/f', n).result() for n in '23']", ""),
        ("Path(folder, 'price').write_text(str(time.time())); charge(folder).result()", "price has changed"),
        ("Path(folder, 'log').write_text('header'); append(folder + '/log').result()", "log was written anew"),
        ("open(folder + '/log', 'a').close(); append(folder + '/log').result()", ""),
        ("for n in '23': save(folder + '/f', n).result(); Path(folder, 'f').read_text()", "has read"),
        ("shutil.rmtree(d := folder + '/d', True); os.mkdir(d); save(d + '/f', '').result()", "d/f is gone"),
    ],
)
def test_files_repeat_no_call_and_a_conflict_with_the_caller_is_reported(story, body, words):
    story.start(FILES.format(body=body))
    story.restart_at("ok")
    before = story.effects
    assert (story.finish(ok=1), story.effects) == (State.COMPLETED, before)
    assert words in story.warnings
    assert bool(story.warnings) == bool(words)


def test_an_undeclared_output_that_was_lost_with_the_node_is_reported(story):
    story.start(FILES.format(body="save(folder + '/f', 'data').result()"))
    story.restart_at("ok")
    (story.ledger.folder / "f").unlink()
    story.finish(ok=1)
    assert "f, which a finished call has written" in story.warnings


def test_the_files_of_a_call_that_was_still_running_are_checked_at_its_end(story):
    story.start("""
        @task
        def slow(folder):
            charge(folder).result()
            wait_for("ok").result()

        @task
        def root(folder, x):
            Path(folder, "price").write_text(str(time.time()))
            call = slow(folder)
            Path(folder, f"found-{os.getpid()}").touch()
            call.result()
    """)
    story.restart_at("ok")
    story.mesh.work_until(lambda: len([*story.ledger.folder.glob("found-*")]) == 2)
    story.finish(ok=1)
    assert "while 'slow' was running" in story.warnings


DAYS = """
def pass_time(folder, seconds):
    '''Only for the first attempt; later ones begin after that time.'''
    real_time = time.time
    loop = asyncio.get_running_loop()
    if not Path(folder, "began").exists():
        Path(folder, "began").touch()
        time.time = lambda: real_time() - seconds
        return lambda: (setattr(time, "time", real_time), setattr(loop, "time", lambda: time.monotonic() + seconds))
    return lambda: None

@task
async def root(folder, x):
    skip = pass_time(folder, {passed_s})
    try:
        async with asyncio.timeout(3 * 86400):
            approval = wait_for("ok")
            {skip}
            await approval
        await act(folder, "ship")
    except TimeoutError:
        await act(folder, "refund")
    await wait_for("go")
"""


def test_a_timeout_of_three_days_that_has_passed_takes_no_time_again(story):
    story.start(DAYS.format(passed_s=3 * 86400, skip="skip()"))
    story.restart_at("go")
    assert (story.finish(go=1), story.effects, story.warnings) == (State.COMPLETED, "refund", "")


def test_an_open_timeout_keeps_its_deadline(story):
    story.start(DAYS.format(passed_s=4 * 86400, skip=""))
    story.restart_at("ok")
    assert (story.finish(go=1), story.effects, story.warnings) == (State.COMPLETED, "refund", "")


def test_a_timeout_is_replayed_in_a_loop_that_makes_no_call(story):
    story.start("""
        @task
        def root(folder, x):
            with contextlib.suppress(TimeoutError):
                asyncio.run(asyncio.wait_for(wait_for("ok"), 0.05))
            wait_for("go").result()
    """)
    story.restart_at("go")
    assert (story.finish(go=1), story.warnings) == (State.COMPLETED, "")


def test_an_answer_that_was_sent_in_time_wins_although_its_caller_was_down(story):
    story.start("""
        @task
        async def root(folder, x):
            if Path(folder, "is late").exists():
                time.time = lambda real_time=time.time: real_time() + 4 * 86400
            return await asyncio.wait_for(wait_for("ok"), 3 * 86400)
    """)
    story.reach("ok")
    (story.ledger.folder / "is late").touch()
    story.restart_at("ok")
    assert (story.finish(ok=7), story.warnings) == (State.COMPLETED, "")


def test_a_value_that_arrives_before_its_wait_is_cancelled_is_reported(story):
    story.start("""
        @task
        def root(folder, x):
            veto = wait_for("veto")
            wait_for("go").result()
            veto.cancel()
    """)
    story.reach("go")
    story.run.send("veto", 1)
    story.mesh.work_until(lambda: "veto" not in open_tasks(story.run))
    story.finish(go=1)
    assert "whose value had already arrived: 'veto'" in story.warnings


POLLING = """
import signal, backoff, tenacity
from tenacity import Retrying, stop_after_attempt, stop_after_delay

HOUR = Retrying(stop=stop_after_attempt(9) | stop_after_delay(3600))

@task
def poll():
    return 1

{decorator}
def ask():
    wait_for("ok").result()
    return poll().result()

def in_a_loop():
    for attempt in HOUR:
        with attempt:
            ask()

@task({options})
def root(folder, x):
    Path(folder, f"process-{{os.getpid()}}").touch()
    {call}
    wait_for("go").result()
"""
STUDY = "import optuna; optuna.create_study().optimize(lambda trial: ask(), n_trials=1, timeout={})"


@pytest.mark.parametrize(
    ("decorator", "call", "words"),
    [
        ("@tenacity.retry(stop=stop_after_delay(3600))", "ask()", "stop_after_delay"),
        ("", "HOUR(ask)", "stop_after_delay"),
        ("", "in_a_loop()", "stop_after_delay"),
        ("@tenacity.retry(stop=stop_after_attempt(3))", "ask()", ""),
        ("@backoff.on_exception(backoff.expo, OSError, max_time=3600)", "ask()", "backoff"),
        ("@backoff.on_exception(backoff.expo, OSError, max_tries=3)", "ask()", ""),
        ("", STUDY.format(3600), "optuna"),
        ("", STUDY.format(None), ""),
        ("", "signal.alarm(3600); ask(); signal.alarm(0)", "signal"),
    ],
)
@pytest.mark.filterwarnings("ignore:.asyncio.iscoroutinefunction:DeprecationWarning")  # Of backoff, in Python 3.14.
def test_a_deadline_that_a_library_keeps_is_reported(story, decorator, call, words):
    story.start(POLLING.format(decorator=decorator, call=call, options=""))
    story.restart_at("ok")
    assert story.finish(ok=1, go=1) is State.COMPLETED
    assert words in story.warnings
    assert bool(story.warnings) == bool(words)


def test_a_deadline_that_was_met_before_the_restart_is_not_reported(story):
    story.start(POLLING.format(decorator="", call="HOUR(ask)", options=""))
    story.run.send("ok", 1)
    story.restart_at("go")
    assert (story.finish(go=1), story.warnings) == (State.COMPLETED, "")


def test_a_caller_keeps_its_process_during_the_deadline_of_a_library(story):
    source = POLLING.format(decorator="", call="HOUR(sleep, 60)", options="suspend=True")
    story.start(source)
    assert (story.finish(go=1), story.warnings) == (State.COMPLETED, "")
    assert len([*story.ledger.folder.glob("process-*")]) == 1


SLEEPERS = """
import threading

@task
def root(folder, x):
    def work(effect, seconds):
        started.release()
        sleep(seconds)
        act(folder, effect).result()

    plans = [("remind", 1), ("delete", 1e9)]
    started = threading.Semaphore(0)
    is_again = bool(Path(folder, "ledger").read_text())
    for plan in plans[::-1] if is_again else plans:
        threading.Thread(target=work, args=plan, daemon=True).start()
        started.acquire()
        time.sleep(0.2)
    if is_again:
        act(folder, "go on").result()
    wait_for("go").result()
"""


def test_threads_do_not_swap_sleeps_of_different_lengths(story):
    story.start(SLEEPERS)
    long_sleeps = ({"sleep", "go"}, {"sleep_2", "go"})  # Either thread may have made the first call.
    story.mesh.work_until(lambda: story.effects == "remind" and open_tasks(story.run) - {"root"} in long_sleeps)
    story.restart_at("go")
    story.mesh.work_until(lambda: "go on" in story.effects)
    assert story.effects == "remind go on"


def test_a_shallow_call_works_after_a_refused_recursion(client, mesh, tmp_path, monkeypatch):
    monkeypatch.setattr(memory_mesh, "NodeSettings", partial(NodeSettings, owner=OwnerSettings(max_call_depth=4)))
    story = Story(mesh, client, tmp_path / "effects")
    story.start("""
        @task
        def root(folder, x):
            if x == 0:
                with contextlib.suppress(Exception):
                    root(folder, 1000).result()
                return root(folder, 2).result()
            return "bottom" if x == 1 else root(folder, x - 1).result()
    """)
    assert (story.finish(), story.run.result()) == (State.COMPLETED, "bottom")


def test_a_caller_that_removes_the_outputs_of_another_host_is_reported(story):
    story.start("""
        @task
        def save(path):
            here = os.uname()
            os.uname = lambda: os.uname_result([here.sysname, "other", *here[2:]])
            Path(path).write_text("frame")

        @task
        def root(folder, x):
            shutil.rmtree(folder + "/frames", True)
            os.mkdir(folder + "/frames")
            save(folder + "/frames/0").result()
            wait_for("ok").result()
    """)
    story.reach("ok")
    story.mesh.close_idle()
    story.restart_at("ok")
    story.finish(ok=1)
    assert "frames/0 is gone" in story.warnings
