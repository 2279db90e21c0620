"""Copies of errors that keep their type, their text and their attributes, whatever their constructors take."""

from collections.abc import Callable, Mapping
from contextlib import suppress
from types import MemberDescriptorType
from typing import Any, TypeVar

from meshflow.errors import MeshflowError, NoValueSent, TaskFailed
from meshflow.passwords import hide_passwords
from meshflow.pickling import pickler
from meshflow.pickling.arrays import DeferredCall

E = TypeVar("E", bound=BaseException)

_MAX_LOGGED_BYTES = 32 * 1024
_MAX_CALLER_BYTES = 1024 * 1024

USER_ERRORS = (Exception, SystemExit, KeyboardInterrupt)
"""The exceptions of the user's code that are ignored if they cannot be reported. Exceptions that end the process are
not among them."""


def pickle_error(error: BaseException, is_allowed: Callable[[bytes], bool] = bool) -> bytes:
    """The error as bytes; empty: not even its class can be pickled. Of what cannot be pickled, or is not allowed as a
    pickle, an attribute becomes None, and an argument a short text."""

    def can_travel(value: object) -> bool:
        with suppress(*USER_ERRORS):
            pickler.loads(data := pickler.dumps(value))
            return is_allowed(data)
        return False

    with suppress(*USER_ERRORS):
        data = pickler.dumps(error)
        if is_allowed(data) and str(pickler.loads(data)) == str(error):  # Its constructor may expect something else.
            return data
    with suppress(*USER_ERRORS):
        arguments = tuple(each if can_travel(each) else hide_passwords(str(each))[:1000] for each in error.args)
        if isinstance(error, BaseExceptionGroup):
            members = [DeferredCall(unpickle_error, pickle_error(each, is_allowed)) for each in error.exceptions]
            arguments = hide_passwords(error.message), members
        attributes = {name: each if can_travel(each) else None for name, each in _attributes(error).items()}
        pickler.loads(data := pickler.dumps(DeferredCall(rebuilt, type(error), arguments, attributes)))
        return data
    return b""


def pickle_for_log(error: BaseException) -> bytes:
    """The same for the log of a run, which takes no large parts and no passwords; empty: it would be of no use."""

    def is_allowed(data: bytes) -> bool:
        return len(data) <= _MAX_LOGGED_BYTES // 4 and hide_passwords(text := data.decode("latin-1")) == text

    data = pickle_error(error, is_allowed) if _lends_class(error) or isinstance(error, TaskFailed) else b""
    return data if len(data) <= _MAX_LOGGED_BYTES else b""


def pickle_for_caller(error: BaseException) -> bytes:
    """The same for a called task, whose caller may compute with the attributes. So the limit is higher. Above it,
    large attributes are missing instead of None, and a note names them."""

    def is_allowed(data: bytes) -> bool:
        return len(data) > _MAX_CALLER_BYTES or hide_passwords(text := data.decode("latin-1")) == text

    data = pickle_error(error, is_allowed) if _lends_class(error) or isinstance(error, TaskFailed) else b""
    if len(data) <= _MAX_CALLER_BYTES:
        return data
    with suppress(*USER_ERRORS):
        small = pickler.loads(pickle_for_log(error))
        kept = _attributes(small)
        lost = [name for name, each in _attributes(error).items() if each is not None and kept.get(name) is None]
        note = f"the error is larger than 1 MiB, so this copy lacks {', '.join(lost) or 'parts of its arguments'}"
        kept = {name: each for name, each in kept.items() if name not in lost}
        kept["__notes__"] = [*(getattr(small, "__notes__", None) or ()), note]
        return pickler.dumps(DeferredCall(rebuilt, type(small), small.args, kept))
    return b""


def unpickle_error(data: bytes) -> BaseException | None:
    """The error of `pickle_error`; None: it cannot be made here."""
    try:
        loaded = pickler.loads(data)
    except BaseException:  # An object that it needs is missing here, or raises any exception.
        return None
    return loaded if isinstance(loaded, BaseException) else None


def rebuilt(kind: type[E], arguments: tuple[object, ...], attributes: Mapping[str, object]) -> E:
    """An error that is made without its constructor. Stored pickles name this function."""
    base: Any = kind
    while base.__module__ != "builtins":
        base = base.__base__
    error: E = base.__new__(kind, *arguments)
    for name, value in {"args": arguments, **attributes}.items():
        with suppress(AttributeError):  # It is read-only.
            BaseException.__setattr__(error, name, value)
    return error


def with_type_of(failure: E, error: BaseException | None) -> E:
    """A failure that also is an instance of the class of the error behind it, with its attributes, so that an `except`
    for either catches it."""
    if error is None or not _lends_class(error):
        return failure
    kind = type(failure)
    members = {"__module__": kind.__module__, "__reduce__": lambda _: (with_type_of, (failure, error))}
    members["__str__"] = lambda _: str(failure)
    for base in type(error).__mro__:
        with suppress(Exception):  # Some classes allow no subclass, and then lend their base.
            both: E = rebuilt(type(kind.__name__, (kind, base), members), error.args, _attributes(error))
            own = {name: value for name, value in vars(failure).items() if name != "message" or name not in vars(error)}
            vars(both).update(own)
            return both
    return failure


def _lends_class(error: BaseException) -> bool:
    """Other errors steer a program, or would be taken for those of the client itself."""
    if isinstance(error, NoValueSent):  # Only tasks raise it.
        return True
    return isinstance(error, Exception) and not isinstance(error, MeshflowError | StopIteration | StopAsyncIteration)


def _attributes(error: BaseException) -> dict[str, object]:
    """With those in slots, such as `errno`."""
    members = [each for base in type(error).__mro__ for each in vars(base).items()]
    slots = {name: getattr(error, name, None) for name, each in members if isinstance(each, MemberDescriptorType)}
    return {name: value for name, value in slots.items() if value is not None} | vars(error)
