"""Large values come from task processes and go to them as files."""

import fcntl
import os
from typing import Any

import pytest

from meshflow.models.task_data import MultiTaskData, TaskData
from meshflow.packing.datasets import dump_data
from meshflow.protocol.records import State
from meshflow.system import linux
from meshflow.system.memory_file import MemoryFile, write_memory_file
from meshflow.system.packet_queue import MAX_FILES
from tests.processes.supervisor.test_supervisor_queue_failures import hostile
from tests.processes.supervisor_bench import SupervisorBench, data_of

Given = Any
SIZE = 100_000


def handed_on(number: int) -> MemoryFile:
    """What a task hands on that made a large value of this number."""
    made = dump_data(MultiTaskData(dataset=TaskData({"made": bytes([number]) * SIZE})))
    assert isinstance(made, MemoryFile)
    return made


def test_large_result_arrives_as_sealed_file(bench: SupervisorBench) -> None:
    def make(data: Given, *_: Given) -> None:
        data["made"] = b"m" * SIZE

    ended = bench.run(make)

    assert data_of(ended) == {"made": b"m" * SIZE}
    file = bench.files[ended.attempt]
    assert fcntl.fcntl(file.fileno, linux.F_GET_SEALS) & linux.F_SEAL_WRITE
    with pytest.raises(PermissionError):
        os.pwrite(file.fileno, b"x", 0)


def test_task_gets_more_input_files_than_fit_in_one_packet(bench: SupervisorBench) -> None:
    def add(data: Given, *_: Given) -> None:
        total = sum(each["made"][-1] for each in data)
        data["seen"], data["made"] = total, b""

    many = {f"{number}": handed_on(number) for number in range(2 * MAX_FILES)}
    pair = [handed_on(number).flatten() for number in (201, 202)]
    gap = bytes(-len(pair[0]) % 4096)
    both = write_memory_file([pair[0], gap, pair[1]])
    many |= {"a": both.part(0, len(pair[0])), "b": both.part(len(pair[0] + gap), len(pair[1]))}

    assert data_of(bench.run(add, files=many))["seen"] == sum(range(2 * MAX_FILES)) + 403


def test_process_referring_to_unsent_file_fails_its_task(single: SupervisorBench) -> None:
    claim = hostile()["claim"]
    ended = single.run(lambda *_: claim())
    assert (ended.state, ended.reason) == (State.FAILED, "the task process sent invalid data: no file of 7 bytes")
    assert single.still_works()


def test_tasks_that_work_on_several_large_values_use_the_same_memory_again(bench: SupervisorBench) -> None:
    def work(data: Given, *_: Given) -> None:
        import resource

        for _round in range(3):
            before = resource.getrusage(resource.RUSAGE_SELF).ru_minflt
            made = [b"%d" % number * 8_000_000 for number in range(4)]
            del made
        data["new pages"] = resource.getrusage(resource.RUSAGE_SELF).ru_minflt - before

    assert data_of(bench.run(work))["new pages"] < 1000
