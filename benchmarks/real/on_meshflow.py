"""MeshFlow: `meshflow node` with two slots and its store on disk, all settings as they come. With the further argument
`warm`, every run is submitted as a warm one.
"""

import subprocess
import sys
import tempfile
import time
from contextlib import contextmanager
from pathlib import Path

from harness import SLOTS, report

from meshflow import Client, task, workflow
from meshflow.version import __version__


@task
def same(value):
    return value


@workflow
def pair(number: int):
    return same(same(number))


@task
def count(rounds):
    value = 0
    while value < rounds:
        value = same(value).result() + 1
    return value


@workflow
def counting(rounds: int):
    return count(rounds)


class System:
    version = __version__

    def __init__(self, client, **options):
        self._client = client
        self._options = options

    def _submit(self, flow, **arguments):
        return self._client.submit(flow, arguments, **self._options)

    def _with_arrays(self, name, **arguments):
        import array_flows

        return self._submit(getattr(array_flows, name), **arguments).result()

    def real(self, seed):
        import real_flow

        return self._submit(real_flow.real, seed=seed).result()

    def loops(self):
        return {"a task": lambda rounds: self._submit(counting, rounds=rounds).result()}

    def pair(self, number):
        return self._submit(pair, number=number).result()

    def burst(self, numbers):
        return [run.result() for run in [self._submit(pair, number=number) for number in numbers]]

    def model(self, number):
        return self._with_arrays("model", number=number)

    def frames(self):
        return self._with_arrays("frames")

    def frames_retries(self):
        return self._with_arrays("frames_retries")

    def frames_loop(self):
        return self._with_arrays("frames_loop")

    def frames_calls(self):
        from arrays import FRAMES, correct, load, total

        call = self._client.submit
        return self._client.gather([call(total, call(correct, call(load, number))) for number in FRAMES])

    def to_task(self):
        return self._with_arrays("to_task")

    def to_program(self):
        return self._with_arrays("to_program")


@contextmanager
def started():
    command = [sys.executable, "-m", "meshflow", "node", "--slots", str(SLOTS)]
    with tempfile.NamedTemporaryFile() as log, subprocess.Popen(command, stdout=log, stderr=log) as node:
        try:
            while b"ready" not in (said := Path(log.name).read_bytes()):
                if node.poll() is not None:
                    raise SystemExit(f"the node has not started: {said.decode()}")
                time.sleep(0.05)
            with Client() as client:
                yield System(client, **dict.fromkeys(sys.argv[2:], True))
        finally:
            node.terminate()


if __name__ == "__main__":
    report(started())
