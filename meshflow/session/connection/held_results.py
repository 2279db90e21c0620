"""Manages the large results of a client's calls that are on nodes (`references.py`), in the thread of the client.

Invariants:
1. A result comes to the program only if the program asks for it, or if it could not be made again at a fair price.
2. A call is sent only while none of its inputs is known to be lost. A lost result is made again when it is needed,
   together with the earlier ones that it needs and that no node has any more.
3. Every wait ends: with the value, with the error of the call that was to make it again, after `_MAX_LOSSES`, or with
   the client.
4. Only `deliver` runs callbacks of the program. So a callback can wait for a result while everything else goes on.
"""

import time
from collections import deque
from collections.abc import Callable, Container, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, Protocol
from weakref import WeakSet, ref

from meshflow.core.caller.call_batches import Call
from meshflow.core.caller.outcomes import HeldValue
from meshflow.ids import NodeId, calls_of
from meshflow.packing.calls import load_results
from meshflow.pickling.buffers import BorrowedValue
from meshflow.protocol.blob_messages import BlobsDone
from meshflow.protocol.effects import Send
from meshflow.protocol.member import Member
from meshflow.protocol.structs import replace
from meshflow.session.connection.call_results import CallFailed, settle
from meshflow.session.connection.references import HeldResult, Reference, place
from meshflow.system.memory_file import MemoryFile

if TYPE_CHECKING:
    from meshflow.session.connection.transfers import Transfers

_MAX_LOSSES = 10

_MAX_UNSENT = 3
"""A call fails when nodes could not fetch its arguments this number of times."""

_RECIPE_BYTES = 64 * 1024 * 1024
_RECIPE_FACTOR = 4
"""A result is fetched if the calls that lead to it take more than this memory, and this multiple of its size. So a loop
that feeds one result into the next does not keep all its arguments."""

_CALL_BYTES = 1024

_GUEST_WORK_S = 60.0
"""A result of so much work is fetched from a guest, which may be killed without warning."""

_MAX_FILES = 128


class Loop(Protocol):
    """The functions of the client's loop that `HeldResults` uses."""

    def transfers(self) -> "Transfers":
        """Its exchange."""

    def send_now(self, calls: Sequence[Call], code: bytes) -> None:
        """Pass calls to the nodes."""

    def soon(self, action: Callable[[], object]) -> None:
        """Call a function in the loop. For any thread."""

    def wake(self) -> None:
        """Make a turn soon. For any thread, at any moment."""

    def pause(self, result: HeldResult) -> None:
        """Wait a moment for a result. For any thread, also that of the loop."""


class Remake:
    """The `mark` of a call that makes a lost result again."""

    def __init__(self, result: HeldResult, on_end: Callable[[BaseException | None], None]) -> None:
        self.result = result
        self.set_exception = on_end

    def set_result(self, result: object) -> None:
        """The call has returned, but its node has not kept the result."""
        self.set_exception(CallFailed("a lost result was made again, but its node could not keep it"))


