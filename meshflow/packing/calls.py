"""Encodes calls: functions, arguments, results and errors, between a client and the process that runs a function.

A function is pickled once, and arguments and results separately for each call, so that two calls do not share them.
Data that contains only numbers, texts and similar values is encoded in a faster way.
"""

import inspect
import linecache
import os
import re
import socket
import sys
import time
import traceback
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import lru_cache, partial
from types import CoroutineType, MethodType, TracebackType
from typing import TYPE_CHECKING, Any

from meshflow.errors import MeshflowError, UsageError
from meshflow.ids import short_digest
from meshflow.interpreter import misfit, python_version
from meshflow.interpreter.loaded_modules import LOADING_PARTS
from meshflow.models.coroutines import completed
from meshflow.models.option_table import FORMER_NAMES, For, names_for, refusal
from meshflow.moved import stored_as
from meshflow.packing.placeholders import has_futures
from meshflow.packing.references import ChainedArguments, dump_references
from meshflow.pickling import buffers, pickler, random_streams
from meshflow.pickling.buffers import BorrowedValue, MovingFile
from meshflow.pickling.error_copies import USER_ERRORS, pickle_error, unpickle_error
from meshflow.pickling.pickler import ValueRefused
from meshflow.protocol.outcome_adapter import call_error, read_call_outcome
from meshflow.protocol.outcomes import Cause, Note, Outcome, OutcomeFacts, Topic
from meshflow.protocol.parts import MAX_WHOLE_BYTES
from meshflow.protocol.structs import replace
from meshflow.sources import importer
from meshflow.sources.program import ProgramContext, load_context, make_trailer, read_trailer
from meshflow.sources.state import call_settings, module_values, settings
from meshflow.system.error_analysis import classify_error, foreign_text, permission_remark, program_of
from meshflow.system.memory_file import MemoryFile
from meshflow.system.shared_progress import BITS, HALT, MAX_RESULTS, RESULT_ENDS, STARTED, Progress

if TYPE_CHECKING:
    from meshflow.core.caller.call_batches import Repeats

_MAX_CODE_BYTES = 256 * 1024
_HOST = socket.gethostname()
_FOLDER_MARK = b"mf:here."
_ANY_BYTES = "latin-1"
"""An encoding that can decode any bytes."""
_Error = list[bytes | str]
"""A pickled error, its message, and its traceback (`outcome_adapter.call_error`)."""
Result = bytes | MemoryFile | BorrowedValue | _Error
"""The pickled result of a call, or its error."""
Data = bytes | MemoryFile | BorrowedValue
"""The arguments of a call, pickled."""
_VALUE_TYPES = (bytes, MemoryFile, BorrowedValue, buffers.OutOfBandPickle)
"""The types of a result that is not an error."""
MAX_S = 0.02
"""When the calls of a batch have taken this long, other processes get the rest of it: the batch was expected to take
only a part of this time."""
MAX_RESULT_BYTES = 1024 * 1024
"""When the results of a batch have this size, another process gets the rest of it, because the size of a message is
limited."""
_PACKED = buffers.pack(values=(b"",))[0][:1]
"""The first byte of packed values. No pickle begins with it."""

FORK_S = 40e-6
"""No process can be started in less time, so after a shorter task or call there is no need to look for new processes:
to fork the smallest program takes longer, and Python takes ten times as long."""

_OWN_MODULES = (*LOADING_PARTS, "meshflow.client.adapters", "meshflow.joblib_backend", "meshflow.dask_get")
"""The frames of these modules are left out at the top of a traceback."""

_FRAME_WITHOUT_CODE = re.compile(r'^([ |]*)File "(.*)", line (\d+), in .*\n(?!\1  )', re.MULTILINE)
"""A frame without its line of code, in a traceback as text. The file was missing where the call was made."""


class RemoteTraceback(Exception):
    """The cause of an error that a call raised. It contains the remote traceback as text."""

    def __str__(self) -> str:
        return f'\n"""\n{self.args[0]}"""'


class PendingArguments(ValueRefused):
    """An argument is a future, or contains one. The call can start when the futures have results."""


@stored_as("meshflow.models.calls")
class RemoteError(MeshflowError):
    """A call raised an error that cannot be transferred to this process, because it cannot be pickled or created
    again."""


class Terminated(BaseException):
    """SIGTERM: raised in the main thread of a task process, so that a task can clean up its own data and processes."""


class CodeData:
    """A function with large data, such as an array in a global. Like arguments, it is shared with other calls."""

    def __init__(self, value: Data) -> None:
        self.value = value

    def __len__(self) -> int:
        return len(self.value)


