"""What `group`, `join`, `cross`, `where` and `concat` do with lists of rows, which are *tables* here.

An operation first *picks* the rows from which each new row is made, and then combines them. To pick, it needs only the
keys, so it can do so before the steps have run that add the other values.

Invariant: keys are compared as texts, so `1` in a workflow is `"1"` in a sheet, and not `"001"`. Only `where` takes a
number for a number.
"""

import logging
import math
from abc import ABC, abstractmethod
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from itertools import product
from typing import Any, ClassVar

from meshflow.errors import UsageError
from meshflow.labels import label_of
from meshflow.protocol.older_fields import reads_older_fields
from meshflow.tasks.foresight import PLACEHOLDER, Late, RowsUnknown
from meshflow.tasks.mapping import MAX_ROWS
from meshflow.tasks.step_rows import are_equal, column
from meshflow.volumes.keys import format_keys

_log = logging.getLogger(__name__)

Row = Mapping[str, Any]
Table = Sequence[Row]
Pick = tuple[Sequence[int], ...]
"""For each table, the places of the rows from which one new row is made."""

_MAX_NAMED = 10


class BadKeys(UsageError):
    """Rows lack a key, or their keys do not match."""


@dataclass(frozen=True, slots=True)
class Operation(ABC):
    """`keys` are the names of the values by which it picks."""

    keys: tuple[str, ...]
    verb: ClassVar[str]
    has_one_sided_rows: ClassVar[bool] = False
    """Whether a new row may come from only one of several tables."""

    @property
    def merges_columns(self) -> bool:
        """Whether the columns of several tables meet under their own names."""
        return False

    @property
    def drops_rows(self) -> bool:
        """Whether some rows may be in no pick."""
        return False

    @abstractmethod
    def picks(self, tables: Sequence[Table]) -> list[Pick]:
        """Raises:
        UsageError: keys are missing or do not match, or there would be too many rows.
        RowsUnknown: a key is `Late`.
        """

    @abstractmethod
    def combine(self, parts: Sequence[Table]) -> dict[str, Any]:
        """The new row from the rows of one pick."""

    def rows(
        self,
        tables: Sequence[Table],
        picks: Sequence[Pick],
        combine: Callable[[Sequence[Table]], dict[str, Any]] | None = None,
    ) -> list[dict[str, Any]]:
        """The new rows. `combine` replaces the method of this name."""
        combine = combine or self.combine
        return [
            combine([[table[at] for at in places] for table, places in zip(tables, pick, strict=True)])
            for pick in picks
        ]

    def can_verify(self, tables: Sequence[Table], picks: Sequence[Pick]) -> bool:
        """Whether instances would notice that a function has changed a foreseen key. None sees a dropped row."""
        return not self.drops_rows

    def makes_row(self, parts: Sequence[Table]) -> bool:
        """Whether the rows of a pick suffice, of which stopped tasks may not have made some."""
        return all(parts)

    def empty_row(self, tables: Sequence[Table]) -> Row | None:
        """What a row without a partner is combined with; None: every row has one."""
        return None

    def keys_in(self, table: int) -> tuple[str, ...]:
        """The names of its keys in the table with this number."""
        return self.keys

    def key_of(self, row: Row, table: int = 0) -> tuple[str, ...]:
        """The keys of a row as texts. Raises as `picks`."""
        return tuple([str(self._value(row, name)) for name in self.keys_in(table)])

    def _value(self, row: Row, name: str) -> Any:
        """In a group, a list of equal values counts as this value."""
        if name not in row:
            raise BadKeys(f"{self.verb} needs {name!r}, but a row has only: {', '.join(map(str, row)) or 'nothing'}")
        values = row[name] if type(row[name]) is list else [row[name]]
        if any(each is Late for each in values):
            raise RowsUnknown
        if len({*map(str, values)}) != 1:
            raise BadKeys(f"{self.verb} needs one value for {name!r}, but a row has {row[name]!r:.200}")
        return values[0]

    def _places(self, tables: Sequence[Table], table: int) -> dict[tuple[str, ...], list[int]]:
        """The rows with each key, in the order of the first ones. An empty key matches nothing."""
        found: dict[tuple[str, ...], list[int]] = {}
        for place, row in enumerate(tables[table]):
            empty = [name for name in self.keys_in(table) if _is_empty(self._value(row, name))]
            if not empty:
                found.setdefault(self.key_of(row, table), []).append(place)
            elif not self.drops_rows:
                known = {each: row[each] for each in row if row[each] is not Late}
                raise BadKeys(f"{self.verb} needs {empty[0]!r}, which is empty in the row {label_of(known, 200)}")
        return found

    def _named(self, keys: Collection[tuple[str, ...]], table: int = 0) -> str:
        texts = [
            " ".join(f"{name}={text}" for name, text in zip(self.keys_in(table), key, strict=True)) for key in keys
        ]
        return format_keys(texts, _MAX_NAMED)

    def _limit(self, count: int) -> None:
        if count > MAX_ROWS:
            raise UsageError(f"{self.verb} would give {count} rows, but a map may have {MAX_ROWS}")


