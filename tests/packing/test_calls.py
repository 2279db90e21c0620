"""Functions, arguments, results and errors between a client and the process that makes the calls."""

import linecache
import operator
import os
import pickle
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from meshflow.errors import PickleFailed
from meshflow.packing import calls
from meshflow.packing.calls import (
    FORK_S,
    MAX_RESULT_BYTES,
    MAX_S,
    Callee,
    RemoteError,
    RemoteTraceback,
    Terminated,
    buffered_results,
    dump_arguments,
    dump_function,
    load_results,
    pack_flat,
    unpack_flat,
)
from meshflow.pickling.buffers import LARGE_BYTES
from meshflow.pickling.long_lived_objects import Reduced
from meshflow.session.calls.calls import CallOptions, PreparedFunction
from meshflow.system.shared_progress import BITS, HALT, STARTED, Progress


@pytest.fixture(autouse=True)
def clock(monkeypatch: pytest.MonkeyPatch) -> list[float]:
    """The time in its only item stands still, so that no batch ends because the machine is busy."""
    now = [0.0]
    monkeypatch.setattr(calls, "time", SimpleNamespace(perf_counter=lambda: now[0]))
    return now


def made(function: Callable[..., object], *rows: tuple[object, ...], **keywords: object) -> list[tuple[bool, Any]]:
    """What comes of calling the function with each row of arguments, as a client hears of it."""
    _, code, data = dump_function(function)
    results = Callee(code, data=data and data.value).run([dump_arguments(row, keywords) for row in rows])
    return list(load_results(unpack_flat(pack_flat(results))))


def error_of(function: Callable[..., object], *arguments: object) -> BaseException:
    ((is_result, error),) = made(function, arguments)
    assert not is_result
    assert isinstance(error, BaseException)
    return error


# --- results ---


class Point:
    def __init__(self, x: int) -> None:
        self.x = x


@pytest.mark.parametrize(
    "value",
    [None, True, 7, -1.5, 2j, "text", b"bytes", [1, [2]], {"a": (1, 2)}, {1, 2}, range(3), bytes(10_000), float, len],
    ids=repr,
)
def test_return_value_round_trips(value: object) -> None:
    assert made(lambda each: each, (value,)) == [(True, value)]


def test_keyword_and_custom_class_arguments_are_passed() -> None:
    def total(first: Point, *, second: Point) -> int:
        return first.x + second.x

    assert made(total, (Point(1),), second=Point(2)) == [(True, 3)]


def test_each_call_of_a_batch_has_its_own_outcome() -> None:
    results = made(operator.truediv, (1, 2), (1, 0), (3, 4))
    assert [is_result for is_result, _ in results] == [True, False, True]
    assert (results[0][1], results[2][1]) == (0.5, 0.75)
    assert isinstance(results[1][1], ZeroDivisionError)


def test_script_functions_and_classes_are_sent_by_value(tmp_path: Any) -> None:
    """As `__main__` they cannot be imported by the process that makes the calls."""
    script = tmp_path / "script.py"
    script.write_text(
        """
import sys
from meshflow.packing.calls import dump_arguments, dump_function
class Shape:
    def __init__(self, size): self.size = size
class TooSmall(Exception):
    def __init__(self, size, least):
        super().__init__(f"{size} is less than {least}")
        self.size, self.least = size, least
def area(shape):
    if shape.size < 2: raise TooSmall(shape.size, 2)
    return shape.size ** 2
sys.stdout.buffer.write(b"--".join([dump_function(area)[1], *(dump_arguments((Shape(n),)) for n in (3, 1))]))
"""
    )
    printed = subprocess.run([sys.executable, script], capture_output=True, check=True, env={"PYTHONPATH": "."}).stdout
    code, three, one = printed.split(b"--")
    (_, result), (_, error) = load_results(Callee(code).run([three, one]))
    assert result == 9
    assert (type(error).__name__, str(error)) == ("TooSmall", "1 is less than 2")


