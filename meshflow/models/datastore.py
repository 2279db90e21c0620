"""The workflow's document: data that tasks store for each other and for the user, and the provenance of the run.

Invariants:
1. Every value is encoded here before it reaches a store, so all stores contain the same. Native values can be read with
   any MongoDB client. All others become `Pickled`, also inside lists and dictionaries.
2. A stored value is returned equal and with the same type, with three exceptions because of MongoDB's native types: a
   datetime is returned naive, in UTC and in milliseconds, and naive ones are interpreted as UTC; a subclass of float
   (numpy.float64) is returned as float; two references to one object are returned as two objects.
3. A call changes one field atomically, or raises an error and changes nothing. Repeating a call after a lost answer
   does no harm, because an append contains a token.
"""

import importlib
from collections.abc import Callable
from datetime import UTC, datetime
from enum import StrEnum
from os import urandom
from typing import Any

from meshflow.errors import DataStoreDecodeUnknownType, DataStoreKeyError, DataStoreValueError, PickleFailed
from meshflow.ids import RunId
from meshflow.moved import former_names
from meshflow.pickling import run_data
from meshflow.protocol import wire
from meshflow.protocol.requests import (
    Answer,
    ExtendField,
    GetField,
    Pickled,
    PutBlob,
    Refused,
    Request,
    SetFields,
    notebook_key,
)

_TOKEN_BYTES = 12

_MAX_NATIVE_INT = 2**63
"""MongoDB's integers have 64 bits."""

_MAX_NATIVE_DEPTH = 64
"""MongoDB refuses documents that are nested deeper than 100 levels; the key itself may use some of them."""

_MAX_NATIVE_TEXT = 1024 * 1024
"""Longer texts and bytes are pickled, so that the store can save them separately: MongoDB refuses documents over 16
MB."""

_MAX_ARGUMENT_BYTES = 8 * 1024 * 1024


class DataStoreDocumentSection(StrEnum):
    """The two sections of a run's data store."""

    Data = "data"
    """The data of tasks, and the arguments of the workflow."""
    Meta = "meta"
    """Provenance: who ran what, when and where."""


@former_names(keep_notebook="save_notebook")
class DataStoreDocument:
    """The `store` argument of every task and callback. Keys are dotted paths: `sample.spectra`.

    Every method raises StoreUnavailable if the store cannot be reached, and DataStoreKeyError if the path leads through
    a list or a scalar.
    """

    def __init__(
        self, store: Callable[[Request], Answer], workflow_id: str, fetch: run_data.Fetch | None = None
    ) -> None:
        """`store` performs one request and returns its answer (see `meshflow.protocol.requests`). `fetch` gets the data
        of large arguments; None: as the running task does."""
        self._fetch = fetch
        self._store = store
        self._run = RunId(workflow_id)

    def get(
        self, key: str, default: Any = None, *, section: DataStoreDocumentSection = DataStoreDocumentSection.Data
    ) -> Any:
        """The value at `key`, or `default` if there is none.

        Raises:
            DataStoreDecodeUnknownType: the value cannot be loaded here.
        """
        match self._store(GetField(self._run, _section_name(section), _validate_key(key))):
            case (True, value):
                with run_data.fetched_by(self._fetch):
                    return decode(value, key)
            case (False, _):
                return default
            case answer:
                raise _key_error(key, answer)

    def set(self, key: str, value: Any, *, section: DataStoreDocumentSection = DataStoreDocumentSection.Data) -> bool:
        """Store `value` at `key`, and create the levels above it if necessary. Returns False without a data store.

        Raises:
            DataStoreValueError: the value, or a part of it, cannot be pickled.
        """
        answer = self._store(SetFields(self._run, _section_name(section), {_validate_key(key): encode(value, key)}))
        return _check_answer(key, answer)

    def push(self, key: str, value: Any, *, section: DataStoreDocumentSection = DataStoreDocumentSection.Data) -> bool:
        """Append `value` to the list at `key`, and create the list if necessary. Returns False without a data store.
        Several tasks may push at the same time, and nothing is lost.

        Raises:
            DataStoreKeyError: the value at `key` is not a list.
            DataStoreValueError: the value, or a part of it, cannot be pickled.
        """
        return self._append(key, [value], section)

    def extend(
        self, key: str, values: list[Any], *, section: DataStoreDocumentSection = DataStoreDocumentSection.Data
    ) -> bool:
        """Append each element of `values` to the list at `key`; otherwise as `push`. If `values` is not a list, this
        does nothing and returns False."""
        return isinstance(values, list) and self._append(key, values, section)

    def save_notebook(self, dag: str, task: str, content: bytes) -> None:
        """Save what the page shows of the notebook of a task. Unlike the document, it stays as long as the run."""
        self._store(PutBlob(self._run, notebook_key(dag, task), bytes(memoryview(content))))

    def _append(self, key: str, values: list[Any], section: DataStoreDocumentSection) -> bool:
        encoded = tuple(encode(value, key) for value in values)
        token = urandom(_TOKEN_BYTES).hex()
        return _check_answer(
            key, self._store(ExtendField(self._run, _section_name(section), _validate_key(key), encoded, token))
        )


