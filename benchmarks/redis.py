"""How many requests a second does the keyspace answer, beside a Redis server?

`redis-benchmark`, which comes with Redis, asks one MeshFlow node, one of three that leads the keys while another has a
copy, and `redis-server` without a disk. All are there from the beginning and take turns at each kind of work, so that
what the machine does meanwhile hits none of them alone.
"""

import csv
import time
from contextlib import ExitStack
from itertools import cycle
from typing import Any

import redis

from benchmarks.measure import Figure, Report
from benchmarks.peer.services import redis_server
from benchmarks.systems import NotAvailable, find_redis, in_rounds, run
from meshflow.version import __version__
from tests.suites.mesh import ThreeNodes

_ROUNDS = 7
_TIMEOUT_S = 120.0
_SETTLE_S = 30.0
"""For keys to have a copy."""

_QUESTION = "How many requests a second does the keyspace answer, beside a Redis server?"

_PACKED = "-P", "16"
"""Each client sends 16 requests at once. Without it, each waits for its answer."""

WORK = {
    "SET -c 50": ("SET", "key:__rand_int__", "xyz"),
    "GET -c 50": ("GET", "key:__rand_int__"),
    "SET -P 16": (*_PACKED, "SET", "key:__rand_int__", "xyz"),
    "GET -P 16": (*_PACKED, "GET", "key:__rand_int__"),
    "LPUSH -c 50": ("LPUSH", "list:__rand_int__", "xyz"),
    "LPOP -c 50": ("LPOP", "list:__rand_int__"),
    "INCR -c 50": ("INCR", "counter:__rand_int__"),
}
"""What `redis-benchmark` is told to do, in this order: LPOP takes what LPUSH has brought."""
_COMMON = ("--csv", "-c", "50", "-r", "1000")

ONE, THREE, REDIS = "one node", "three nodes", "redis-server"
_TARGETS = {"SET -c 50": 60_000, "GET -c 50": 60_000, "SET -P 16": 400_000, "GET -P 16": 400_000}
"""Requests a second, for one node."""
_COUNTS = {ONE: (40_000, 300_000), THREE: (10_000, 100_000), REDIS: (40_000, 300_000)}
"""Requests of each kind, and of each kind with `_PACKED`: enough for about a second."""


def measure() -> Report:
    """Nothing is measured where there is no Redis, for its own tool does it."""
    try:
        find_redis()
    except NotAvailable as problem:
        return Report(_QUESTION, (), skipped=(f"{REDIS}: {problem}",))
    values: dict[tuple[str, str], list[float]] = {(system, work): [] for system in (ONE, THREE, REDIS) for work in WORK}
    with ExitStack() as running:
        ports: dict[str, int] = {}

        def start(system: str) -> None:
            if system == REDIS:
                ports[system] = int(running.enter_context(redis_server()).rpartition(":")[2].partition("/")[0])
            else:
                ports[system] = running.enter_context(ThreeNodes(3 if system == THREE else 1)).ports[0]
            if system == THREE:
                _await_copy(ports[system])

        def ask(system: str) -> None:
            work = next(works[system])
            values[system, work].append(requests_per_s(ports[system], work, _COUNTS[system]))

        works = {system: cycle(WORK) for system in _COUNTS}
        skipped = in_rounds([THREE, ONE, REDIS], _ROUNDS * len(WORK), start, ask)
    version = run(["redis-benchmark", "--version"], _TIMEOUT_S).split()[1]
    return Report(_QUESTION, figures(values), {"MeshFlow": __version__, "Redis": version}, skipped)


def figures(values: dict[tuple[str, str], list[float]]) -> tuple[Figure, ...]:
    """A column for each system, and one for each of ours in proportion to Redis in the same round."""
    found = [
        Figure(f"{system}, {work}", "requests/s", tuple(each), _target(system, work))
        for (system, work), each in values.items()
        if each
    ]
    for system in (ONE, THREE):
        for work in WORK:
            pairs = zip(values[system, work], values[REDIS, work], strict=False)
            if shares := tuple(100 * ours / theirs for ours, theirs in pairs):
                found.append(Figure(f"{system} beside {REDIS}, {work}", "%", shares))
    return tuple(found)


def _target(system: str, work: str) -> str:
    return f"> {_TARGETS[work]:,}" if system == ONE and work in _TARGETS else ""


def requests_per_s(port: int, work: str, counts: tuple[int, int]) -> float:
    """What `redis-benchmark` says of one kind of work.

    Raises:
        NotAvailable: it has failed.
    """
    count = counts[WORK[work][: len(_PACKED)] == _PACKED]
    command = ["redis-benchmark", "-p", str(port), *_COMMON, "-n", str(count), *WORK[work]]
    names, found = csv.reader(run(command, _TIMEOUT_S).splitlines()[-2:])
    return float(dict(zip(names, found, strict=True))["rps"])


def _await_copy(port: int) -> None:
    """Wait until the node at this port leads the keys and another one has a copy."""
    client: Any = redis.Redis(port=port, protocol=2)
    until = time.monotonic() + _SETTLE_S
    while True:
        ((_, _, leader, *copies),) = client.execute_command("CLUSTER SLOTS")
        if leader[1] == port and copies:
            return
        if time.monotonic() > until:
            raise NotAvailable(f"the keys have no copy within {_SETTLE_S:g} s")
        time.sleep(0.1)
