"""Places in a sorted set, whose scores are the numbers of `geohash`."""

from collections.abc import Callable, Sequence

from meshflow.keyspace.commands.sorted_sets import zadd
from meshflow.keyspace.database import Database
from meshflow.keyspace.geohash import MAX_LATITUDE, MAX_LONGITUDE, Area, Place, decode, encode, text
from meshflow.keyspace.numbers import at_least, integer, real
from meshflow.keyspace.options import Options
from meshflow.keyspace.replies import NULL_ARRAY, CommandError, Reply, syntax_error
from meshflow.keyspace.sorted_set import SortedSet
from meshflow.keyspace.table import FIRST_TWO, Optional, command
from meshflow.protocol.structs import Struct, field

UNITS = {b"m": 1.0, b"km": 1000.0, b"ft": 0.3048, b"mi": 1609.34}


def _unit(word: bytes) -> float:
    if word.lower() not in UNITS:
        raise CommandError("ERR unsupported unit provided. please use M, KM, FT, MI")
    return UNITS[word.lower()]


def _place(longitude: bytes, latitude: bytes) -> Place:
    place = Place(real(longitude), real(latitude))
    if abs(place.longitude) > MAX_LONGITUDE or abs(place.latitude) > MAX_LATITUDE:
        raise CommandError(f"ERR invalid longitude,latitude pair {place.longitude:.6f},{place.latitude:.6f}")
    return place


def _format(value: float) -> bytes:
    """A coordinate as text."""
    return (f"{value:.17f}".rstrip("0").rstrip(".")).encode()


def _distance(metres: float, unit: float) -> bytes:
    return f"{metres / unit:.4f}".encode()


@command("GEOADD", "write denyoom")
def geoadd(db: Database, key: bytes, *arguments: bytes) -> Reply:
    parser, flags = Options(arguments), []
    while word := parser.one_of("NX", "XX", "CH"):
        flags.append(word.encode())
    rest = parser.rest()
    if not rest or len(rest) % 3:
        raise syntax_error()
    scored = []
    for longitude, latitude, member in zip(rest[::3], rest[1::3], rest[2::3], strict=True):
        scored += [b"%d" % encode(_place(longitude, latitude)), member]
    return zadd(db, key, *flags, *scored)


def _places(db: Database, key: bytes) -> dict[bytes, float]:
    members = db.get(key, SortedSet)
    return {} if members is None else members.scores


@command("GEOPOS", "readonly")
def geopos(db: Database, key: bytes, *members: bytes) -> Reply:
    cells = _places(db, key)
    return [[*map(_format, decode(int(cells[each])))] if each in cells else NULL_ARRAY for each in members]


@command("GEOHASH", "readonly")
def geohash(db: Database, key: bytes, *members: bytes) -> Reply:
    cells = _places(db, key)
    return [text(int(cells[each])) if each in cells else None for each in members]


@command("GEODIST", "readonly")
def geodist(db: Database, key: bytes, member1: bytes, member2: bytes, unit: bytes = b"m") -> Reply:
    metres = _unit(unit)
    cells = _places(db, key)
    if member1 not in cells or member2 not in cells:
        return None
    one, other = (decode(int(cells[each])) for each in (member1, member2))
    return _distance(one.distance_m(other), metres)


# --- searching ---


class Found(Struct, frozen=False):
    """One member in an area."""

    member: bytes
    distance_m: float
    cell: int


class Search(Struct, frozen=False):
    """A request of GEOSEARCH or GEORADIUS."""

    middle: Place | None = None
    area: Area | None = None
    unit: float = 1.0
    order: str = ""
    count: int = 0
    any: bool = False
    shows: list[str] = field(default_factory=list)
    destination: bytes | None = None
    stores_distance: bool = False

    def option(self, parser: Options) -> bool:
        """Read one of the options that all these commands have. Returns whether there was one.

        Raises:
            CommandError: the option is invalid.
        """
        word = parser.one_of("WITHDIST", "WITHHASH", "WITHCOORD", "ASC", "DESC", "COUNT")
        if word in ("ASC", "DESC"):
            self.order = word
        elif word == "COUNT":
            self.count = at_least(1, integer(parser.value()), "ERR COUNT must be > 0")
            self.any = parser.flag("ANY")
        elif word:
            self.shows.append(word)
        return bool(word)

    def run(self, db: Database, key: bytes) -> Reply:
        """Search, and return or store the results."""
        found = self._find(db, key)
        if self.destination is not None:
            scores = {each.member: each.distance_m / self.unit if self.stores_distance else each.cell for each in found}
            db.replace(self.destination, SortedSet({member: float(score) for member, score in scores.items()}))
            return len(found)
        return [self._format(each) for each in found] if self.shows else [each.member for each in found]

    def _find(self, db: Database, key: bytes) -> list[Found]:
        members = db.get(key, SortedSet)
        if members is None or self.area is None:
            return []
        found = []
        for low, high in self.area.spans():
            for score, member in members.order.irange((float(low),), (float(high),)):
                distance = self.area.distance_m(decode(int(score)))
                if distance is not None and score < high:
                    found.append(Found(member, distance, int(score)))
                    if self.any and len(found) == self.count:
                        break
        if self.order or (self.count and not self.any):
            found.sort(key=lambda each: each.distance_m, reverse=self.order == "DESC")
        return found[: self.count or None]

    def _format(self, each: Found) -> Reply:
        parts: dict[str, Callable[[], Reply]] = {
            "WITHDIST": lambda: _distance(each.distance_m, self.unit),
            "WITHHASH": lambda: each.cell,
            "WITHCOORD": lambda: [*map(_format, decode(each.cell))],
        }
        return [each.member, *(show() for name, show in parts.items() if name in self.shows)]