def dump_function(
    function: Callable[..., object], trailer: bytes = b"", generators: list[object] | None = None
) -> tuple[str, bytes, CodeData | None]:
    """The digest of the function, and its code: the function as bytes, or only a name for it, if it has large data.
    `trailer` describes the modules that it imports (`sources/program.py`). The random generators that its code has are
    added to `generators`.

    Raises:
        TypeError: it cannot be called.
        PickleFailed: it, or something that it uses, cannot be pickled.
    """
    if not callable(function):
        raise TypeError(f"{function!r:.80} cannot be called; give a function, and its arguments behind it")
    if pickler.is_by_reference(function):
        return _dump_reference(function.__module__, function.__qualname__, trailer)
    return _dump_code(function, trailer, generators)


@lru_cache
def _dump_reference(module: str, name: str, trailer: bytes) -> tuple[str, bytes, CodeData | None]:
    return _dump_code(getattr(sys.modules[module], name), trailer)


def _dump_code(
    function: Callable[..., object], trailer: bytes, generators: list[object] | None = None
) -> tuple[str, bytes, CodeData | None]:
    try:
        parts, large, found = pickler.dump_function(function, buffers.LARGE_BYTES)
    except ValueRefused as refused:
        function_name = getattr(function, "__qualname__", type(function).__name__)
        raise ValueRefused(
            f"function {function_name!r}", pickler.explain_unpicklable(function) or refused.reason
        ) from None
    if generators is not None:
        generators += found
    if not large and sum(map(len, parts)) <= _MAX_CODE_BYTES:
        code = python_version.add_version_mark(b"".join(parts)) + trailer
        return short_digest(code), code, None
    data = buffers.share(parts, large)
    name = short_digest(dump_references(data, lambda section: section.digest))
    code = python_version.add_version_mark(pickler.dump_simple(name), parts) + trailer
    return short_digest(code), code, CodeData(data)


def with_current_folder(digest: str) -> str:
    """The name of a function whose calls should run in the current folder of this program. This only affects processes
    on this host."""
    try:
        return digest + _folder_suffix(os.getcwdb())
    except FileNotFoundError:  # It has been removed.
        return digest


@lru_cache
def _folder_suffix(folder: bytes) -> str:
    return f"@{_HOST}:{folder.decode(_ANY_BYTES)}"


def folder_of(digest: str) -> bytes:
    """The folder in such a name; empty if it has none, or if the folder is on another host."""
    host, _, folder = digest.partition("@")[2].partition(":")
    return folder.encode(_ANY_BYTES) if host == _HOST else b""


def remote_folder_of(digest: str) -> str:
    """The folder in such a name if it is on another host; otherwise empty."""
    host, _, folder = digest.partition("@")[2].partition(":")
    return "" if host == _HOST else os.fsdecode(folder.encode(_ANY_BYTES))


def call_in_folder(folder: str, function: Callable[..., object], /, *arguments: object, **keywords: object) -> object:
    """A call with the option `here`.

    Raises:
        UsageError: this host lacks the folder.
    """
    _enter(folder)
    return function(*arguments, **keywords)


def folder_trailer(folder: str) -> bytes:
    """Names the folder of `call_in_folder` for the imports of the function. It must be the first trailer, because
    earlier versions read trailers from the end, and stop at an unknown one."""
    return make_trailer(os.fsencode(folder), _FOLDER_MARK)


def _enter(folder: str) -> None:
    try:
        os.chdir(folder)
    except OSError:
        raise UsageError(f"the call has here=True, but host {_HOST} has no folder {folder}") from None


def unwrap_task(function: Any, where: For) -> tuple[Any, Mapping[str, Any]]:
    """The plain function and the options of a `@task` function, also within a `partial` or a bound method. Any other
    function is returned as it is, without options. Raises as `TaskFunction._for_calls`."""
    kind = type(function)
    if kind is partial:
        inner, options = unwrap_task(function.func, where)
        return function if inner is function.func else partial(inner, *function.args, **function.keywords), options
    if kind is MethodType:
        inner, options = unwrap_task(function.__func__, where)
        return function if inner is function.__func__ else MethodType(inner, function.__self__), options
    return function._for_calls(where) if hasattr(kind, "_for_calls") else (function, {})


def accepts(function: Callable[..., object], keyword: str) -> bool:
    """Whether a function takes this keyword, or does not tell."""
    try:
        inspect.signature(function, follow_wrapped=False).bind_partial(**{keyword: None})
    except (TypeError, ValueError) as problem:
        return isinstance(problem, ValueError) or not callable(function)
    return True


