"""Runs work in the foreground, for `meshflow run` and `meshflow retry`."""

import shlex
import signal
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING

from meshflow.cli.base import hint
from meshflow.cli.follow import follow_run
from meshflow.cli.run_result import report_result
from meshflow.client.client import Client
from meshflow.protocol.records import State
from meshflow.views.references import WaitTimeout

if TYPE_CHECKING:
    from meshflow.cli.shared_resources import SharedResources
    from meshflow.client.private_mesh import PrivateMesh
    from meshflow.config.config import Config
    from meshflow.packing.submission import Submission
    from meshflow.session.runs.handle import RunHandle
    from meshflow.session.runs.part import Part
    from meshflow.views.run import DagView, RunView

Check = Callable[["RunView"], None]

_RECONNECT_S = 0.2


def private_client(mesh: "PrivateMesh", config: "Config", timeout_s: float | None = None) -> Client:
    """A client of the private node. Sends the notices of the settings, which that node does not have.

    On an overloaded machine, the node may be silent for long. The client waits while the process of the node is alive,
    and raises `WaitTimeout` only if the node is silent after `timeout_s`.
    """
    began_at, has_told = time.monotonic(), False

    def on_silence() -> None:
        nonlocal has_told
        time.sleep(_RECONNECT_S)
        mesh.check_alive()
        if timeout_s is not None and time.monotonic() - began_at > timeout_s:
            raise WaitTimeout(f"the run did not end within {timeout_s:g} s, and its node does not answer")
        if not has_told:
            hint("note: waiting for the node of this command, which does not answer; this machine may be overloaded")
        has_told = True

    connection = mesh.connect()
    connection.on_silence = on_silence
    client = Client(config, mesh=connection)
    notify = config.settings.notify
    when = [event for event in notify.when if event != "trouble"]
    if when and (notify.command or notify.webhook or notify.email):
        length = notify.longer_than or None
        client.on(when, command=notify.command, webhook=notify.webhook, email=notify.email, longer_than=length)
    return client


def needs_check(client: Client, submission: "Submission", part: "Part", shared: "SharedResources") -> Check:
    """The check for tasks that need what the private node lacks. Raises as `LoneNode`."""
    checks: dict[str, Check] = {}
    if submission.has_needs:
        from meshflow.cli.lone_node import LoneNode

        checks["needs"] = LoneNode(client.mesh, submission, part, shared).check

    def check(view: "RunView") -> None:
        if "calls" not in checks and any(dag.called for dag in view.dags.values()):
            from meshflow.cli.stuck_calls import StuckCalls

            checks["calls"] = StuckCalls(client.mesh).check
        if checks:
            shared.check(client.mesh, view)
        for each in checks.values():
            each(view)

    return check


def follow_here(
    run: "RunHandle", output: str, path: Path | None, timeout_s: float | None, check: Check | None, *, is_kept: bool
) -> State:
    """Show a run of the private node until it ends, then its result, and after a failure the commands that help.
    If the command must end earlier, callers clean up first.

    Raises:
        WaitTimeout: the run has not ended in time.
    """
    gives_hints = is_kept and output == "text"
    go_on = f"finished tasks are kept; to run the rest: meshflow retry {run.id}"
    followed: dict[str, DagView] = {}

    def on_view(view: "RunView") -> None:
        followed.update(view.dags)
        if check is not None:
            check(view)

    try:
        with _cleanup_on_interruption(lambda: _clean_up(run, followed)):
            return _follow(run, output, path, timeout_s, "meshflow" if is_kept else "", on_view)
    except KeyboardInterrupt:
        if gives_hints:
            hint(go_on)
        raise
    except WaitTimeout:
        report_result(run, run.view(), path, output)
        if gives_hints:
            hint(go_on)
        raise WaitTimeout(
            f"{run.name} did not end within {timeout_s:g} s and was cancelled, because its mesh ends with the "
            "command; for a run that outlives the command, use meshflow node and meshflow submit"
        ) from None


@contextmanager
def _cleanup_on_interruption(clean_up: Callable[[], None]) -> Iterator[None]:
    """SIGTERM and SIGHUP interrupt the block, and end the process after the clean-up. They never abandon the
    clean-up, because a closed terminal and `timeout` send their signals twice."""
    received: list[int] = []
    is_ending = False

    def interrupt(number: int, _: object) -> None:
        received.append(number)
        if len(received) == 1 and not is_ending:
            raise KeyboardInterrupt

    numbers = (signal.SIGTERM, signal.SIGHUP) if threading.current_thread() is threading.main_thread() else ()
    fatal = [number for number in numbers if signal.getsignal(number) is signal.SIG_DFL]
    try:
        for number in fatal:
            signal.signal(number, interrupt)
        yield
    except BaseException:
        is_ending = True
        clean_up()
        raise
    finally:
        for number in fatal:
            signal.signal(number, signal.SIG_DFL)
        if received:
            signal.raise_signal(received[0])


def _clean_up(run: "RunHandle", followed: "dict[str, DagView]") -> None:
    from meshflow.client.final_cleanup import clean_up_callers
    from meshflow.session.history.interrupted import INTERRUPTED

    def tell(text: str) -> None:
        with suppress(OSError):  # The terminal or the pipe may be closed.
            hint(text)

    clean_up_callers(run.session.config, run.session.connections.clone(), INTERRUPTED.text, tell, followed.values())


def follow_on_mesh(run: "RunHandle", output: str, path: Path | None, timeout_s: float | None, connect: str) -> State:
    """As `follow_here`, for a run on the mesh at `connect`. That run continues without the command."""
    program = f"meshflow --connect {shlex.quote(connect)}"
    try:
        return _follow(run, output, path, timeout_s, program)
    except KeyboardInterrupt:
        hint(f"the run continues; to end it: {program} cancel {run.id}")
        raise


def _follow(
    run: "RunHandle", output: str, path: Path | None, timeout_s: float | None, program: str, check: Check | None = None
) -> State:
    """`program` begins the commands that help after a failure; empty: there are none. The last line is the one with
    the error, because scripts read that line."""

    def on_end(view: "RunView") -> None:
        report_result(run, view, path, output)
        if program and output == "text" and view.state is State.FAILED:
            for purpose, command in (("see why:", "explain"), ("look inside:", "debug"), ("after a fix:", "retry")):
                hint(f"{purpose:13}{program} {command} {run.id}")

    return follow_run(run, output, timeout_s, check=check, on_end=on_end, repeats_error=False)
