"""Reads the cached results of a map in lists, before its instances ask for them one by one.

The split of a map announces the keys that its instances will probably have (`attempts/expected_keys.py`). An instance
still computes its own key, and validates what it gets. So a wrong or missing announcement costs only time.

Invariants:
1. What was read ahead answers one lookup, of the dag run that has announced the key, within `FRESH_S`.
2. It answers no lookup after this node has been asked to save a result under that key.
3. The number of keys and the size of the results in memory are limited.
"""

from collections import deque
from collections.abc import Callable, Sequence
from functools import partial

from meshflow.core.upkeep.result_generations import lookup_requests
from meshflow.errors import StoreUnavailable
from meshflow.ids import RunId
from meshflow.protocol.requests import Answer, Refused
from meshflow.protocol.structs import Struct, field, replace
from meshflow.store.store_thread import Refuse, Reply, StoreThread

WINDOW_KEYS = 128
"""The number of keys that are read together."""

SMALL_BYTES = 32 * 1024
"""A larger result is only read when its task asks for it."""

FRESH_S = 5.0
"""Meanwhile another node may have saved a result, which is then computed twice."""

MAX_MAPS = 8
"""A further announcement replaces the oldest one."""


class _Window(Struct, frozen=False):
    """The keys of one request to the store."""

    keys: Sequence[str]
    asked_at: float
    answers: dict[str, list[Answer]] | None = None
    """By key, the answers to `lookup_requests`. None: the store has not answered yet."""
    waiting: list[tuple[str, Reply, Refuse]] = field(default_factory=list)


class _Map(Struct, frozen=False):
    run: RunId
    keys: Sequence[str]
    positions: dict[str, int]
    """The places in `keys` of those that no lookup has used."""
    windows: dict[str, _Window] = field(default_factory=dict)
    """By key, for those of `positions` that were requested."""


class ReadAhead:
    """The lookups of one node in the cache. `clock` is monotonic."""

    def __init__(self, storage: StoreThread, clock: Callable[[], float], wall_clock: Callable[[], float]) -> None:
        self._storage = storage
        self._clock = clock
        self._wall_clock = wall_clock
        self._maps: deque[_Map] = deque(maxlen=MAX_MAPS)

    def expect(self, run: RunId, keys: Sequence[str]) -> None:
        """Tasks of this dag run will probably ask for these keys, in about this order."""
        unique = list(dict.fromkeys(keys))
        expected = _Map(run, unique, {key: position for position, key in enumerate(unique)})
        self._maps.append(expected)
        self._read(expected, 0)

    def look_up(self, run: RunId, key: str, reply: Reply, refuse: Refuse) -> None:
        """As `StoreThread.ask` for the `lookup_requests` of a task of this dag run. `reply` may be called at once."""
        expected = next((each for each in self._maps if each.run == run and key in each.positions), None)
        if expected is None:
            self._ask_singly(key, reply, refuse)
            return
        window = expected.windows.get(key)
        if window is None or not self._is_fresh(window):
            window = self._read(expected, expected.positions[key])
        del expected.positions[key], expected.windows[key]
        if window.answers is None:
            window.waiting.append((key, reply, refuse))
        else:
            self._answer(window.answers.pop(key), key, reply, refuse)

    def forget(self, key: str) -> None:
        """The result under this key is about to change."""
        for expected in self._maps:
            expected.positions.pop(key, None)
            expected.windows.pop(key, None)

    def _is_fresh(self, window: _Window) -> bool:
        return self._clock() < window.asked_at + FRESH_S

    def _read(self, expected: _Map, start: int) -> _Window:
        """Request the keys from this position on that are still needed."""
        expected.windows = {key: window for key, window in expected.windows.items() if self._is_fresh(window)}
        following = expected.keys[start : start + WINDOW_KEYS]
        keys = [key for key in following if key in expected.positions and key not in expected.windows]
        window = _Window(keys, self._clock())
        expected.windows |= dict.fromkeys(keys, window)
        wall_at = self._wall_clock()
        requests = [replace(each, max_bytes=SMALL_BYTES) for key in keys for each in lookup_requests(key, wall_at)]
        self._storage.ask(requests, partial(self._on_read, window), partial(self._on_refused, expected, window))
        return window

    def _on_read(self, window: _Window, answers: list[Answer]) -> None:
        count = len(answers) // len(window.keys)
        window.answers = {key: answers[at * count : (at + 1) * count] for at, key in enumerate(window.keys)}
        for key, reply, refuse in window.waiting:
            self._answer(window.answers.pop(key), key, reply, refuse)
        window.waiting.clear()

    def _on_refused(self, expected: _Map, window: _Window, problem: StoreUnavailable) -> None:
        expected.windows = {key: each for key, each in expected.windows.items() if each is not window}
        for _, _, refuse in window.waiting:
            refuse(problem)

    def _answer(self, answers: list[Answer], key: str, reply: Reply, refuse: Refuse) -> None:
        if any(isinstance(each, Refused) for each in answers):  # The result is large.
            self._ask_singly(key, reply, refuse)
        else:
            reply(answers)

    def _ask_singly(self, key: str, reply: Reply, refuse: Refuse) -> None:
        self._storage.ask(lookup_requests(key, self._wall_clock()), reply, refuse)
