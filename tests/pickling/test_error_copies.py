"""Errors keep their class, their text and their attributes."""

import pickle
import subprocess
import threading
from operator import attrgetter
from typing import Any
from urllib.error import ContentTooShortError

import pytest

from meshflow import NotFound, RunFailed
from meshflow.pickling.error_copies import pickle_error, pickle_for_log, unpickle_error, with_type_of


class Refused(Exception):
    def __init__(self, status: int) -> None:
        super().__init__(f"refused with {status}")
        self.status = status


class Locked(OSError):
    def __init__(self, *, path: str) -> None:
        super().__init__(11, "locked", path)
        self.lock = threading.Lock()


ERRORS = [
    (Refused(429), "status"),
    (Locked(path="a"), "errno"),
    (ContentTooShortError("cut off", "half"), "content"),
    (FileNotFoundError(2, "missing", "a"), "filename"),
    (UnicodeDecodeError("utf-8", b"a", 0, 1, "bad"), "reason"),
    (KeyError("a"), "args"),
    (RuntimeError("a"), "args"),
    (ExceptionGroup("several", [ValueError()]), "args.__class__"),
]


@pytest.mark.parametrize(("error", "attribute"), ERRORS)
def test_an_error_arrives_as_it_was(error: Exception, attribute: str) -> None:
    get, copy = attrgetter(attribute), unpickle_error(pickle_error(error))
    assert (type(copy), str(copy), get(copy)) == (type(error), str(error), get(error))
    both = with_type_of(RunFailed("it failed"), copy)
    assert isinstance(both, RunFailed)
    assert isinstance(both, type(error))
    assert (str(both), get(both)) == ("it failed", get(error))


def test_a_failure_with_two_classes_can_be_pickled() -> None:
    both = pickle.loads(pickle.dumps(with_type_of(RunFailed("it failed"), KeyError("a"))))
    assert isinstance(both, RunFailed)
    assert isinstance(both, KeyError)


@pytest.mark.parametrize("error", [SystemExit(1), StopIteration(), NotFound("a"), None])
def test_errors_that_steer_a_program_lend_no_class(error: BaseException | None) -> None:
    assert type(with_type_of(RunFailed("it failed"), error)) is RunFailed


def test_the_log_gets_the_class_without_large_parts_and_passwords() -> None:
    data = pickle_for_log(subprocess.CalledProcessError(3, "get mongodb://me:secret@db/x", b"a" * 100_000))
    copy: Any = unpickle_error(data)
    assert (type(copy), copy.returncode, copy.output) == (subprocess.CalledProcessError, 3, None)
    assert b"secret" not in data


class WithMessage(Exception):
    def __init__(self, code, message):
        super().__init__(f"{code}: {message}")
        self.message = message


def test_the_message_of_an_error_is_not_replaced_by_that_of_its_run():
    both = with_type_of(RunFailed("run 1 ended failed"), WithMessage(3, "too dark"))
    assert (both.message, str(both)) == ("too dark", "run 1 ended failed")


def test_a_class_without_subclasses_lends_its_base():
    class Final(ValueError):
        def __init_subclass__(cls):
            raise TypeError("final")

    assert isinstance(with_type_of(RunFailed("failed"), Final()), ValueError)


def test_the_members_of_a_group_keep_their_classes():
    group = unpickle_error(pickle_error(ExceptionGroup("two", [WithMessage(3, "too dark"), KeyError(2)])))
    caught = []
    try:
        raise with_type_of(RunFailed("failed"), group)
    except* (WithMessage, KeyError) as parts:
        caught += map(type, parts.exceptions)
    assert caught == [WithMessage, KeyError]
