"""The keys of one numbered database, and the data that all databases of a keyspace share."""

from bisect import bisect_left
from collections import OrderedDict, deque
from collections.abc import Callable, Iterable, Iterator
from random import Random
from typing import TYPE_CHECKING, TypeAlias, TypeVar
from zlib import crc32

from meshflow.keyspace.listeners import Listener
from meshflow.keyspace.members import MemberSet
from meshflow.keyspace.replies import wrong_type
from meshflow.keyspace.sorted_set import SortedSet
from meshflow.keyspace.stream import Stream

if TYPE_CHECKING:
    from meshflow.keyspace.lua import Scripts
    from meshflow.keyspace.memory import Meter


_MAX_SCANS = 64
"""The number of orders that are kept. Without its order, a step takes as long as a complete scan."""

DATABASES = 16
"""The number of databases for SELECT, which is the default of Redis."""

List: TypeAlias = deque[bytes]
Hash: TypeAlias = dict[bytes, bytes]
String: TypeAlias = bytes | bytearray
"""A string becomes a bytearray when it is changed in place. Such a bytearray must be copied before it is returned,
because it may change again."""

Value: TypeAlias = String | List | Hash | MemberSet | SortedSet | Stream
Container = TypeVar("Container", List, Hash, MemberSet, SortedSet, Stream)


class Keyspace:
    """The databases, and the state of the current command."""

    def __init__(self) -> None:
        self.now_ms = 0
        """The Unix time in milliseconds at the start of the current command."""
        self.seed = 0
        """The seed for all random values of the current command."""
        self.changes = 0
        """The number of changes of keys since the start."""
        self.scans = Scans()
        self.libraries: dict[bytes, bytes] = {}
        """The text of each function library, by its name."""
        self.scripts: Callable[[], Scripts] | None = None
        """Returns the object that runs scripts."""
        self.meter: Meter | None = None
        """Measures the size of the keys while there is a memory limit."""
        self.databases = [Database(self, index) for index in range(DATABASES)]

    def random(self) -> Random:
        """A source of random numbers. With the same seed, a command gets the same numbers everywhere."""
        return Random(self.seed)

    def draw(self, items: list[bytes], count: int) -> list[bytes]:
        """Choose `count` random `items`, each at most once. If `count` is negative, choose its absolute number of
        items, with repetitions."""
        if not items:
            return []
        random = self.random()
        return random.choices(items, k=-count) if count < 0 else random.sample(items, min(count, len(items)))


