"""What cannot be sent is refused where it is given, by its name and with what to do."""

import asyncio
import multiprocessing
import threading

import pytest

from meshflow.errors import PickleFailed
from meshflow.packing.calls import dump_arguments, dump_function
from meshflow.pickling.initializer import dump_initargs


def test_an_argument_that_cannot_be_pickled_is_refused_by_name_where_it_is_given() -> None:
    with pytest.raises(PickleFailed, match=r"argument 2 \(lock\) cannot be pickled: TypeError"):
        dump_arguments((1, threading.Lock()))
    with pytest.raises(PickleFailed, match=r"argument 'key' \(dict\) cannot be pickled: TypeError"):
        dump_arguments((), {"key": {"of": threading.Lock()}})


def test_a_function_that_cannot_be_pickled_is_refused_with_what_it_uses() -> None:
    lock = threading.Lock()

    def look() -> bool:
        return lock.locked()

    with pytest.raises(PickleFailed, match=r"function '.*look' cannot be pickled: .*look uses 'lock': TypeError"):
        dump_function(look)


def test_what_cannot_be_called_is_refused() -> None:
    with pytest.raises(TypeError, match="5 cannot be called; give a function"):
        dump_function(5)  # type: ignore[arg-type]


def test_an_async_function_is_refused_with_what_to_do() -> None:
    with pytest.raises(TypeError, match=r"sleep .* is async; give a function that runs it by asyncio.run"):
        dump_function(asyncio.sleep)


def test_what_processes_of_a_pool_inherit_is_refused_with_what_to_take_instead() -> None:
    with pytest.raises(PickleFailed, match=r"^initargs cannot be pickled: .* one of a multiprocessing.Manager\(\) can"):
        dump_initargs([multiprocessing.Lock()])
