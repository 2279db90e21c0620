"""`Client.map_durable`: calls that are made even if their client is gone."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from meshflow.client.client import Client
from meshflow.session.runs.results import RunFailed
from tests.system.real_mesh import RealMesh

pytestmark = pytest.mark.system


def doubled(number: int) -> int:
    return 2 * number


def die_once(number: int, path: str) -> int:
    """The process ends in the first attempt at 5."""
    if number == 5 and not Path(path).exists():
        Path(path).touch()
        os._exit(1)
    return number


def die(number: int) -> int:
    os._exit(number)


def test_calls_are_grouped_into_tasks_and_results_keep_order(client: Client) -> None:
    run = client.map_durable(doubled, range(3000), calls_per_task=100)
    assert run.results(60.0) == list(range(0, 6000, 2))
    assert (run.name, run.record.total) == ("doubled", 30)


def test_large_results_are_kept(client: Client) -> None:
    assert client.map_durable(bytes, [1_000_000, 3]).results(60.0) == [bytes(1_000_000), bytes(3)]


def test_calls_are_retried_when_their_process_dies(client: Client, tmp_path: Path) -> None:
    run = client.map_durable(die_once, range(10), [str(tmp_path / "died")] * 10, calls_per_task=10)
    assert run.results(60.0) == list(range(10))


def test_a_call_that_always_kills_its_process_fails_the_run(client: Client) -> None:
    run = client.map_durable(die, [7], retries=0)
    with pytest.raises(RunFailed, match=r"task '0-0' failed: the task process exited with code 7"):
        run.results(60.0)


def test_calls_complete_after_client_dies(calm: RealMesh, client: Client) -> None:
    program = (
        "import os; from meshflow.client.client import Client\n"
        "print(Client().map_durable(lambda x: x + 1, range(500)).id, flush=True); os._exit(1)"
    )
    ended = subprocess.run(
        [sys.executable, "-c", program], env=calm.environment, cwd=calm.work, capture_output=True, text=True
    )
    assert client.run(ended.stdout.strip()).results(60.0) == list(range(1, 501)), ended.stderr


def once_refused(number: int, log: str) -> int:
    with open(log, "a") as file:  # A log is no dependency.
        if file.write(".") and file.tell() == 1:
            raise ConnectionRefusedError
    return number


def test_the_cache_keeps_no_errors(client: Client, tmp_path: Path) -> None:
    def results(**options):
        run = client.map_durable(once_refused, [7], log=f"{tmp_path}/log", cache=True, **options)
        return run.results(60.0, return_exceptions=True)

    assert isinstance(results()[0], ConnectionRefusedError)
    assert (results(), results(retries=1), (tmp_path / "log").read_text()) == ([7], [7], "..")


def test_commands_show_the_results_and_errors_of_the_calls(calm: RealMesh) -> None:
    good, bad = (calm.client().map_durable(lambda x: 1 / x, values) for values in ([1, 2], [1, 0, 2]))
    assert json.loads(calm.cli("result", good.id, "-o", "json").stdout)["value"] == [1.0, 0.5]
    shown = calm.cli("result", bad.id)
    assert ["calls raised errors" in calm.cli("explain", run.id).stdout for run in (good, bad)] == [False, True]
    assert (shown.returncode, "ZeroDivisionError" in shown.stdout, "0.5" in shown.stdout) == (4, True, True)
    assert [(row.input, row.state, row.value) for row in bad.rows()] == [
        ({"x": 1}, "completed", 1.0),
        ({"x": 0}, "failed", None),
        ({"x": 2}, "completed", 0.5),
    ]