def check_keywords(function: Callable[..., object], keywords: Iterable[str], where: For) -> None:
    """Raises TypeError: the function of a map does not take one of these, which may be meant as an option."""
    for word in keywords:
        if not accepts(function, word):
            is_option = FORMER_NAMES.get(word, word) in names_for(where)
            advice = f"for the option, write client.options({word}=...).map(...)" if is_option else refusal(where, word)
            raise TypeError(f"the function takes no keyword {word!r}; {advice}")


def dump_arguments(
    arguments: tuple[object, ...],
    keywords: Mapping[str, object] | None = None,
    numbers: Mapping[str, int] | None = None,
    uses: list[int] | None = None,
) -> Data:
    """The arguments of one call as bytes, or in a file if they are large. `numbers` select its streams of random
    numbers. `uses` is for `pickler.dump_parts`; None: random generators among them are just copied.

    Raises:
        ArgumentsAwaited: there are futures in them.
        PickleFailed: one of them cannot be pickled.
    """
    if not keywords and buffers.are_plain(arguments):
        return pickler.dump_simple((arguments, call_settings.numbered(None, numbers) if numbers else None))
    try:
        if numbers:
            return buffers.dump_shared((arguments, call_settings.numbered(keywords, numbers)), uses)
        return buffers.dump_shared((arguments, dict(keywords) if keywords else None), uses)
    except ValueRefused:
        if has_futures((arguments, dict(keywords or {}))):
            raise PendingArguments("a future among the arguments", "give its result()") from None
        for name, value in [*enumerate(arguments, 1), *(keywords or {}).items()]:
            if reason := pickler.explain_unpicklable(value):
                raise ValueRefused(f"argument {name!r} ({type(value).__name__})", reason) from None
        raise


def pack_flat(results: Sequence[Result]) -> bytes:
    """The results as bytes, for another host; `unpack_flat` reads them."""
    return buffers.pack(values=results)[0]


def unpack_flat(value: bytes | list[Any]) -> list[Any]:
    """The results that were passed to `pack_flat`, or that `flat_results` has returned, each for `load_results`."""
    return value if isinstance(value, list) else buffers.unpack(value)[1]


def load_results(results: Iterable[Any], *, is_own: bool = True) -> Iterator[tuple[bool, Any]]:
    """The result of each call of a batch: whether it returned, and the returned value or the exception. The last calls
    of a batch may be missing, see `Callee.run`. `is_own` is that of `buffers.load`.

    Raises:
        Exception: one of them is not a result.
    """
    for result in results:
        if isinstance(result, _VALUE_TYPES):
            try:
                returned = buffers.load(result, is_own=is_own)
            except BaseException as exc:  # Unpickling runs the user's code and imports; anything may come out of it.
                if isinstance(exc, ImportError):
                    exc.add_note(
                        "the call has returned, but its result needs a package or version that this program lacks"
                    )
                yield False, exc
            else:
                yield True, returned
        elif isinstance(result, list):
            yield False, _load_error(*result)
        else:
            raise TypeError(f"{type(result).__name__} instead of bytes")


def failure_outcome(result: object, error: BaseException) -> Outcome:
    """The outcome of a call for whose `result` `load_results` has given this error."""
    if type(result) is list:
        return read_call_outcome(*result)
    return Outcome(Cause.VALUE_UNAVAILABLE, _summary(error))  # The returned value cannot be unpickled here.


def is_retryable(retry_on: Any, error: BaseException) -> bool:
    """Whether the option `retry_on` allows a retry after this error."""
    if retry_on is None:
        return True
    from meshflow.models.retry_filter import allows_retry  # Few programs need it.

    return allows_retry(retry_on, error)