def _loosely(key: Sequence[str]) -> tuple[str, ...]:
    return tuple([each.strip().casefold().lstrip("0") for each in key])


def _is_empty(value: object) -> bool:
    return value is None or str(value) == "" or (isinstance(value, float) and math.isnan(value))


@dataclass(frozen=True, slots=True)
class Group(Operation):
    """One row for each key, with a list for each other name that all its rows have."""

    verb = "group"

    def picks(self, tables: Sequence[Table]) -> list[Pick]:
        """As for all operations."""
        places = self._places(tables, 0)
        spellings: dict[tuple[str, ...], list[tuple[str, ...]]] = {}
        for key in places:
            spellings.setdefault(_loosely(key), []).append(key)
        if alike := [key for keys in spellings.values() if len(keys) > 1 for key in keys]:
            _log.warning("these groups differ only in case, spaces or leading zeros: %s", self._named(alike))
        return [(each,) for each in places.values()]

    def combine(self, parts: Sequence[Table]) -> dict[str, Any]:
        """As for all operations."""
        (rows,) = parts
        others = [name for name in rows[0] if name not in self.keys and all(name in row for row in rows)]
        return {name: self._value(rows[0], name) for name in self.keys} | {name: column(rows, name) for name in others}


def _with_other_keys(values: list[object]) -> list[object]:
    """In stores of format 11, a join has three fields, and the same keys on both sides."""
    return [values[0], *values] if len(values) == 3 else values


@reads_older_fields(_with_other_keys)
@dataclass(frozen=True, slots=True)
class Join(Operation):
    """One row for each pair with the same keys."""

    other_keys: tuple[str, ...] = ()
    """Their names in the right table."""
    names: tuple[str, str] | None = None
    """The prefixes for all names of each side, of which one may be empty. None: `left` and `right`, for the names that
    both have."""
    drops_unmatched: bool = False
    verb = "join"

    @property
    def drops_rows(self) -> bool:
        """Only if it is told to."""
        return self.drops_unmatched

    @property
    def merges_columns(self) -> bool:
        """With prefixes or other keys, the sides are different things, such as a sample and its control."""
        return self.names is None and self.keys == self.other_keys

    @property
    def sides(self) -> tuple[str, str]:
        """Its prefixes."""
        return self.names or ("left", "right")

    def keys_in(self, table: int) -> tuple[str, ...]:
        """As for all operations."""
        return self.other_keys if table else self.keys

    def picks(self, tables: Sequence[Table]) -> list[Pick]:
        """As for all operations."""
        left, right = self._places(tables, 0), self._places(tables, 1)
        alone = enumerate((left.keys() - right.keys(), right.keys() - left.keys()))
        sides = self.sides[0] or "left", self.sides[1] or "right"
        problems = [f"only the {sides[at]} rows have {self._named(keys, at)}" for at, keys in alone if keys]
        if problems and not self.drops_unmatched:
            raise BadKeys(
                f"keys of a join do not match: {'; '.join(problems)}; to leave them out, give unmatched='drop'; "
                "to keep all left rows, unmatched='keep'"
            )
        folded = {_loosely(key): key for key in right.keys() - left.keys()}
        for key in sorted(key for key in left.keys() - right.keys() if _loosely(key) in folded):
            raise BadKeys(
                f"a join has {self._named([key])} and {self._named([folded[_loosely(key)]], 1)}; use one spelling"
            )
        if problems and left and right and left.keys().isdisjoint(right):
            raise BadKeys(f"no keys of a join match: {'; '.join(problems)}")
        self._limit(sum(len(places) * len(right.get(key, ())) for key, places in left.items()))
        pairs = sorted((one, other) for key, own in left.items() for one, other in product(own, right.get(key, ())))
        return [((one,), (other,)) for one, other in pairs]

    def combine(self, parts: Sequence[Table]) -> dict[str, Any]:
        """A name whose values differ is only there with the prefixes, or with the value of the side that has none."""
        (left,), (right,) = parts
        keys = {name: self._value(left, name) for name in self.keys}
        shared = {name for name, other in zip(self.keys, self.other_keys, strict=True) if name == other}
        both, prefixed = left.keys() & right.keys(), dict[str, Any]()
        for side, own in zip(self.sides, (left, right), strict=True):
            named = [name for name in own if side and name not in shared and (name in both or self.names)]
            prefixed |= {f"{side}_{name}": own[name] for name in named}
        row = {**left, **right} if self.sides[0] else {**right, **left}
        for name in both if all(self.sides) else ():
            if left[name] is Late or right[name] is Late:
                row[name] = Late
            elif not are_equal(left[name], right[name]):
                del row[name]
        for name in (name for name in prefixed if name in row and not are_equal(row[name], prefixed[name])):
            raise UsageError(f"a join would give {name!r} twice; give it other prefixes: names=('first', 'second')")
        return keys | prefixed | row | keys


