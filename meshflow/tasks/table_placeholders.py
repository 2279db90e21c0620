"""Operations on tables with placeholder rows (`checkpoint.py`), whose keys may be only partly known.

Invariant: a new row to which the unknown files might have contributed is made from their placeholder, and so is
blocked. In case of doubt, the operation waits for all rows, and is blocked as a whole.
"""

from collections.abc import Sequence

from meshflow.tasks.foresight import PLACEHOLDER, Late, RowsUnknown
from meshflow.tasks.table_operations import BadKeys, Operation, Pick, Table

_UNKNOWN = ...
"""Replaces a `Late` key, so that it can be compared. `foreseen` turns it back."""


def pick_with_placeholders(operation: Operation, tables: Sequence[Table]) -> tuple[Sequence[Table], list[Pick]]:
    """The tables with comparable keys, and their picks.

    Raises: as `Operation.picks`, and:
        RowsUnknown: the unknown files might belong to any row, or decide whether keys match.
    """
    comparable, uncertain = [[*table] for table in tables], set[tuple[int, int]]()
    for at, table in enumerate(tables):
        for place, row in enumerate(table):
            if PLACEHOLDER in row and (late := [name for name in operation.keys_in(at) if row.get(name) is Late]):
                comparable[at][place] = {**row, **dict.fromkeys(late, _UNKNOWN)}
                uncertain.add((at, place))
    if not uncertain:
        return tables, operation.picks(tables)
    try:
        _refuse_overlaps({operation.key_of(row, at) for at, table in enumerate(comparable) for row in table})
        picks = operation.picks(comparable)
    except BadKeys:
        raise RowsUnknown from None
    if uncertain - {(at, place) for pick in picks for at, places in enumerate(pick) for place in places}:
        raise RowsUnknown
    return comparable, picks


def _refuse_overlaps(keys: set[tuple[str, ...]]) -> None:
    """The known parts of an uncertain key must tell it from all other keys."""
    unknown = str(_UNKNOWN)
    for mask in {tuple(part == unknown for part in key) for key in keys if unknown in key}:
        for key in keys:
            masked = tuple(unknown if is_unknown else part for part, is_unknown in zip(key, mask, strict=True))
            if masked != key and masked in keys:
                raise RowsUnknown
