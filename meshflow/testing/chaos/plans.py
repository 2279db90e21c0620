"""The required results: for each kind of workflow the answer, and the order of its tasks. Pure.

They are written separately from the workflow files, because a common mistake would not be noticed.
"""

import hashlib
import itertools
import random
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial

PART_COUNT = 5
LINK_COUNT = 4
SUB_DAG_COUNT = 3
WRITER_COUNT = 10
"""Each takes a quarter of a second, so the chain outlasts the longest time before a fault, also on a fast machine."""
LONG_COUNT = 2
READER_COUNT = 18
DATA_FILE = "data/number"
"""What the tasks of `reads` need in the home folder of their host. It contains 1."""
WRITTEN = "written"
"""The field to which the tasks of `writes` append."""
LARGE_BYTES = 10 * 1000 * 1000
FAILURE_COUNT = 2
"""The number of failures of the task in `retries` before it works."""
CALLS = "calls"
APPROVAL = "approval"
"""The name of the values for which a run of `calls` waits. The amount of each is the seed."""
APPROVAL_COUNT = 2
SERVED = "served"
PROJECT = "project"
"""The volume of `served`, in the home folder of the submitter. Each run has a subfolder, named by its mark."""
_RAW_BYTES = 1_500_000


@dataclass(frozen=True, slots=True)
class Plan:
    """The required result of a run. Names of tasks begin with their dag run: `main:1/total`."""

    answer: str
    """The value that the last task stores under `answer`."""
    after: dict[str, tuple[str, ...]]
    """`{task: tasks that must have ended before it starts}`, for every task."""
    joins: dict[str, tuple[str, ...]] = field(default_factory=dict)
    """`{task: tasks that must have ended before it ends}`."""
    once: tuple[str, ...] = ()
    """Tasks that may run at most once. If one is lost, the run fails with this reason."""
    waits: tuple[str, ...] = ()
    """Further tasks that must complete. They are waits, which write no notes."""
    files: dict[str, str] = field(default_factory=dict)
    """`{name: SHA-256}` of the files that the run's folder must have at the end."""


def plan_of(kind: str, seed: int) -> Plan:
    """The plan of a run of this kind with the argument `seed`."""
    return _PLANS[kind](seed)


def large_content(seed: int) -> bytes:
    """The large payload of a run of the kind `large`."""
    return random.Random(seed).randbytes(LARGE_BYTES)


def raw_content(seed: int) -> bytes:
    """The input file of a run of the kind `served`."""
    return random.Random(seed).randbytes(_RAW_BYTES)


def _calls(seed: int) -> Plan:
    called = ("main:1/triple", "main:1/triple_2")
    after: dict[str, tuple[str, ...]] = {"main:1/loop": (), called[0]: (), called[1]: called[:1]}
    answer = f"{(seed * 3 + seed) * 3 + seed} after 2 approvals"
    return Plan(answer, after, joins={"main:1/loop": called}, waits=("main:1/approval", "main:1/approval_2"))


def _served(seed: int) -> Plan:
    raw = raw_content(seed)
    contents = {"raw": raw, "mirrored": raw[::-1], "joined": raw + raw[::-1]}
    files = {name: hashlib.sha256(content).hexdigest() for name, content in contents.items()}
    return Plan(files["joined"], {"main:1/mirror": (), "main:1/join": ("main:1/mirror",)}, files=files)


def _sums(seed: int) -> Plan:
    parts = [f"main:1/part{number}" for number in range(PART_COUNT)]
    after: dict[str, tuple[str, ...]] = {"main:1/split": (), "main:1/total": tuple(parts)}
    after |= dict.fromkeys(parts, ("main:1/split",))
    return Plan(str(sum((seed + number) ** 2 for number in range(PART_COUNT))), after)


def _appends(seed: int) -> Plan:
    links = [f"main:1/link{number}" for number in range(LINK_COUNT)]
    after: dict[str, tuple[str, ...]] = {links[0]: ()}
    after |= {link: (before,) for before, link in itertools.pairwise(links)}
    after["main:1/read"] = (links[-1],)
    return Plan(" ".join(str(seed + number) for number in range(LINK_COUNT)), after)


def _sub_dags(seed: int) -> Plan:
    parts = tuple(f"part:{number}/count" for number in range(1, SUB_DAG_COUNT + 1))
    after: dict[str, tuple[str, ...]] = {"main:1/ask": (), "main:1/total": ("main:1/ask", *parts)}
    after |= dict.fromkeys(parts, ())
    answer = sum(seed * number for number in range(1, SUB_DAG_COUNT + 1))
    return Plan(str(answer), after, joins={"main:1/ask": parts})


def _large(seed: int) -> Plan:
    digest = hashlib.sha256(large_content(seed)).hexdigest()
    halves = ("main:1/left", "main:1/right")
    after: dict[str, tuple[str, ...]] = {"main:1/make": (), "main:1/compare": halves}
    return Plan(f"{digest} {digest}", after | dict.fromkeys(halves, ("main:1/make",)))


def _retries(seed: int) -> Plan:
    return Plan(str(3 * seed), {"main:1/shaky": (), "main:1/tell": ("main:1/shaky",)})


def _once(seed: int) -> Plan:
    after: dict[str, tuple[str, ...]] = {
        "main:1/first": (),
        "main:1/only": ("main:1/first",),
        "main:1/last": ("main:1/only",),
    }
    return Plan(str(seed + 3), after, once=("main:1/only",))


def _writes(seed: int) -> Plan:
    chain = [*(f"main:1/write{number}" for number in range(WRITER_COUNT)), "main:1/tell"]
    after: dict[str, tuple[str, ...]] = {chain[0]: ()}
    return Plan(str(seed + WRITER_COUNT), after | {task: (before,) for before, task in itertools.pairwise(chain)})


def _counts(name: str, count: int, seed: int) -> Plan:
    parts = tuple(f"main:1/{name}{number}" for number in range(count))
    return Plan(str(seed + count), dict.fromkeys(parts, ()) | {"main:1/total": parts})


_PLANS: dict[str, Callable[[int], Plan]] = {
    "sums": _sums,
    "appends": _appends,
    "sub_dags": _sub_dags,
    "large": _large,
    "retries": _retries,
    "once": _once,
    "writes": _writes,
    "long": partial(_counts, "work", LONG_COUNT),
    "reads": partial(_counts, "read", READER_COUNT),
    CALLS: _calls,
    SERVED: _served,
}
"""Each kind is a file in `workflows/`."""

KINDS = tuple(kind for kind in _PLANS if kind not in ("writes", "long", "reads", CALLS, SERVED))
"""The workflows of the mix. Each experiment adds those of the others that its hosts allow."""
