"""What calls have of the thread that submits them: its settings of libraries, and streams of random numbers."""

import sys
import threading
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from types import FunctionType
from typing import Any

from meshflow.interpreter import user_code
from meshflow.moved import stored_as
from meshflow.pickling import pickler, random_streams
from meshflow.pickling.long_lived_objects import Reduced
from meshflow.sources import program
from meshflow.sources.state import settings

_last: tuple[settings.PickledSettings, bytes] = {}, b""


class CallerState:
    """The state of a thread at one time."""

    __slots__ = ("_generators", "trailer")

    def __init__(self) -> None:
        global _last
        sent, self._generators = settings.for_calls(is_launched=program.is_launched())
        last = _last
        if sent is not last[0]:
            last = _last = sent, program.make_trailer(pickler.dump_simple(sent), program.SETTINGS_MARK) if sent else b""
        self.trailer = last[1]
        """The bytes that follow the pickle of a function."""

    def generators(
        self, code_generators: Sequence[object], module_streams: Sequence[random_streams.Stream]
    ) -> list[random_streams.Stream]:
        """The generators with a seed from which calls may draw, given those of their code and of modules."""
        return [
            *self._generators,
            *module_streams,
            *(random_streams.seeded_streams(code_generators) if code_generators else ()),
        ]


class BatchCallerState(CallerState):
    """A caller whose calls are sent in batches of varying size, and by other threads, as those of joblib. So each call
    in a batch has its own streams, and the batch has none."""

    def __init__(self) -> None:
        super().__init__()
        modules = [each for each in user_code.modules() if each.__name__ != program.MAIN]
        values = [value for module in modules for value in [*vars(module).values()]]
        self._module_streams = random_streams.seeded_streams(
            each for value in values for each in random_streams.generators_in(value)
        )

    def generators(
        self, code_generators: Sequence[object], module_streams: Sequence[random_streams.Stream]
    ) -> list[random_streams.Stream]:
        """None."""
        return []

    def numbered(self, functions: Iterable[Callable[..., Any]]) -> Iterator[Callable[..., Any]]:
        """What to call in place of the functions of the next calls."""
        known: dict[int, tuple[_Code, list[random_streams.Stream], bool]] = {}
        for function in functions:
            if id(function) not in known:
                is_sent = type(function) is FunctionType and not pickler.is_by_reference(function)
                own = pickler.dump_function(function, 0)[2] if is_sent else []
                pickled = b"".join(pickler.dump_function(function, sys.maxsize)[0]) if own else b""
                found = super().generators(own, self._module_streams)
                known[id(function)] = _Code(pickled if own else function), found, bool(own or found)
            code, found, may_draw = known[id(function)]
            yield _SeededCall(code, random_streams.next_call_numbers(found)) if may_draw else function

    @contextmanager
    def submitting(self) -> Iterator[None]:
        """Within the block, this thread submits for this caller."""
        _thread.caller = self
        try:
            yield
        finally:
            _thread.caller = None


@stored_as("meshflow.models.caller")
class _Code:
    """A function, or its pickle, that some calls of a batch share."""

    def __init__(self, function: Callable[..., Any] | bytes) -> None:
        self.function = function
        self.generators: list[random_streams.Stream] = []


@stored_as("meshflow.models.caller", "_Numbered")
class _SeededCall:
    def __init__(self, code: _Code, numbers: Mapping[str, int]) -> None:
        self._code, self._numbers = code, numbers

    def __call__(self, *arguments: object, **keywords: object) -> object:
        code = self._code
        random_streams.begin(self._numbers, code.generators)
        if isinstance(function := code.function, bytes):
            function = code.function = pickler.loads(function)
            code.generators = [*random_streams.code_streams]
        return function(*arguments, **keywords)


class _Thread(threading.local):
    caller: CallerState | None = None


_thread = _Thread()


def current() -> CallerState:
    """The caller of what this thread submits now."""
    return _thread.caller or CallerState()


def settings_in(code: bytes) -> settings.PickledSettings:
    """The settings that come with a pickled function."""
    found = program.read_trailer(code, program.SETTINGS_MARK)
    return pickler.loads(found) if found else {}


def numbered(keywords: Mapping[str, object] | None, numbers: Mapping[str, int]) -> Any:
    """Stands for the keywords of a call. Unpickling it begins the streams of the call."""
    return Reduced((_begin_streams, (dict(keywords) if keywords else None, numbers)))


@stored_as("meshflow.models.caller", "_begin")
def _begin_streams(keywords: object, numbers: Mapping[str, int]) -> object:
    random_streams.begin(numbers, [*random_streams.code_streams])
    return keywords


WITHOUT_STREAMS = {(_begin_streams.__module__, _begin_streams.__qualname__): lambda keywords, _: keywords}
"""For a reader of arguments that only wants to see the keywords."""
