"""The control flow of a function, with its `try` and `with` blocks, as its byte code has it."""

import dis
from bisect import bisect_left, bisect_right
from collections.abc import Iterator
from functools import cached_property
from itertools import pairwise
from types import CodeType
from typing import Any

from meshflow.interpreter.byte_code import loads_none

_EXPLICIT_CALLS = ("CALL", "CALL_KW", "CALL_FUNCTION_EX")
_CALLS = (*_EXPLICIT_CALLS, "SEND")
_ATTRIBUTE_LOADS = ("LOAD_ATTR", "LOAD_METHOD", "LOAD_SUPER_ATTR")
_VARIABLE_LOADS = ("LOAD_GLOBAL", "LOAD_NAME", "LOAD_FAST", "LOAD_DEREF")
_RAISES = ("RAISE_VARARGS", "RERAISE")
_RETURNS = ("RETURN_VALUE", "RETURN_CONST")
_JUMPS = ("JUMP_FORWARD", "JUMP_BACKWARD", "JUMP_BACKWARD_NO_INTERRUPT")
_STATEMENT_ENDS = ("POP_", "STORE_", "JUMP_", "RAISE_", "YIELD_", "GET_")
_AWAITS = ("GET_AWAITABLE", "SEND", "YIELD_VALUE", "RESUME", "JUMP_BACKWARD_NO_INTERRUPT", "CLEANUP_THROW", "END_SEND")


