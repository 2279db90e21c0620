"""What cannot be sent is refused where it is given, by its name and with what to do."""

import multiprocessing
import threading

import pytest

from meshflow.errors import PickleFailed
from meshflow.packing.calls import dump_arguments, dump_function
from meshflow.pickling.initializer import initializing


def test_unpicklable_argument_error_names_argument() -> None:
    with pytest.raises(PickleFailed, match=r"argument 2 \(lock\) cannot be pickled: TypeError"):
        dump_arguments((1, threading.Lock()))
    with pytest.raises(PickleFailed, match=r"argument 'key' \(dict\) cannot be pickled: TypeError"):
        dump_arguments((), {"key": {"of": threading.Lock()}})


def test_unpicklable_function_error_names_captured_variable() -> None:
    lock = threading.Lock()

    def look() -> bool:
        return lock.locked()

    with pytest.raises(PickleFailed, match=r"function '.*look' cannot be pickled: .*look uses 'lock': TypeError"):
        dump_function(look)


def test_non_callable_is_rejected() -> None:
    with pytest.raises(TypeError, match="5 cannot be called; give a function"):
        dump_function(5)  # type: ignore[arg-type]


def test_multiprocessing_lock_in_initargs_is_rejected_with_hint() -> None:
    with pytest.raises(PickleFailed, match=r"^initargs cannot be pickled: .* one of a multiprocessing.Manager\(\) can"):
        initializing(print, [multiprocessing.Lock()])