def __getattr__(name: str) -> Any:
    if name == "DataStore":  # Lightflow's place for it. By name: tasks need no driver of MongoDB.
        return importlib.import_module("meshflow.store.datastore").DataStore
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")


def encode(value: object, key: str) -> object:
    """`value` as a native value in the sense of `meshflow.protocol.requests`; `key` is for the error message only.

    Native are None, bool, int of 64 bits, float, str, bytes, datetime, and lists and str-keyed dictionaries, all of
    exactly these types (a named tuple or an ordered dictionary would come back as something else), except that
    subclasses of float become float, since that is what numpy.float64 is. All else is pickled.

    Raises:
        DataStoreValueError: the value, or one within it, cannot be pickled.
    """
    try:
        return _encode(value, key, ())
    except DataStoreValueError as refusal:
        # The traceback does not help the user: it has a line for each level of the value, and then those of pickle.
        raise refusal.with_traceback(None) from None


def encode_argument(value: object, name: str) -> object:
    """As `encode`. While the data of a run is collected, a value that is too large for a document is pickled whole."""
    native = encode(value, name)
    is_too_large = run_data.current.get() and len(wire.encode_value(native)) > _MAX_ARGUMENT_BYTES
    return _pickle(value, name) if is_too_large else native


def decode(value: object, key: str) -> Any:
    """The value that was passed to `encode`.

    Raises:
        DataStoreDecodeUnknownType: a pickle cannot be loaded here, or another program wrote an unknown type.
    """
    match value:
        case None | bool() | int() | float() | str() | bytes():
            return value
        case datetime():
            return value if value.tzinfo is None else value.astimezone(UTC).replace(tzinfo=None)
        case list():
            return [decode(item, key) for item in value]
        case dict():
            return {name: decode(item, f"{key}.{name}") for name, item in value.items()}
        case Pickled(data=data):
            return _unpickle(data, key)
        case _:
            raise DataStoreDecodeUnknownType(
                f"the value at {key!r} is of type {type(value).__name__}, which MeshFlow does not write; "
                "was it stored by another program?"
            )


def _encode(value: object, key: str, ancestors: tuple[int, ...]) -> object:
    """`ancestors` contains the identities of the containers around `value`. A container that contains itself is
    pickled."""
    if value is None or type(value) is bool:
        return value
    if isinstance(value, float):
        return float(value)
    if type(value) is int and -_MAX_NATIVE_INT <= value < _MAX_NATIVE_INT:
        return value
    if type(value) is bytes and len(value) <= _MAX_NATIVE_TEXT:
        return value
    if type(value) is str and len(value) <= _MAX_NATIVE_TEXT and _is_unicode(value):
        return value
    if type(value) is datetime:
        aware = value.replace(tzinfo=UTC) if value.tzinfo is None else value.astimezone(UTC)
        return aware.replace(tzinfo=None, microsecond=aware.microsecond // 1000 * 1000)
    if id(value) not in ancestors and len(ancestors) < _MAX_NATIVE_DEPTH:
        inside = (*ancestors, id(value))
        if type(value) is list:
            return [_encode(item, key, inside) for item in value]
        if type(value) is dict and all(map(is_field_name, value)):
            return {name: _encode(item, f"{key}.{name}", inside) for name, item in value.items()}
    return _pickle(value, key)


def is_field_name(name: object) -> bool:
    """Whether MongoDB accepts `name` as the name of a field, and a dotted key can lead to it."""
    return type(name) is str and bool(name) and name[0] != "$" and not {".", "\0"} & set(name) and _is_unicode(name)


def _is_unicode(text: str) -> bool:
    """Whether UTF-8 can write the text. It cannot write a lone surrogate, as in a file name of unknown encoding."""
    try:
        text.encode()
    except UnicodeEncodeError:
        return False
    return True


def _pickle(value: object, key: str) -> Pickled:
    try:
        return Pickled(run_data.dumps(value))
    except PickleFailed as exc:
        raise DataStoreValueError(
            f"the value for {key!r} cannot be stored: {type(value).__name__} cannot be pickled: {exc.reason}"
        ) from None


def _unpickle(data: bytes, key: str) -> Any:
    try:
        return run_data.loads(data)
    except Exception as exc:  # Unpickling runs code from the author of the value, which may raise anything.
        raise DataStoreDecodeUnknownType(
            f"the value at {key!r} cannot be read here: {type(exc).__name__}: {exc}"
        ) from exc


def _section_name(section: str) -> str:
    # Lightflow's sections were plain texts, so texts are accepted, too.
    return DataStoreDocumentSection(section).value


def _validate_key(key: str) -> str:
    if not isinstance(key, str) or not all(map(is_field_name, key.split("."))):
        raise DataStoreKeyError(f"{key!r} is no key; a key is one or more names joined by dots, such as 'sample.name'")
    return key


def _check_answer(key: str, answer: Answer) -> bool:
    if isinstance(answer, bool):
        return answer
    raise _key_error(key, answer)


def _key_error(key: str, answer: Answer) -> DataStoreKeyError:
    assert isinstance(answer, Refused), answer
    return DataStoreKeyError(f"the store refused the key {key!r}: {answer.reason}")