class ControlFlow:
    """The control flow of a function. Instructions are known by their indices."""

    def __init__(self, code: CodeType) -> None:
        byte_code: Any = dis.Bytecode(code)
        self.steps: list[dis.Instruction] = [*byte_code]
        self._table = byte_code.exception_entries
        self._constants = code.co_consts

    def index_at(self, offset: int) -> int:
        """The instruction at this offset. Prefixes belong to the instruction after them."""
        index = bisect_right(self.steps, offset, key=lambda step: step.offset) - 1
        while self.steps[index].opname in ("EXTENDED_ARG", "PRECALL"):
            index += 1
        return index

    def handler_of(self, index: int) -> int | None:
        """Where an exception of the instruction goes; None: it leaves the function."""
        offset = self.steps[index].offset
        return next((self.index_at(entry.target) for entry in self._table if entry.start <= offset < entry.end), None)

    def with_handlers(self, index: int) -> list[int]:
        """The instruction, and the handlers around it from the innermost one."""
        chain = [index]
        handler = self.handler_of(index)
        while handler is not None and handler not in chain:
            chain.append(handler)
            handler = self.handler_of(handler)
        return chain

    def blocks(self, index: int) -> tuple[int, ...]:
        """One number for each block around the instruction that has `with` or `finally`."""
        return tuple(filter(self._runs_always, self.with_handlers(index)[1:]))

    def _runs_always(self, handler: int) -> bool:
        if self.steps[handler].opname != "PUSH_EXC_INFO":
            return False
        for step in self.steps[handler + 1 :]:
            if step.opname in ("CHECK_EXC_MATCH", "CHECK_EG_MATCH", "POP_TOP"):
                return False
            if step.opname in (*_CALLS, "WITH_EXCEPT_START"):
                break
        return True

    def catches_only(self, handler: int, name: str) -> bool:
        """Whether the handler is the one clause `except name`."""
        reached = [self.steps[index] for index in self.reachable(handler, follows_exceptions=False)]
        is_single = sum(step.opname == "CHECK_EXC_MATCH" for step in reached) == 1
        return is_single and self.steps[handler + 1].argval == name

    def is_returned(self, index: int) -> bool:
        """Whether the value is still on the stack at the end of its block."""
        return self._rest_of_return(index) is not None

    def ends_return(self, index: int) -> bool:
        """The same, and no further call comes before that end."""
        rest = self._rest_of_return(index)
        return rest is not None and not any(step.opname in _CALLS for step in rest)

    def _rest_of_return(self, index: int) -> list[dis.Instruction] | None:
        rest: list[dis.Instruction] = []
        later = index + 1
        while later < len(self.steps):
            step = self.steps[later]
            if step.opname == "JUMP_FORWARD":  # Over the other branch of a conditional expression.
                later = self.index_at(step.argval)
                continue
            if step.opname.startswith(_STATEMENT_ENDS):
                break
            if self.handler_of(later) != self.handler_of(index):
                return rest
            rest.append(step)
            later += 1
        return None

    def statement(self, index: int) -> list[dis.Instruction]:
        """The instructions of the simple statement that contains this one."""
        ends = self._statement_ends
        at = bisect_left(ends, index)
        start = ends[at - 1] + 1 if at else 0
        end = ends[at] if at < len(ends) else index
        return self.steps[start : end + 1]

    def called_name(self, index: int) -> list[str] | None:
        """The parts of the name that the instruction calls. The first is empty for another expression, as in
        `(a or b).open()`. None: it is no call in the source, as at the end of a `with` block."""
        call = self.steps[index]
        if call.opname not in _EXPLICIT_CALLS:
            return None
        attributes: list[str] = []
        for step in map(self.steps.__getitem__, reversed(range(index))):
            if not step.opname.startswith("LOAD_") or _start_of(step) != _start_of(call):
                continue
            if step.opname.startswith(_ATTRIBUTE_LOADS):
                attributes.insert(0, step.argval)
            elif step.opname.startswith(_VARIABLE_LOADS):
                return [step.argval[-1] if isinstance(step.argval, tuple) else step.argval, *attributes]
            elif not isinstance(step.argval, tuple):  # A tuple has the names of keywords.
                return ["", *attributes] if attributes else None
        return ["", *attributes]

    def has_keyword(self, index: int, name: str) -> bool:
        """Whether that statement passes an argument by this name."""
        loads = [step.arg or 0 for step in self.statement(index) if step.opcode in dis.hasconst]
        return any(isinstance(self._constants[each], tuple) and name in self._constants[each] for each in loads)

    @cached_property
    def _statement_ends(self) -> list[int]:
        return [at for at, step in enumerate(self.steps) if step.opname.startswith(_STATEMENT_ENDS)]

    def running_handlers(self, index: int) -> tuple[int, ...]:
        """One number for each `except` or `finally` clause around the instruction that is handling an exception. Python
        guards each with code that restores the previous exception."""
        chain = self.with_handlers(index)
        guards = [each for inner, each in pairwise(chain) if self.steps[inner].opname != "PUSH_EXC_INFO"]
        return tuple([each for each in guards if self.steps[each].opname == "COPY"])

    def is_in_finally(self, index: int) -> bool:
        """Python compiles a `finally` clause once for exceptions, and once for each other way out."""
        positions = self.steps[index].positions
        copies = [at for at, step in enumerate(self.steps) if step.positions == positions and step.opname in _CALLS]
        return len({*map(self.running_handlers, copies)}) > 1

    def is_discarded(self, index: int) -> bool:
        """Whether only `.result()` or `await` follows in the statement."""
        for step in map(self.steps.__getitem__, range(index + 1, len(self.steps))):
            is_result = step.opname in ("LOAD_METHOD", "LOAD_ATTR") or (step.opname.endswith("CALL") and not step.arg)
            is_await = step.opname in (*_AWAITS, "PUSH_NULL") or loads_none(step)
            if not (is_result or is_await or step.opname == "EXTENDED_ARG"):
                return step.opname == "POP_TOP"
        return False

    def always_raises(self, start: int, *, is_uncaught: bool) -> bool:
        """Whether every path from here raises. A `while` loop might go on for ever."""
        steps = (self.steps[index] for index in self.reachable(start, follows_exceptions=is_uncaught))
        return not any(step.opname in _RETURNS or self._repeats_while(step) for step in steps)

    def reachable(self, start: int, *, follows_exceptions: bool) -> Iterator[int]:
        """This instruction, and those that may run after it."""
        reached = {start}
        worklist = [start]
        for index in worklist:
            yield index
            new = {*self._successors(index, follows_exceptions=follows_exceptions)} - reached
            reached |= new
            worklist += new

    def arms(self, branch: int) -> list[int]:
        """Where a conditional jump may lead."""
        return [*self._successors(branch, follows_exceptions=False)]

    def returns(self) -> list[int]:
        """The instructions that leave the function normally."""
        return [index for index, step in enumerate(self.steps) if step.opname in _RETURNS]

    def between(self, starts: list[int], goals: list[int], *, avoiding: int | None = None) -> list[int]:
        """The instructions on the paths without exceptions from a start to a goal, except the goals."""
        predecessors: dict[int, list[int]] = {start: [] for start in starts}
        worklist = [*starts]
        for index in worklist:
            is_end = index in goals or index == avoiding
            for later in () if is_end else self._successors(index, follows_exceptions=False):
                if later not in predecessors:
                    worklist.append(later)
                predecessors.setdefault(later, []).append(index)
        found: set[int] = set()
        worklist = [goal for goal in goals if goal != avoiding]
        for index in worklist:
            new = {*predecessors.get(index, ())} - found
            found |= new
            worklist += new
        return sorted(found)

    def _repeats_while(self, step: dis.Instruction) -> bool:
        if "JUMP_BACKWARD" not in step.opname or step.opname in _AWAITS:
            return False
        return self.steps[self.index_at(step.argval)].opname != "FOR_ITER"

    def _successors(self, index: int, *, follows_exceptions: bool) -> Iterator[int]:
        step = self.steps[index]
        if step.opname in _RAISES:
            handler = self.handler_of(index)
            if follows_exceptions and handler is not None:
                yield handler
            return
        if step.opcode in dis.hasjrel:
            yield self.index_at(step.argval)
        if step.opname not in (*_JUMPS, *_RETURNS):
            yield index + 1


def _start_of(step: dis.Instruction) -> tuple[int | None, int | None]:
    """A call starts in the source where the name of its function does."""
    positions = step.positions or dis.Positions()
    return positions.lineno, positions.col_offset
