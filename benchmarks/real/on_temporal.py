"""Temporal: its development server with a database file, and a worker with two slots for activities in this process.
Workflows start eagerly and run without the sandbox. Values are pickled, and large arrays are passed as files.
"""

import asyncio
import os
import pickle
import shutil
import subprocess
import tempfile
import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from datetime import timedelta
from importlib import import_module

import temporalio
from harness import SLOTS, report
from temporalio import activity, workflow
from temporalio.common import RetryPolicy
from temporalio.testing import WorkflowEnvironment
from temporalio.worker import UnsandboxedWorkflowRunner, Worker

_QUEUE = "real-work"
_SETTINGS = (
    "frontend.enableServerVersionCheck=false",
    # With several partitions, the few requests of a small worker wait at empty ones.
    *("matching.numTaskqueueReadPartitions=1", "matching.numTaskqueueWritePartitions=1"),
)


def same(value):
    return value


def predict(number):
    import arrays

    return arrays.predict(arrays.loaded_model(), number)


def summary(*fits):
    return import_module("science").summary(fits)


@activity.defn
def step(module: str, name: str, *arguments: bytes) -> bytes:
    return pickle.dumps(getattr(import_module(module), name)(*map(pickle.loads, arguments)))


async def call(module, name, *arguments):
    options = {"start_to_close_timeout": timedelta(minutes=5), "retry_policy": RetryPolicy(maximum_attempts=1)}
    return await workflow.execute_activity(step, args=[module, name, *arguments], **options)


class Graphs:
    """What the workflow does for each kind of work."""

    async def real(seed):
        rows = await call("science", "table", seed)
        parts = map(pickle.dumps, import_module("science").PARTS)
        return await call(__name__, "summary", *await asyncio.gather(*[call("science", "fit", p, rows) for p in parts]))

    async def pair(number):
        return await call(__name__, "same", await call(__name__, "same", number))

    async def count(rounds):
        value = 0
        while value < pickle.loads(rounds):
            value = pickle.loads(await call(__name__, "same", pickle.dumps(value))) + 1
        return pickle.dumps(value)

    async def model(number):
        return await call(__name__, "predict", number)

    async def frames(numbers):
        async def frame(number):
            async with room:
                loaded = await call("by_file", "load", pickle.dumps(number))
                return pickle.loads(await call("by_file", "total", await call("by_file", "correct", loaded)))

        room = asyncio.Semaphore(2 * SLOTS)
        return pickle.dumps(await asyncio.gather(*map(frame, pickle.loads(numbers))))

    async def to_task(_):
        return await call("by_file", "total", await call("by_file", "large"))

    async def to_program(_):
        return await call("by_file", "large")


@workflow.defn
class Run:
    @workflow.run
    async def run(self, work: str, argument: bytes) -> bytes:
        return await getattr(Graphs, work)(argument)


class System:
    def __init__(self, wait, client, program):
        self._wait, self._client = wait, client
        server = subprocess.run([program, "--version"], capture_output=True, text=True, check=True).stdout
        self.version = f"{temporalio.__version__} with {server.strip()}"

    async def _run(self, work, argument=None):
        options = {"id": uuid.uuid4().hex, "task_queue": _QUEUE, "request_eager_start": True}
        return pickle.loads(
            await self._client.execute_workflow(Run.run, args=[work, pickle.dumps(argument)], **options)
        )

    def real(self, seed):
        return self._wait(self._run("real", seed))

    def pair(self, number):
        return self._wait(self._run("pair", number))

    def loops(self):
        return {"an activity": lambda rounds: self._wait(self._run("count", rounds))}

    def burst(self, numbers):
        async def all_at_once():
            return await asyncio.gather(*[self._run("pair", number) for number in numbers])

        return self._wait(all_at_once())

    def model(self, number):
        return self._wait(self._run("model", number))

    def frames(self):
        return self._wait(self._run("frames", import_module("arrays").FRAMES))

    def to_task(self):
        return self._wait(self._run("to_task"))

    def to_program(self):
        return import_module("by_file").taken(self._wait(self._run("to_program")))


@contextmanager
def started():
    os.environ["TEMPORAL_VERSION_CHECK_DISABLED"] = "1"
    program = shutil.which("temporal")
    if program is None:  # The library would download one.
        raise SystemExit("there is no program `temporal`")
    with asyncio.Runner() as runner, tempfile.TemporaryDirectory() as folder, ThreadPoolExecutor(SLOTS) as threads:
        server = runner.run(
            WorkflowEnvironment.start_local(
                ip="127.0.0.1",
                dev_server_existing_path=program,
                dev_server_database_filename=f"{folder}/temporal.sqlite",
                dev_server_log_level="error",
                dev_server_extra_args=[part for each in _SETTINGS for part in ("--dynamic-config-value", each)],
            )
        )

        async def working():
            return await Worker(
                server.client,
                task_queue=_QUEUE,
                workflows=[Run],
                activities=[step],
                activity_executor=threads,
                max_concurrent_activities=SLOTS,
                workflow_runner=UnsandboxedWorkflowRunner(),
            ).__aenter__()

        try:
            worker = runner.run(working())
            yield System(runner.run, server.client, program)
            runner.run(worker.shutdown())
        finally:
            runner.run(server.shutdown())


if __name__ == "__main__":
    report(started())
