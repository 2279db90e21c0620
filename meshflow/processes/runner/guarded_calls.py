"""Remembers in which `try` and `with` blocks calls were made, so that a clean-up does not overtake them unnoticed."""

from typing import NamedTuple

from meshflow.processes.runner.call_roles import enclosing_blocks, is_call_returned, is_entering_block


class GuardedCall(NamedTuple):
    """A call in a block."""

    key: str
    task: str
    is_returned: bool
    """Whether a `return` statement has made it, and so has left the block at once."""


class GuardedCalls:
    """For one attempt. Both methods look at the stack of the current thread."""

    def __init__(self) -> None:
        self._by_frame: dict[object, dict[int, list[GuardedCall]]] = {}
        self.has_entered_by_call = False
        """Whether a context manager has made a call at the start of its block."""

    def add(self, key: str, task: str) -> None:
        """The task makes this call, which does not clean up."""
        self.take_left()
        self.has_entered_by_call |= is_entering_block()
        for frame, blocks in enclosing_blocks():
            for block in blocks:
                calls = self._by_frame.setdefault(frame, {}).setdefault(block, [])
                calls.append(GuardedCall(key, task, is_call_returned()))

    def returned(self) -> list[str]:
        """The keys of the calls that the running `return` statement has made."""
        frame, blocks = next(enclosing_blocks())
        return [call.key for call in self._by_frame[frame][blocks[0]] if call.is_returned]

    def take_left(self) -> list[GuardedCall]:
        """The calls of the blocks that the running functions have left since the last time."""
        found = []
        for frame, blocks in enclosing_blocks():
            known = self._by_frame.get(frame, {})
            for block in sorted(known.keys() - blocks):
                found += known.pop(block)
        return found