class Callee:
    """One function inside a task process, and its calls. All exceptions of a call are sent to the caller, except
    `Terminated`."""

    def __init__(self, code: bytes, folder: bytes = b"", data: Data | None = None) -> None:
        """The function is loaded and called in `folder`; if that is empty or does not exist, in the current
        folder. `data` is the value of its `CodeData`."""
        self._pid = os.getpid()
        self.folder = os.fsdecode(folder)
        self.function: Callable[..., object] | None = None
        self._problem: _Error = []
        self._program: ProgramContext | None = None
        self._settings: settings.PickledSettings = {}
        random_streams.begin("")
        try:
            python_version.check_version_mark(code)
            if required := read_trailer(code, _FOLDER_MARK):
                self.folder = os.fsdecode(required)
                _enter(self.folder)
            elif folder:
                with suppress(OSError):
                    os.chdir(folder)
            self._program = load_context(code)
            self._settings = call_settings.settings_in(code)
            self._prepare_process()
            self.function = pickler.loads(code) if data is None else buffers.load(data)
            module_values.apply_pending()
        except Terminated:
            raise
        except BaseException as exc:  # Also SystemExit, as in `_call`.
            self.function, self._problem = None, _dump_error(exc, Cause.UNLOADABLE if misfit.cannot_load(exc) else None)
        self._streams = [*random_streams.code_streams]

    def _prepare_process(self) -> None:
        if self._program is not None:
            self._program.apply()
        if importer.provider is not None:
            settings.apply(self._settings)

    def run(
        self,
        calls: Sequence[Data | ChainedArguments],
        packet: int = 1,
        cells: "list[int] | memoryview[int] | None" = None,
        buffer: memoryview | None = None,
        max_bytes: int = 0,
    ) -> list[Result]:
        """Perform the calls one after the other, and return their results for `load_results`. This ends early, with at
        least one result, if the results are large, if the calls take long, or if the node requests it through `cells`,
        which also show the progress (`system/shared_progress.py`). If there is a `buffer`, each result is written there
        before the next call begins, for `buffered_results`. With `max_bytes`, a larger result is the last one, and is
        for the node to keep."""
        if self.folder:
            with suppress(OSError):
                os.chdir(self.folder)
        function = self.function
        if function is None:
            return [self._problem] * len(calls)
        try:
            self._prepare_process()
        except Exception as exc:  # Unpickling may raise anything.
            return [_dump_error(exc)] * len(calls)
        random_streams.code_streams[:] = self._streams
        if self._program is not None and self._program.snapshot is not None:
            self._program.snapshot.code = (function,)
        results: list[Result] = []
        remaining_bytes, dump = MAX_RESULT_BYTES, buffers.dump_for_node if max_bytes else buffers.dump_result
        now = time.perf_counter()
        until = now + MAX_S
        cells = [0, 0] if cells is None else cells
        end, buffer = 0, buffer if len(calls) > 1 else None
        before_first = (packet << BITS) + 1 - RESULT_ENDS
        for cell, data in enumerate(calls if buffer is None else calls[:MAX_RESULTS], RESULT_ENDS):
            cells[STARTED] = before_first + cell
            if results and cells[HALT] == packet:  # After it was written: see `system/shared_progress.py`.
                break
            result = _call(function, data, dump)
            results.append(result)
            remaining_bytes -= sum(map(len, result)) if type(result) is list else len(result)
            before, now = now, time.perf_counter()
            if remaining_bytes <= 0 or now >= until or (max_bytes and len(result) > max_bytes):
                break
            if now - before > FORK_S and os.getpid() != self._pid:  # A process that the call forked must stop.
                break
            if buffer is not None:
                encoded = result if type(result) is bytes else buffers.pack(values=(result,))[0]
                start, end = end, end + len(encoded)
                try:
                    buffer[start:end] = encoded
                except ValueError:  # There is no room for it.
                    break
                cells[cell] = end
        return results


def buffered_results(progress: Progress, count: int) -> list[Any]:
    """The results of the first `count` calls of the running packet, each for `load_results`. There are fewer if the
    process has a version that does not buffer them."""
    results: list[Any] = []
    start = 0
    for end in progress.cells[RESULT_ENDS : RESULT_ENDS + count]:
        if not end:
            break
        encoded = bytes(progress.buffer[start:end])
        results.append(buffers.unpack(encoded)[1][0] if encoded[:1] == _PACKED else encoded)
        start = end
    return results


def flat_results(
    function: Callable[..., object], packed: bytes, repeats: "Repeats | None" = None
) -> tuple[bytes | list[Any], Note | None]:
    """The results of calls that were packed by `pack_flat`, for `unpack_flat`: packed in the same way, or as a list if
    they are too large for one blob. And a note if there are errors. Raises Terminated, or OSError without memory."""

    def call(data: Data, dump: Callable[[object, object, bool], Result]) -> Result:
        result, failure_count = _call(function, data, dump), 0
        while type(result) is list and repeats and failure_count < repeats.count:
            if repeats.retry_on is not None and not is_retryable(repeats.retry_on, next(load_results([result]))[1]):
                break
            failure_count += 1
            time.sleep(repeats.delay_s(failure_count))
            result = _call(function, data, dump)
        return result

    *first, last = unpack_flat(packed)
    # No further call can change the last result, so it need not be copied here.
    results: list[Any] = [*(call(data, buffers.dump_result) for data in first), call(last, _dump_last)]
    note = _note_of_errors(results)
    if sum(map(len, results)) <= MAX_WHOLE_BYTES:
        return pack_flat(results), note
    return [buffers.OutOfBandPickle.of(each) if isinstance(each, MemoryFile) else each for each in results], note