class HeldResults:
    """The held results of the client `me`."""

    def __init__(self, me: NodeId, loop: Loop) -> None:
        self.loop = loop
        self._me = me
        self._references: dict[ref[HeldResult], Reference] = {}
        self._released: deque[ref[HeldResult]] = deque()
        self._asked: set[HeldResult] = set()
        self._blocked: dict[Call, None] = {}
        """The calls that wait for lost inputs."""
        self._steps: deque[Callable[[], object]] = deque()
        """What `flush` must do. Rows of thousands of lost results are too long for a recursion."""
        self._deliveries: deque[Callable[[], object]] = deque()
        self._dropped: dict[NodeId, list[str]] = {}
        self._counted: WeakSet[MemoryFile] = WeakSet()
        """The files of arguments that count towards some reference. One that many calls share counts once."""
        self._end_reason = ""

    @property
    def is_holding(self) -> bool:
        """Whether any result on a node is needed."""
        return bool(self._references)

    @property
    def is_fetching(self) -> bool:
        """Whether results are on their way to the program, other than lost ones. For any thread."""
        return any(not each.reference.is_lost for each in list(self._asked))

    @property
    def is_due(self) -> bool:
        """Whether `flush` has something to do."""
        return bool(self._released or self._steps or self._dropped)

    @property
    def blocked(self) -> list[Call]:
        """The calls that wait for lost inputs."""
        return list(self._blocked)

    # --- for any thread ---

    def ask(self, result: HeldResult, then: Callable[[], object] | None = None) -> None:
        """Get a result into the program, and then call `then` in the loop."""
        if then is not None or not result.is_asked:
            self.loop.soon(partial(self._ask, result, then))

    def wait(self, result: HeldResult, timeout_s: float | None) -> None:
        """Wait until a result has its `outcome`. A limit of 0 does not apply to the transfer, because programs use
        it for futures that are done.

        Raises:
            TimeoutError: it has not arrived within this time. Its transfer continues.
        """
        self.ask(result)
        began_at = time.monotonic()
        while not result.arrived.is_set():
            self.loop.pause(result)
            if timeout_s is None or time.monotonic() - began_at <= timeout_s or result.arrived.is_set():
                continue
            if result.reference.is_lost:
                raise TimeoutError("the result was lost with its node, and is being made again")
            if timeout_s > 0:
                raise TimeoutError(f"the call has ended, but its result has not arrived within {timeout_s:g} s")

    # --- calls ---

    def add(self, call: Call, code: bytes) -> None:
        """Send a call with inputs, as soon as these exist."""
        if call.mark is None or call.is_cancelled:
            return
        lost = [each for each in call.inputs if each.reference.is_lost]
        if not lost:
            for each in call.inputs:
                each.reference.is_taken = True
            place(call)
            self.loop.send_now([call], code)
            return
        self._blocked[call] = None
        for each in lost:
            self._remake(each, partial(self._unblock, call, code) if each is lost[-1] else lambda _: None)

    def _unblock(self, call: Call, code: bytes, error: BaseException | None) -> None:
        self._blocked.pop(call, None)
        if error is None:
            self.add(call, code)
        else:
            self._fail(call, error)

    def _fail(self, call: Call, error: BaseException) -> None:
        (self._steps if isinstance(call.mark, Remake) else self._deliveries).append(partial(settle, call, False, error))

    def returned(self, calls: Sequence[Call], code: bytes, keys: Container[str], lacks_upload: bool) -> None:
        """A node could not get these blobs for some calls."""
        for call in calls:
            call.batch, call.loss_count = 0, call.loss_count + lacks_upload
            for each in call.inputs:
                if each.reference.value.blob in keys and not self._is_safe(each.reference):
                    self._lose(each.reference)
            if lacks_upload and call.loss_count >= _MAX_UNSENT:
                why = "its node could not fetch its arguments from the program; the log of the node may say why"
                self._fail(call, CallFailed(f"call of {call.function.name!r} failed: {why}"))
            else:
                self.add(call, code)

    def adopt(self, call: Call, held: HeldValue, holder: Member | None, *, is_near: bool) -> None:
        """A call has ended, and its result is on the node `holder`. `is_near`: this is on the host of the program."""
        mark: Any = call.mark
        if mark is None or call.is_cancelled:
            self._dropped.setdefault(held.value.holder, []).append(held.value.blob)
            return
        if isinstance(mark, Remake):
            reference = mark.result.reference
            reference.value, reference.nodes, reference.is_lost = held.value, {held.value.holder}, False
            call.mark, call.inputs = None, ()
            self._on_remade(reference, None)
            return
        result = self._hold(self._reference_to(call, held))
        call.inputs, call.sent_files = (), None
        is_precious = call.function.at_most_once or (
            holder is not None and holder.is_guest and held.work_s > _GUEST_WORK_S
        )
        is_heavy = result.reference.recipe_bytes > max(_RECIPE_BYTES, _RECIPE_FACTOR * held.value.size_bytes)
        may_stay = hasattr(mark, "_set_held") and not (is_near or is_precious or is_heavy)
        if may_stay:
            result.future = ref(mark)
            mark._set_held(result)
        if may_stay and not (call.is_wanted or result.is_asked):
            settle(call, True, None)
        else:
            self._ask(result, partial(_settle_with, call, result))

    # --- results ---

    def _reference_to(self, call: Call, held: HeldValue) -> Reference:
        data, inputs = call.data, tuple([each.reference for each in call.inputs])
        files = data.files if isinstance(data, BorrowedValue) else [data] if isinstance(data, MemoryFile) else []
        new = [file for file in files if file not in self._counted]
        self._counted.update(new)
        own_bytes = sum(map(len, new)) + (
            len(data.pickled) if isinstance(data, BorrowedValue) else 0 if files else len(data)
        )
        if (
            not isinstance(data, bytes)
            and new == files
            and MemoryFile.open_count > _MAX_FILES
            and len(data) < _RECIPE_BYTES
        ):
            data = data.flatten()  # The next calls need the descriptors.
        recipe_bytes = _CALL_BYTES + own_bytes + max([each.recipe_bytes for each in inputs], default=0)
        copy = Call(call.function, data, held=call.held, code_data=call.code_data)
        return Reference(held.value, copy, held.code, inputs, recipe_bytes, {held.value.holder})

    def _hold(self, reference: Reference) -> HeldResult:
        result = reference.right() if reference.right else None
        if result is None:
            result = HeldResult(self, reference)
            reference.right = ref(result, self._on_release)
            self._references[reference.right] = reference
        return result

    def _on_release(self, right: "ref[HeldResult]") -> None:
        self._released.append(right)
        self.loop.wake()

    def _drop(self, reference: Reference) -> None:
        for node in reference.nodes:
            self._dropped.setdefault(node, []).append(reference.value.blob)
        reference.nodes, reference.is_lost, reference.is_rescued = set(), True, False

    def _lose(self, reference: Reference) -> None:
        reference.loss_count += not reference.is_lost
        self._drop(reference)

    def _is_safe(self, reference: Reference) -> bool:
        """Whether the client has it. A job that still names its former node may lack it."""
        if reference.value.holder != self._me or not reference.is_rescued:
            return False
        reference.loss_count += 1
        return reference.loss_count < _MAX_LOSSES * len(reference.nodes)

    def _remake(self, result: HeldResult, then: Callable[[BaseException | None], None]) -> None:
        reference = result.reference
        if reference.waiting is not None:
            reference.waiting.append(then)
            return
        reference.waiting, function = [then], reference.call.function
        if function.at_most_once or reference.loss_count >= _MAX_LOSSES:
            why = (
                "it may be made at most once"
                if function.at_most_once
                else f"this has happened {reference.loss_count} times"
            )
            error = CallFailed(f"call of {function.name!r} failed: its result was lost with its node, and {why}")
            self._on_remade(reference, error)
            return
        call = replace(reference.call, function=replace(function, is_remake=True))
        call.mark = Remake(result, partial(self._on_remade, reference))
        call.inputs = tuple(map(self._hold, reference.inputs))
        self._steps.append(partial(self.add, call, reference.code))

    def _on_remade(self, reference: Reference, error: BaseException | None) -> None:
        waiting, reference.waiting = reference.waiting or (), None
        self._steps += [partial(then, error) for then in waiting]

    def _ask(self, result: HeldResult, then: Callable[[], object] | None = None) -> None:
        if then is not None:
            (result.callbacks if result.outcome is None else self._deliveries).append(then)
        if not result.is_asked:
            result.is_asked = True
            self._asked.add(result)
            self._fetch(result)

    def _fetch(self, result: HeldResult, error: BaseException | None = None) -> None:
        if self._end_reason:
            error = CallFailed(f"call of {result.reference.call.function.name!r} failed: {self._end_reason}")
        if error is not None:
            self._arrive(result, False, error)
        elif result.reference.is_lost:
            self._remake(result, partial(self._fetch, result))
        else:
            value = result.reference.value
            self.loop.transfers().fetch(value, partial(self._on_fetched, result, value))

    def _on_fetched(self, result: HeldResult, value: object, file: MemoryFile | None) -> None:
        if file is not None:
            self._steps.append(lambda: self._arrive(result, *next(load_results([file], is_own=False))))
            return
        if result.reference.value is value:
            self._lose(result.reference)
        self._steps.append(partial(self._fetch, result))

    def _arrive(self, result: HeldResult, is_result: bool, value: object) -> None:
        if result.outcome is not None:
            return
        result.outcome = is_result, value
        self._asked.discard(result)
        if (future := result.future()) is not None:
            future._set_fetched(is_result, value)
        self._deliveries += result.callbacks
        result.callbacks.clear()
        result.arrived.set()

    def fetch_untaken(self) -> None:
        """Fetch the results that no call has taken, because the program has made them for itself."""
        for right, reference in list(self._references.items()):
            if not reference.is_taken and (result := right()) is not None and result.future() is not None:
                self._ask(result)

    def rescue(self, leaving: Container[NodeId]) -> None:
        """Take over the results of nodes that are about to leave. They wait for this."""
        for reference in self._references.values():
            if reference.value.holder in leaving and not (reference.is_lost or reference.is_rescued):
                reference.is_rescued = True
                self.loop.transfers().fetch(reference.value, partial(self._on_rescued, reference, reference.value))

    def _on_rescued(self, reference: Reference, value: object, file: MemoryFile | None) -> None:
        if reference.value is not value or reference.is_lost:
            return
        if file is None:
            self._lose(reference)
            return
        holder, key = reference.value.holder, reference.value.blob
        self.loop.transfers().shelf.put(calls_of(self._me), key, file)
        self._dropped.setdefault(holder, []).append(key)
        reference.value, reference.nodes = replace(reference.value, holder=self._me), reference.nodes | {self._me}

    # --- moving on ---

    def flush(self) -> list[Send]:
        """Do what is due. Returns the messages that let nodes drop values."""
        while self._steps:
            self._steps.popleft()()
        while self._released:
            reference = self._references.pop(right := self._released.popleft())
            if reference.right is right:
                self._drop(reference)
        dropped, self._dropped, run = self._dropped, {}, calls_of(self._me)
        if (own := dropped.pop(self._me, None)) and not self._end_reason:
            self.loop.transfers().shelf.drop(run, tuple(own))
        return [Send(node, BlobsDone(run, tuple(keys))) for node, keys in dropped.items()]

    def deliver(self) -> None:
        """End the futures, and call the functions, that have waited for results."""
        while self._deliveries:
            self._deliveries.popleft()()

    def close(self, reason: str) -> None:
        """No result comes any more, for this reason."""
        self._end_reason = self._end_reason or reason
        self.flush()
        for result in list(self._asked):
            self._fetch(result)
        self.deliver()


def _settle_with(call: Call, result: HeldResult) -> None:
    assert result.outcome is not None
    settle(call, *result.outcome)