@pytest.mark.parametrize(
    "value", [threading.Lock(), (each for each in "abc"), sys._getframe()], ids=["lock", "gen", "frame"]
)
def test_unpicklable_result_gives_pickle_failed(value: object) -> None:
    holder = [value]
    callee = Callee(dump_function(len)[1])
    callee.function = lambda: holder[0]
    ((is_result, error),) = load_results(callee.run([dump_arguments(())]))
    assert not is_result
    assert isinstance(error, PickleFailed)
    assert f"the result of the function ({type(value).__name__}) cannot be pickled" in str(error)


def test_a_generator_function_gives_an_error_and_no_empty_result() -> None:
    def numbers() -> Iterator[int]:
        yield 1

    assert isinstance(error_of(numbers), PickleFailed)


class Unwanted:
    """Can be pickled, and not be made again."""

    def __reduce__(self) -> Any:
        return (operator.truediv, (1, 0))


class Exiting:
    def __reduce__(self) -> Any:
        return (sys.exit, ("while unpickling",))


@pytest.mark.parametrize(("factory", "kind"), [(Unwanted, ZeroDivisionError), (Exiting, SystemExit)])
def test_result_or_argument_that_fails_to_unpickle_fails_its_call(
    factory: Callable[[], object], kind: type[BaseException]
) -> None:
    callee = Callee(dump_function(lambda: None)[1])
    callee.function = lambda *_: factory()
    assert [type(error) for _, error in load_results(callee.run([dump_arguments(())]))] == [kind]
    data = pickle.dumps(((factory(),), None))
    assert [type(error) for _, error in load_results(callee.run([data]))] == [kind]


@pytest.mark.parametrize("factory", [Unwanted, Exiting])
def test_function_that_fails_to_unpickle_fails_every_call(factory: Callable[[], object]) -> None:
    callee = Callee(pickle.dumps(factory()))
    results = list(load_results(callee.run([b"", b""])))
    assert [is_result for is_result, _ in results] == [False, False]


def test_function_id_is_equal_only_for_equal_functions() -> None:
    def adds(number: int) -> Callable[[int], int]:
        return lambda each: each + number

    assert dump_function(adds(1)) == dump_function(adds(1))
    assert dump_function(adds(1))[0] != dump_function(adds(2))[0]


# --- errors ---


class Detailed(Exception):
    """Keeps what it was made of."""

    def __init__(self, text: str, code: int) -> None:
        super().__init__(text, code)
        self.code = code


class Forgetful(Exception):
    """Wants more than it keeps, so that `pickle` cannot make it again."""

    def __init__(self, first: str, second: str) -> None:
        super().__init__(f"{first} and {second}")


class Holding(Exception):
    """Holds what cannot be pickled."""

    def __init__(self) -> None:
        super().__init__("holds a lock")
        self.lock = threading.Lock()


class Speechless(Exception):
    def __str__(self) -> str:
        raise ValueError("no words")


class Quitter(Exception):
    def __str__(self) -> str:
        sys.exit("no more")


class Unnoted(Exception):
    @property
    def __notes__(self) -> list[str]:  # type: ignore[override]
        raise RuntimeError("no notes")


class Base(BaseException):
    pass


class Frozen(Exception):
    def __setattr__(self, name: str, value: object) -> None:
        raise AttributeError(f"cannot assign to {name}")


def raises(error: BaseException) -> Callable[[], Any]:
    def work() -> object:
        raise error

    callee = Callee(dump_function(len)[1])
    callee.function = work
    return lambda: next(load_results(callee.run([dump_arguments(())])))[1]


def test_error_keeps_type_attributes_and_remote_traceback() -> None:
    error = raises(Detailed("too bad", 7))()
    assert isinstance(error, Detailed)
    assert (error.args, error.code) == (("too bad", 7), 7)
    assert isinstance(error.__cause__, RemoteTraceback)
    text = str(error.__cause__)
    assert "in work" in text
    assert "Detailed: ('too bad', 7)" in text
    assert "packing/calls.py" not in text.partition("in work")[0]


