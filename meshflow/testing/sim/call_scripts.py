"""Random tasks that call tasks and wait for sent values. `caller.py` runs them, and `call_reference.py` says what they
must return.

A caller follows a *script* of rounds. The argument of each call is a digest of the results of all earlier rounds, as in
a loop. Callers catch the failures of their calls.
"""

import random
from dataclasses import dataclass, replace
from enum import Enum, auto

from meshflow.protocol.graph import DagDefinition, WorkflowSpec
from meshflow.protocol.records import State
from meshflow.testing.sim.programs import Options, Program, define, workflow

CALLING_DAG = "calling"
"""The name of the only dag in a workflow with calls and waits."""

APPROVAL = "approval"
"""The name of the value for waits without a timeout."""

OFFER = "offer"
"""The name of the value for waits with a timeout."""

_DURATIONS_S = (0.001, 0.02, 0.3)
_TIMEOUTS_S = (0.05, 0.5, 2.0)


class Pattern(Enum):
    """How a round uses its calls, which all start before the first result is read."""

    GATHER = auto()
    """It reads all results."""
    PIPE = auto()
    """Each call gets the handle of the call before, and only the last result is read."""
    FIRST = auto()
    """It reads the result that comes first, and the other calls continue."""
    RACE = auto()
    """It reads the result that comes first, and cancels the other calls."""


@dataclass(frozen=True, slots=True)
class Callee:
    """A task to call."""

    name: str
    program: Program
    options: Options


@dataclass(frozen=True, slots=True)
class Round:
    """One step of a script."""

    pattern: Pattern
    callees: tuple[Callee, ...]


def script_of(program: Program) -> list[Round]:
    """The rounds of a program; none if it is no caller."""
    rng = random.Random(program.script_seed)
    rounds = []
    for _ in range(rng.randint(1, 1 + program.call_depth) if program.call_depth else 0):
        pattern = rng.choice([*Pattern])
        count = rng.randint(1, 2) if pattern is Pattern.GATHER else 2
        callees = [_random_callee(rng, program, pattern) for _ in range(count)]
        rounds.append(Round(pattern, tuple(callees)))
    return rounds


def call_key(argument: bytes, position: int) -> str:
    """The key of the call at this position in the round with this argument."""
    return f"{argument.hex()}.{position}"


def calling_workflow(
    rng: random.Random, number: int, *, has_at_most_once: bool
) -> tuple[WorkflowSpec, list[DagDefinition]]:
    """A caller and up to three further tasks, each with at most one parent. A timeout among these fails the run."""
    waits = [_wait(rng, APPROVAL), _wait(rng, OFFER)]
    others = [_caller(rng, 1, has_at_most_once), _plain(rng), _plain(rng), *waits]
    chosen = [_caller(rng, 2, has_at_most_once), *rng.sample(others, rng.randint(0, 3))]
    rng.shuffle(chosen)
    tasks = {f"t{index}": each for index, each in enumerate(chosen)}
    names = [*tasks]
    edges = [(rng.choice(names[:index]), name) for index, name in enumerate(names) if index and rng.random() < 0.6]
    programs = {name: each.program for name, each in tasks.items()}
    dag = define(CALLING_DAG, programs, edges, {name: each.options for name, each in tasks.items()})
    return workflow(f"calling{number}", [dag]), [dag]


def _random_callee(rng: random.Random, caller: Program, pattern: Pattern) -> Callee:
    plain = _plain(rng)
    choices = [
        plain,
        _wait(rng, APPROVAL),
        _wait(rng, OFFER),
        Callee("scan", replace(plain.program, rows=rng.choice((1, 3))), plain.options | {"splits": ()}),
        Callee("broken", replace(plain.program, state=State.FAILED), {}),
    ]
    # In a pipe, such a call would keep the failure of its argument, although that call is repeated.
    if caller.calls_at_most_once and pattern is not Pattern.PIPE:
        choices.append(Callee("expose", replace(plain.program, failures=0), {"at_most_once": True}))
    if caller.call_depth > 1 and rng.random() < 0.25:
        return _caller(rng, caller.call_depth - 1, caller.calls_at_most_once)
    return rng.choice(choices)


def _plain(rng: random.Random) -> Callee:
    program = Program(rng.choice(_DURATIONS_S), failures=int(rng.random() < 0.25), is_large=rng.random() < 0.3)
    return Callee("fit", program, {"retries": program.failures})


def _caller(rng: random.Random, depth: int, has_at_most_once: bool) -> Callee:
    plain = _plain(rng)
    seed = rng.getrandbits(32)
    program = replace(plain.program, call_depth=depth, script_seed=seed, calls_at_most_once=has_at_most_once)
    return Callee("refine", program, plain.options)


def _wait(rng: random.Random, name: str) -> Callee:
    options: Options = {"wait_name": name, "persist": True}
    if name == OFFER:
        options["wait_s"] = rng.choice(_TIMEOUTS_S)
    return Callee(name, Program(0.001, is_wait=True), options)