class Database:
    """Values by key. An expired key counts as missing, even if it was not removed yet.

    Invariants:
    1. No container is empty, except a stream: after removing elements, call `shrunk`.
    2. After changing a value in place, call `changed`.
    """

    __slots__ = ("expires_at_ms", "index", "listeners", "space", "values")

    def __init__(self, space: Keyspace, index: int) -> None:
        self.space = space
        self.index = index
        self.values: dict[bytes, Value] = {}
        self.expires_at_ms: dict[bytes, int] = {}
        self.listeners: dict[bytes, dict[Listener, None]] = {}

    def find(self, key: bytes) -> Value | None:
        """The value of `key`, of any type."""
        if self.expires_at_ms and key in self.expires_at_ms and self.expires_at_ms[key] <= self.space.now_ms:
            self.remove(key)
        if self.space.meter is not None and key in self.values:
            self.space.meter.touch(self, key)
        return self.values.get(key)

    def string(self, key: bytes) -> bytes | None:
        """The string at `key`.

        Raises:
            CommandError: the value has another type.
        """
        value = self.find(key) if self.expires_at_ms or self.space.meter is not None else self.values.get(key)
        if value is None or type(value) is bytes:
            return value
        if type(value) is bytearray:
            return bytes(value)
        raise wrong_type()

    def bits(self, key: bytes) -> bytes | bytearray:
        """The string at `key`, without a copy. It must be read at once and not be kept. It is empty if there is none.

        Raises:
            CommandError: the value has another type.
        """
        value = self.find(key)
        if value is None:
            return b""
        if isinstance(value, bytes | bytearray):
            return value
        raise wrong_type()

    def buffer(self, key: bytes) -> bytearray:
        """The string at `key`, which can be changed in place; a new one if there is none. Call `changed` afterwards.

        Raises:
            CommandError: the value has another type.
        """
        value = self.bits(key)
        if type(value) is not bytearray:
            value = self.values[key] = bytearray(value)
        return value

    def get(self, key: bytes, kind: type[Container]) -> Container | None:
        """The container at `key`.

        Raises:
            CommandError: the value has another type.
        """
        value = self.find(key)
        if value is None or type(value) is kind:
            return value
        raise wrong_type()

    def make(self, key: bytes, kind: type[Container]) -> Container:
        """The container at `key`; a new one if there is none. Add an element, and call `changed`.

        Raises:
            CommandError: the value has another type.
        """
        value = self.get(key, kind)
        if value is None:
            value = self.values[key] = kind()
        return value

    def put(self, key: bytes, value: Value) -> None:
        """Set `key`. It then has no expiry time."""
        self.values[key] = value
        if self.expires_at_ms:
            self.expires_at_ms.pop(key, None)
        self.changed(key)

    def replace(self, key: bytes, value: Container) -> None:
        """Set `key` to a new container. If it is empty, the key is removed."""
        if value:
            self.put(key, value)
        else:
            self.remove(key)

    def expire(self, key: bytes, at_ms: int | None) -> None:
        """Set the expiry time of the existing `key`, as Unix time in milliseconds; None: it never expires."""
        if at_ms is None:
            self.expires_at_ms.pop(key, None)
        else:
            self.expires_at_ms[key] = at_ms
        self.changed(key)

    def remove(self, key: bytes) -> bool:
        """Remove `key`. Returns whether it existed."""
        if self.values.pop(key, None) is None:
            return False
        due_ms = self.expires_at_ms.pop(key, None)
        self.changed(key)
        return due_ms is None or due_ms > self.space.now_ms

    def changed(self, key: bytes) -> None:
        """Must be called after each change of a value in place."""
        self.space.changes += 1
        if self.space.meter is not None:
            self.space.meter.note(self, key)
        if key in self.listeners:
            for listener in list(self.listeners[key]):
                listener.key_written(self, key)

    def shrunk(self, key: bytes, value: Container) -> None:
        """Must be called after elements were removed from a container, instead of `changed`. An empty container is
        removed."""
        if value:
            self.changed(key)
        else:
            self.remove(key)

    def clear(self) -> None:
        """Remove all keys."""
        written = list(self.values) if self.space.meter else [key for key in self.listeners if key in self.values]
        self.space.changes += bool(self.values)
        self.values.clear()
        self.expires_at_ms.clear()
        for key in written:
            self.changed(key)

    def swap(self, other: "Database") -> None:
        """Exchange the content of two databases. Clients and their watches stay."""
        self.values, other.values = other.values, self.values
        self.expires_at_ms, other.expires_at_ms = other.expires_at_ms, self.expires_at_ms
        for each in (self, other):
            each.space.changes += 1
            for key in {**self.values, **other.values} if self.space.meter else list(each.listeners):
                each.changed(key)

    def listen(self, key: bytes, listener: Listener) -> None:
        """Inform `listener` of each change of `key`."""
        self.listeners.setdefault(key, {})[listener] = None

    def unlisten(self, key: bytes, listener: Listener) -> None:
        """Stop informing `listener`."""
        listeners = self.listeners[key]
        del listeners[listener]
        if not listeners:
            del self.listeners[key]

    def unexpired(self) -> Iterator[bytes]:
        """All keys that have not expired."""
        now_ms, due = self.space.now_ms, self.expires_at_ms
        return (key for key in self.values if key not in due or due[key] > now_ms)


class Scans:
    """The order of the members during a scan, which is kept so that it is not computed again for each step.

    The order is that of a checksum of each member, and a cursor is the checksum to continue from. So everything that
    exists from the first step to the last is returned, and a cursor remains valid after a restart and on another node.
    """

    def __init__(self) -> None:
        self._orders: OrderedDict[object, list[tuple[int, bytes]]] = OrderedDict()

    def step(self, scan_id: object, names: Iterable[bytes], cursor: int, count: int) -> tuple[int, list[bytes]]:
        """About `count` of `names`, beginning at `cursor`, and the next cursor, which is 0 at the end. Some of the
        names may have been removed.

        Args:
            scan_id: an identifier for all names, such as their key.
            names: only read if `cursor` is 0 or the order is no longer known.
        """
        order = self._orders.pop(scan_id, None) if cursor else None
        if order is None:
            order = sorted((crc32(name) + 1, name) for name in names)
        start = bisect_left(order, (cursor, b""))
        end = start + count
        while end < len(order) and order[end][0] == order[end - 1][0]:
            end += 1
        found = [name for _, name in order[start:end]]
        if end >= len(order):
            return 0, found
        self._orders[scan_id] = order
        if len(self._orders) > _MAX_SCANS:
            self._orders.popitem(last=False)
        return order[end][0], found