def _search(db: Database, key: bytes, options: Sequence[bytes], destination: bytes | None = None) -> Reply:
    parser, wanted = Options(options), Search(destination=destination)
    sizes: tuple[float, float, bool] | None = None
    while parser:
        if wanted.middle is None and parser.flag("FROMMEMBER"):
            wanted.middle = _member_place(db, key, parser.value())
        elif wanted.middle is None and parser.flag("FROMLONLAT"):
            wanted.middle = _place(parser.value(), parser.value())
        elif sizes is None and parser.flag("BYRADIUS"):
            radius, wanted.unit = _length(parser.value(), "radius"), _unit(parser.value())
            sizes = 2 * radius * wanted.unit, 2 * radius * wanted.unit, True
        elif sizes is None and parser.flag("BYBOX"):
            width, height = _length(parser.value(), "width"), _length(parser.value(), "height")
            wanted.unit = _unit(parser.value())
            sizes = width * wanted.unit, height * wanted.unit, False
        elif destination is not None and parser.flag("STOREDIST"):
            wanted.stores_distance = True
        elif not wanted.option(parser):
            raise syntax_error()
    name = "GEOSEARCH" if destination is None else "GEOSEARCHSTORE"
    if wanted.middle is None:
        raise CommandError(f"ERR exactly one of FROMMEMBER or FROMLONLAT can be specified for {name}")
    if sizes is None:
        raise CommandError(f"ERR exactly one of BYRADIUS and BYBOX can be specified for {name}")
    wanted.area = Area(wanted.middle, *sizes)
    return wanted.run(db, key)


def _length(text: bytes, name: str) -> float:
    length = real(text, f"ERR need numeric {name}")
    if length < 0:
        raise CommandError(
            f"ERR {name} cannot be negative" if name == "radius" else "ERR height or width cannot be negative"
        )
    return length


def _member_place(db: Database, key: bytes, member: bytes) -> Place:
    """The position of `member`; any position if the key does not exist, because then there are no results."""
    cells = _places(db, key)
    if not cells:
        return Place(0.0, 0.0)
    if member not in cells:
        raise CommandError("ERR could not decode requested zset member")
    return decode(int(cells[member]))


@command("GEOSEARCH", "readonly")
def geosearch(db: Database, key: bytes, *options: bytes) -> Reply:
    return _search(db, key, options)


@command("GEOSEARCHSTORE", "write denyoom", FIRST_TWO)
def geosearchstore(db: Database, destination: bytes, source: bytes, *options: bytes) -> Reply:
    return _search(db, source, options, destination)


def _within(db: Database, key: bytes, middle: Place, rest: Sequence[bytes], *, stores: bool) -> Reply:
    """The results of GEORADIUS and similar commands. `rest` begins with a radius and its unit."""
    parser = Options(rest)
    radius, unit = _length(parser.value(), "radius"), _unit(parser.value())
    wanted = Search(middle, Area(middle, 2 * radius * unit, 2 * radius * unit, True), unit)
    while parser:
        word = next((each for each in ("STORE", "STOREDIST") if stores and parser.flag(each)), None)
        if word:
            wanted.destination, wanted.stores_distance = parser.value(), word == "STOREDIST"
        elif not wanted.option(parser):
            raise syntax_error()
    if wanted.destination is not None and wanted.shows:
        raise CommandError(
            "ERR STORE option in GEORADIUS is not compatible with WITHDIST, WITHHASH and WITHCOORD options"
        )
    return wanted.run(db, key)


@command("GEORADIUS", "write denyoom", Optional(6, (b"STORE", b"STOREDIST")), stores=True)
@command("GEORADIUS_RO", "readonly", stores=False)
def georadius(
    db: Database, key: bytes, longitude: bytes, latitude: bytes, radius: bytes, unit: bytes, *rest: bytes, stores: bool
) -> Reply:
    return _within(db, key, _place(longitude, latitude), (radius, unit, *rest), stores=stores)


@command("GEORADIUSBYMEMBER", "write denyoom", Optional(5, (b"STORE", b"STOREDIST")), stores=True)
@command("GEORADIUSBYMEMBER_RO", "readonly", stores=False)
def georadiusbymember(
    db: Database, key: bytes, member: bytes, radius: bytes, unit: bytes, *rest: bytes, stores: bool
) -> Reply:
    """If there is no such key, Redis reads neither the radius nor the unit."""
    if not _places(db, key):
        radius, unit = b"0", b"m"
    return _within(db, key, _member_place(db, key, member), (radius, unit, *rest), stores=stores)