@dataclass(frozen=True, slots=True)
class LeftJoin(Join):
    """Also one row for each left row without a partner. Right rows without a partner are dropped."""

    declared: tuple[str, ...] = ()
    """The columns of the right table, in case it has no rows."""
    has_one_sided_rows = True

    def picks(self, tables: Sequence[Table]) -> list[Pick]:
        """In the order of the left rows."""
        pairs = Join.picks(self, tables)
        matched = {left[0] for left, _ in pairs}
        alone: list[Pick] = [((place,), ()) for place in range(len(tables[0])) if place not in matched]
        self._limit(len(pairs) + len(alone))
        return sorted(pairs + alone)

    def can_verify(self, tables: Sequence[Table], picks: Sequence[Pick]) -> bool:
        """Only if every right row has a partner."""
        return len({place for _, right in picks for place in right}) == len(tables[1])

    def makes_row(self, parts: Sequence[Table]) -> bool:
        """The left row suffices."""
        return bool(parts[0])

    def empty_row(self, tables: Sequence[Table]) -> Row:
        """The columns of the right table, each like an empty cell of a sheet."""
        columns = (name for row in tables[1] for name in row if name != PLACEHOLDER)
        return dict.fromkeys(columns if tables[1] else self.declared, "")


@dataclass(frozen=True, slots=True)
class Concat(Operation):
    """The rows of all tables, one table after the other."""

    verb = "concat"
    has_one_sided_rows = True

    def picks(self, tables: Sequence[Table]) -> list[Pick]:
        """As for all operations."""
        self._limit(sum(map(len, tables)))
        return [
            tuple((place,) if other == at else () for other in range(len(tables)))
            for at, table in enumerate(tables)
            for place in range(len(table))
        ]

    def makes_row(self, parts: Sequence[Table]) -> bool:
        """Only one table has the row."""
        return any(parts)

    def combine(self, parts: Sequence[Table]) -> dict[str, Any]:
        """As for all operations."""
        return next(dict(row) for rows in parts for row in rows)


@dataclass(frozen=True, slots=True)
class Cross(Operation):
    """One row for each combination. The last table changes fastest."""

    verb = "cross"

    @property
    def merges_columns(self) -> bool:
        """It has no prefixes."""
        return True

    def picks(self, tables: Sequence[Table]) -> list[Pick]:
        """As for all operations."""
        self._limit(math.prod(map(len, tables)))
        return [tuple(zip(places)) for places in product(*[range(len(table)) for table in tables])]

    def combine(self, parts: Sequence[Table]) -> dict[str, Any]:
        """As for all operations."""
        row: dict[str, Any] = {}
        for (own,) in parts:
            if twice := row.keys() & own.keys():
                raise UsageError(f"cross would give {min(twice)!r} twice, because the rows have it; use another name")
            row |= own
        return row


@dataclass(frozen=True, slots=True)
class Where(Operation):
    """The rows that have one of the `wanted` values for each key."""

    wanted: tuple[tuple[Any, ...], ...] = ()
    allows_empty: bool = False
    verb = "where"

    @property
    def drops_rows(self) -> bool:
        """That is what it is for."""
        return True

    def picks(self, tables: Sequence[Table]) -> list[Pick]:
        """As for all operations."""
        (table,) = tables
        places = list(range(len(table)))
        for name, wanted in zip(self.keys, self.wanted, strict=True):
            fitting = self._fitting(table, name, wanted)
            places = [place for place in places if fitting[place]]
        if table and not places and not self.allows_empty:
            raise BadKeys(
                f"no row has {self._named([tuple([' or '.join(map(str, each)) for each in self.wanted])])}; there are "
                f"{self._named({*map(self.key_of, table)})}; if there may be none, write allow_empty=True"
            )
        return [((place,),) for place in places]

    def _fitting(self, table: Table, name: str, wanted: Sequence[Any]) -> list[bool]:
        values = [self._value(row, name) for row in table]
        texts = {*map(str, values)}
        matches = [{text for text in texts if means(text, each)} for each in wanted]
        fitting = set().union(*matches)
        for text in sorted(texts - fitting):
            if any(means(text.strip().replace(",", ".").casefold(), _folded(each)) for each in wanted):
                raise BadKeys(f"a row has {name}={text!r}, which where({name}=...) has in another spelling; use one")
        unused = [each for each, own in zip(wanted, matches, strict=True) if not own]
        if unused and fitting and not self.allows_empty:
            raise BadKeys(f"no row has {name}={unused[0]}; if there may be none, write allow_empty=True")
        return [str(each) in fitting for each in values]

    def combine(self, parts: Sequence[Table]) -> dict[str, Any]:
        """As for all operations."""
        return dict(parts[0][0])


def means(text: str, wanted: object) -> bool:
    """Whether a value with this text is the wanted one. A number, True or False may be written in any way."""
    if isinstance(wanted, bool):
        return text.casefold() == str(wanted).casefold()
    if isinstance(wanted, int | float):
        with suppress(ValueError):
            return (int(text) if text.isdigit() else float(text)) == wanted
    return text == str(wanted)


def _folded(wanted: object) -> object:
    return wanted.strip().replace(",", ".").casefold() if isinstance(wanted, str) else wanted