def test_remote_traceback_gets_source_lines_known_only_to_client(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(linecache.cache, "cell 1", (1, None, ["def f():\n", "    return g()\n"], "cell 1"))
    there = (
        '  File "cell 1", line 2, in f\n'  # The code of a notebook is in its kernel only,
        '  File "lib.py", line 9, in g\n    raise KeyError\n'  # that of a library also where the call was made,
        '  File "<string>", line 1, in h\n'  # and some is nowhere.
        "KeyError\n"
    )
    ((_, error),) = load_results([[b"", "KeyError", there]])
    assert there.replace("in f\n", "in f\n    return g()\n") in str(error.__cause__)


def test_the_causes_of_an_error_are_in_the_traceback() -> None:
    def work() -> None:
        try:
            int("x")
        except ValueError as problem:
            raise KeyError("outer") from problem

    error = error_of(work)
    assert isinstance(error, KeyError)
    assert "invalid literal for int()" in str(error.__cause__)


@pytest.mark.parametrize(
    ("error", "text"),
    [(Forgetful("this", "that"), "Forgetful: this and that"), (Holding(), "Holding: holds a lock")],
)
def test_error_that_pickle_cannot_copy_keeps_its_class_and_text(error: Exception, text: str) -> None:
    arrived = raises(error)()
    assert (type(arrived), str(arrived)) == (type(error), str(error))
    assert text in str(arrived.__cause__)


@pytest.mark.parametrize("error", [Speechless(), Quitter(), Unnoted()], ids=lambda error: type(error).__name__)
def test_error_with_broken_str_keeps_its_type(error: Exception) -> None:
    arrived = raises(error)()
    assert type(arrived) is type(error)
    assert type(error).__name__ in str(arrived.__cause__)


@pytest.mark.parametrize("error", [SystemExit(3), KeyboardInterrupt(), GeneratorExit(), Base("mine")], ids=repr)
def test_exit_exceptions_fail_call_without_ending_process(error: BaseException) -> None:
    arrived = raises(error)()
    assert (type(arrived), arrived.args) == (type(error), error.args)


def test_terminated_propagates_instead_of_failing_call() -> None:
    with pytest.raises(Terminated):
        raises(Terminated())()
    with pytest.raises(Terminated):
        Callee(pickle.dumps(Terminating()))


class Terminating:
    def __reduce__(self) -> Any:
        return (_terminate, ())


def _terminate() -> None:
    raise Terminated


def test_error_with_frozen_attributes_round_trips() -> None:
    arrived = raises(Frozen(7))()
    assert isinstance(arrived, Frozen)
    assert isinstance(arrived.__cause__, RemoteTraceback)


def test_error_text_with_surrogates_is_escaped() -> None:
    """As the name of a file that is not in UTF-8."""
    arrived = raises(Forgetful(os.fsdecode(b"caf\xe9"), "more"))()
    assert "Forgetful: caf\\udce9 and more" in str(arrived.__cause__)


@pytest.mark.parametrize(
    "data", [b"", b"no pickle", pickle.dumps("no error"), pickle.dumps(Unwanted()), pickle.dumps(Exiting())]
)
def test_error_that_fails_to_unpickle_becomes_remote_error(data: bytes) -> None:
    ((is_result, error),) = load_results([[data, "Odd: thing", "trace"]])
    assert not is_result
    assert isinstance(error, RemoteError)
    assert str(error) == "Odd: thing"


# --- sizes ---


def test_large_result_round_trips() -> None:
    ((_, value),) = made(bytes, (20 * MAX_RESULT_BYTES,))
    assert len(value) == 20 * MAX_RESULT_BYTES


def test_batch_stops_early_when_results_exceed_size_limit() -> None:
    each = MAX_RESULT_BYTES // 4 + 1
    assert [len(value) for _, value in made(bytes, *[(each,)] * 9)] == [each] * 4
    assert len(made(bytes, *[(2 * MAX_RESULT_BYTES,)] * 9)) == 1


def test_batch_stops_early_when_errors_exceed_size_limit() -> None:
    def fail(size: int) -> None:
        raise ValueError("x" * size)

    assert len(made(fail, *[(MAX_RESULT_BYTES,)] * 9)) == 1


def test_a_process_that_a_call_forked_makes_no_further_calls(
    monkeypatch: pytest.MonkeyPatch, clock: list[float]
) -> None:
    here = os.getpid()
    callee = Callee(dump_function(len)[1])

    def fork() -> int:
        monkeypatch.setattr("meshflow.packing.calls.os.getpid", lambda: here + 1)
        clock.append(clock.pop() + 2 * FORK_S)
        return 1

    callee.function = fork
    assert len(list(load_results(callee.run([dump_arguments(())] * 3)))) == 1


@pytest.mark.parametrize("damaged", [5, None, "text", {}, [b""], [b"", "text"]])
def test_corrupt_result_raises_on_load(damaged: object) -> None:
    with pytest.raises((TypeError, ValueError)):
        list(load_results([damaged]))


def test_batch_stops_early_when_calls_exceed_time_limit(clock: list[float]) -> None:
    callee = Callee(dump_function(len)[1])
    callee.function = lambda seconds: clock.append(clock.pop() + seconds)
    assert len(callee.run([dump_arguments((MAX_S,))] * 5)) == 1
    assert len(callee.run([dump_arguments((MAX_S * 0.6,))] * 5)) == 2
    assert len(callee.run([dump_arguments((0.0,))] * 5)) == 5


def test_progress_cell_records_current_packet_and_call() -> None:
    cells = [0, 0]
    shown = []
    callee = Callee(dump_function(abs)[1])
    callee.function = lambda: shown.append(divmod(cells[STARTED], 1 << BITS))
    callee.run([dump_arguments(())] * 2, 7, cells)
    assert shown == [(7, 1), (7, 2)]


def test_results_are_published_while_later_calls_of_packet_run() -> None:
    progress = Progress(buffer_bytes=4 * LARGE_BYTES)
    callee = Callee(dump_function(abs)[1])
    seen: list[list[object]] = []

    def work(kind: str) -> object:
        results = list(load_results(buffered_results(progress, len(seen))))
        seen.append([value if is_result else type(value) for is_result, value in results])
        return {"small": 1, "large": b"x" * LARGE_BYTES}[kind]

    callee.function = work
    for _ in range(2):  # What was shown of an earlier packet does not matter.
        seen.clear()
        calls = [dump_arguments((kind,)) for kind in ("small", "none", "large", "small")]
        assert len(callee.run(calls, 1, progress.cells, progress.buffer)) == 4
        assert seen == [[], [1], [1, KeyError], [1, KeyError, b"x" * LARGE_BYTES]]
    assert len(callee.run([dump_arguments(("large",))] * 9, 1, progress.cells, progress.buffer)) == 4, (
        "no room for more"
    )
    progress.sent()


def test_fresh_progress_has_no_published_results() -> None:
    progress = Progress()
    assert buffered_results(progress, 3) == []
    progress.sent()


def test_halted_packet_starts_no_further_calls() -> None:
    cells = [0, 7]
    callee = Callee(dump_function(abs)[1])
    assert len(callee.run([dump_arguments((1,))] * 3, 7, cells)) == 1, "the first, so that it makes headway"
    assert len(callee.run([dump_arguments((1,))] * 3, 8, cells)) == 3
    callee.function = lambda: cells.__setitem__(HALT, 9)
    assert len(callee.run([dump_arguments(())] * 3, 9, cells)) == 1


@pytest.mark.parametrize("is_here", [False, True])
def test_function_is_loaded_in_folder_of_its_calls(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_here: bool
) -> None:
    monkeypatch.chdir(tmp_path)
    code = PreparedFunction(CallOptions(here=is_here), partial(str, Reduced((os.getcwd, ())))).code
    monkeypatch.chdir("/")
    callee = Callee(code, b"" if is_here else bytes(tmp_path))
    assert list(load_results(callee.run([dump_arguments(())]))) == [(True, str(tmp_path))]
