"""What code may change, by the names in its byte code. Task processes do not have the source of a script.

Each value on the stack is followed as the names that lead to it: `config.OPTIONS["gain"]` has `config` and `OPTIONS`.
The result of a call has the name of the function, and a local variable has the names of its last value. Jumps are
ignored, so the result is only good for warnings.
"""

import dis
import re
from collections.abc import Iterable
from dataclasses import dataclass, field
from functools import lru_cache
from itertools import pairwise
from types import CodeType

_Names = tuple[str, ...]

_MUTATOR = re.compile(
    r"(append|extend|pop)(left)?|add|clear|discard|insert|popitem|remove|reverse|setdefault|sort|update|fill|fit|set(_.*)?"
)
_LOCAL_ACCESS = re.compile(r"(LOAD|STORE)_(?:FAST|DEREF)")
_CONTAINER_DEPTHS = {"STORE_SUBSCR": 2, "DELETE_SUBSCR": 2, "STORE_SLICE": 3}
_CALL_SLOTS = {"CALL": 2, "CALL_KW": 3}
"""What a call takes from the stack besides its arguments."""


@dataclass
class Writes:
    """The names of variables, attributes and functions through which code may change something."""

    globals: set[str] = field(default_factory=set)
    """The global variables that get another value."""
    targets: set[str] = field(default_factory=set)
    """Of assignments to attributes and items, and of methods such as `append`."""
    receivers: set[str] = field(default_factory=set)
    """Of the methods whose results are dropped, as in `model.train()`."""
    arguments: set[str] = field(default_factory=set)
    """Of the calls whose results are dropped, as in `shuffle(ITEMS)`."""
    callees: set[str] = field(default_factory=set)
    """The functions that are called with arguments, which they may store."""


def writes_of(codes: Iterable[CodeType]) -> Writes:
    """Those of all these pieces of code, without the code within them."""
    found = Writes()
    for each in map(_scan, codes):
        found.globals |= each.globals
        found.targets |= each.targets
        found.receivers |= each.receivers
        found.arguments |= each.arguments
        found.callees |= each.callees
    return found


@lru_cache(maxsize=1024)
def _scan(code: CodeType) -> Writes:
    scanner = _Scanner()
    for instruction, following in pairwise(dis.get_instructions(code)):
        scanner.step(instruction, is_dropped=following.opname == "POP_TOP")
    return scanner.writes


class _Scanner:
    def __init__(self) -> None:
        self.writes = Writes()
        self._stack: list[_Names] = []
        self._locals: dict[str, _Names] = {}

    def step(self, instruction: dis.Instruction, *, is_dropped: bool) -> None:
        operation = instruction.opname
        effect = dis.stack_effect(instruction.opcode, instruction.arg, jump=False)
        if accesses := _LOCAL_ACCESS.findall(operation):
            self._access_locals(accesses, instruction.argval)
        elif operation in ("LOAD_GLOBAL", "LOAD_NAME", "IMPORT_FROM"):
            self._stack += [(instruction.argval,)] * effect
        elif operation in ("LOAD_ATTR", "LOAD_METHOD"):
            [owner] = self._pop(1)
            if _MUTATOR.fullmatch(instruction.argval):
                self.writes.targets.update(owner)
            self._stack += [(*owner, instruction.argval)] * (1 + effect)
        elif operation in ("STORE_GLOBAL", "DELETE_GLOBAL"):
            self._pop(-effect)
            self.writes.globals.add(instruction.argval)
        elif operation in ("STORE_ATTR", "DELETE_ATTR"):
            self.writes.targets.update(self._pop(-effect)[-1], [instruction.argval])
        elif operation in _CONTAINER_DEPTHS:
            self.writes.targets.update(self._pop(-effect)[-_CONTAINER_DEPTHS[operation]])
        elif operation in _CALL_SLOTS:
            self._call(self._pop(instruction.argval + _CALL_SLOTS[operation]), is_dropped=is_dropped)
        elif operation == "CALL_FUNCTION_EX":
            self._call(self._pop(1 - effect), is_dropped=is_dropped)
        elif operation != "PRECALL":  # In Python 3.11, it shares the effect of the call.
            self._move(instruction, effect)

    def _pop(self, count: int) -> list[_Names]:
        """In the order of the stack. After a jump, it may lack values."""
        values = [self._stack.pop() if self._stack else () for _ in range(count)]
        return values[::-1]

    def _access_locals(self, accesses: list[str], operand: str | _Names) -> None:
        """One instruction may load or store two variables."""
        names = operand if isinstance(operand, tuple) else (operand,)
        for access, name in zip(accesses, names, strict=False):
            if access == "LOAD":
                self._stack.append(self._locals.get(name, ()))
            else:
                [self._locals[name]] = self._pop(1)

    def _call(self, slots: list[_Names], *, is_dropped: bool) -> None:
        function = slots[0] or slots[1]
        arguments = slots[2:]
        if function == ("setattr",) and arguments:
            self.writes.targets.update(arguments[0])
        if arguments:
            self.writes.callees.update(function[-1:])
        if is_dropped:
            self.writes.receivers.update(function[:-1])
            self.writes.arguments.update(*arguments)
        self._stack.append(function[-1:])

    def _move(self, instruction: dis.Instruction, effect: int) -> None:
        """For the instructions that change nothing but the stack."""
        operation = instruction.opname
        if operation == "COPY":
            values = self._pop(instruction.argval)
            self._stack += [*values, values[0]]
        elif operation == "SWAP":
            first, *middle, last = self._pop(instruction.argval)
            self._stack += [last, *middle, first]
        elif operation in ("BINARY_SUBSCR", "BINARY_SLICE") or instruction.argrepr == "[]":
            self._pop(-effect)
        elif operation.startswith(("BINARY_", "BUILD_", "COMPARE_")):
            self._pop(1 - effect)
            self._stack.append(())
        else:
            self._pop(-effect)
            self._stack += [()] * effect