def _note_of_errors(results: Sequence[Any]) -> Note | None:
    errors = [each for each in results if type(each) is list]
    if len(errors) < len(results):
        return Note(Topic.FAILED_CALLS, "errors") if errors else None
    last = read_call_outcome(*errors[-1])
    return Note(Topic.FAILED_CALLS, "errors", error=last.error and replace(last.error, line=last.error_line))


def _dump_last(value: object, data: object, may_move: bool) -> Any:
    return buffers.dump_out_of_band(value, MAX_WHOLE_BYTES)


def _call(
    function: Callable[..., object],
    data: Data | ChainedArguments,
    dump: Callable[[object, object, bool], Result] = buffers.dump_result,
) -> Result:
    try:
        arguments, keywords = data.load() if isinstance(data, ChainedArguments) else buffers.load(data)
        returned = function(*arguments, **keywords) if keywords else function(*arguments)
        if type(returned) is CoroutineType:  # This saves short calls a call.
            returned = completed(returned, is_call=True)
        try:
            result = dump(returned, data, True)
        except ValueRefused as refused:
            what = f"the result of the function ({type(returned).__name__})"
            raise ValueRefused(what, refused.reason) from None
        if type(result) is MovingFile:
            del returned, arguments, keywords
            result.copy.finish()
        return result
    except Terminated:
        raise
    except BaseException as exc:  # Also SystemExit: a call does not end its process.
        from meshflow.system.process_tree import await_sigterm_after  # Callers need none.

        await_sigterm_after(foreign_text(exc))
        return _dump_error(exc, Cause.MISSING_PACKAGE if misfit.misses_package(exc) else None)


def _dump_error(exc: BaseException, cause: Cause | None = None) -> _Error:
    """The exception if it can be pickled and created again, its message, and its traceback, beginning with the user's
    code. Without a `cause`, the exception determines the cause."""
    place, info = misfit.place(), classify_error(exc)
    for note in filter(None, (place, permission_remark(exc, info))):
        with suppress(*USER_ERRORS):  # The error may be a frozen dataclass.
            exc.add_note(note)
    where = f"on node {misfit.node_name!r}\n" if misfit.node_name and not place else ""
    trace = exc.__traceback__
    while trace is not None and trace.tb_frame.f_globals.get("__name__", "").startswith(_OWN_MODULES):
        trace = trace.tb_next
    error = call_error(
        pickle_error(exc),
        OutcomeFacts(cause or (Cause.COMMAND_FAILED if program_of(exc) else Cause.RAISED), info),
        _escape_surrogates(_summary(exc)),
        _escape_surrogates(where + _format_traceback(exc, trace)),
    )
    traceback.clear_frames(trace)  # Their variables may be open files.
    return error


def _summary(exc: BaseException) -> str:
    try:
        return f"{type(exc).__name__}: {exc}"
    except USER_ERRORS as broken:  # By the user's __str__.
        return f"{type(exc).__name__} (its text cannot be shown: {type(broken).__name__})"


def _format_traceback(exc: BaseException, trace: TracebackType | None) -> str:
    try:
        return "".join(traceback.format_exception(type(exc), exc, trace))
    except USER_ERRORS:  # By attributes of the user's class.
        return f"{_summary(exc)}\n"


def _escape_surrogates(text: str) -> str:
    """The text without characters that UTF-8 cannot encode, such as half of a character in the name of a file."""
    return text.encode("utf-8", "backslashreplace").decode()


def _load_error(data: bytes, message: str, text: str) -> BaseException:
    error = unpickle_error(data)
    return with_remote_traceback(RemoteError(message) if error is None else error, text)


def with_remote_traceback(error: BaseException, text: str) -> BaseException:
    """The error, with its traceback from another process as its cause."""
    from meshflow.sources import notebook  # Only clients need it.

    cause = RemoteTraceback(notebook.with_cell_names(_FRAME_WITHOUT_CODE.sub(_add_source_line, text)))
    BaseException.__setattr__(error, "__cause__", cause)  # The error may be a frozen dataclass.
    BaseException.__setattr__(error, "__traceback__", notebook.frames_of(text))
    return error


def _add_source_line(frame: re.Match[str]) -> str:
    """The frame with its line of code, if this program knows the line, for example from a notebook."""
    # Code of any `exec` is called <string>, and since Python 3.13 so is that of `python -c`, whose lines are known.
    line = "" if frame[2] == "<string>" else linecache.getline(frame[2], int(frame[3])).strip()
    return f"{frame[0]}{frame[1]}  {line}\n" if line else frame[0]
