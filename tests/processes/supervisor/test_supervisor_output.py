"""What tasks print: all of it, for the right attempt, while they run, and no more than the limit."""

import os
import sys
from collections.abc import Callable
from typing import Any

from tests.processes.supervisor_bench import SupervisorBench, data_of

# Tasks are called with data, store, signal and context.
Given = Any
MakeBench = Callable[..., SupervisorBench]


def test_output_of_task_and_its_subprocesses_is_captured_per_stream(bench: SupervisorBench) -> None:
    def channel(*_: Given) -> None:
        print("by print")
        os.write(1, b"by the descriptor\n")
        os.system("echo by a program; echo its trouble >&2")
        print("without newline", end="")
        print("trouble", file=sys.stderr)

    attempt = bench.start(channel)
    bench.end(attempt)

    assert bench.printed(attempt).splitlines() == [
        "by print",
        "by the descriptor",
        "by a program",
        "without newline",
    ]
    assert bench.printed(attempt, "stderr").splitlines() == ["its trouble", "trouble"]


def test_task_logging_is_captured_from_level_info(bench: SupervisorBench) -> None:
    def log(*_: Given) -> None:
        import logging

        logging.getLogger("scan").info("exposure %s", 5)
        logging.getLogger("scan").debug("not shown")

    attempt = bench.start(log)
    bench.end(attempt)

    assert bench.printed(attempt, "stderr") == "INFO scan: exposure 5\n"


def test_output_belongs_to_the_attempt_that_printed_it(bench: SupervisorBench) -> None:
    attempts = []
    for number in range(100):

        def emit(*_: Given, number: int = number) -> None:
            print(number)

        attempts.append(bench.start(emit))
        if number % 3:
            bench.end(attempts[-1])
    for attempt in attempts:
        bench.end(attempt)

    assert [bench.printed(attempt) for attempt in attempts] == [f"{number}\n" for number in range(100)]


def test_output_is_seen_while_the_task_runs(bench: SupervisorBench) -> None:
    def print_and_wait(_data: Given, _store: Given, signal: Given, _context: Given) -> None:
        print("are you there?")
        signal.join_dags([])

    attempt = bench.start(print_and_wait)

    assert bench.until_printed(attempt) == ["are you there?"]
    bench.until(lambda: bench.signals and bench.signals[-1].attempt == attempt)
    bench.supervisor.answer(attempt, bench.signals[-1].call, None)
    bench.end(attempt)


def test_much_output_is_complete_and_comes_in_chunks(bench: SupervisorBench) -> None:
    def spam(*_: Given) -> None:
        for number in range(30_000):
            print(f"line {number} of both streams")
            print(f"line {number} of both streams", file=sys.stderr)

    attempt = bench.start(spam)
    bench.end(attempt)

    expected = "".join(f"line {number} of both streams\n" for number in range(30_000))
    assert bench.printed(attempt) == bench.printed(attempt, "stderr") == expected
    sizes = [len(chunk.data) for each, chunk in bench.chunks if each == attempt]
    assert max(sizes) <= 64 * 1024


def test_output_over_limit_is_truncated_in_the_middle_and_task_continues(make_bench: MakeBench) -> None:
    bench = make_bench(max_output_bytes=1000)

    def spam(data: Given, *_: Given) -> None:
        for _number in range(100_000):
            print("x" * 9)
        data["done"] = True

    attempt = bench.start(spam)

    assert data_of(bench.end(attempt)) == {"done": True}
    half = ("x" * 9 + "\n") * 50
    assert (
        bench.printed(attempt)
        == f"{half}\noutput cut: more than 1000 bytes (limits.max_output_bytes); its end follows\n{half}"
    )


def test_task_stdin_is_empty(bench: SupervisorBench) -> None:
    def read(data: Given, *_: Given) -> None:
        data["read"] = sys.stdin.read()

    assert data_of(bench.run(read))["read"] == ""


def test_a_long_error_keeps_its_end(bench: SupervisorBench) -> None:
    def fail(*_: Given) -> None:
        raise ValueError("first " + "." * 5000 + " last")

    summary = bench.end(bench.start(fail)).reason.partition("\n")[0]
    assert summary.startswith("ValueError: first")
    assert summary.endswith(" last")
