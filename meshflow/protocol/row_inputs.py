"""The inputs of the rows of a map as plain values, for exports and searches. A label has only a part of them.

Each column is packed by itself: lines of JSON, each with a list of further cells, compressed by zlib. So a search
unpacks only the columns that it asks for, and an owner joins columns without opening them.

Invariant: all columns together fit into one entry of the log. One that is left out for this is empty.
"""

import json
import zlib
from collections.abc import Iterable, Mapping, Sequence
from itertools import islice
from typing import Any

from meshflow.labels import ELLIPSIS, values_in, whole_columns
from meshflow.protocol.records import RowInputs

_MAX_BYTES = 4 * 1024 * 1024
_MAX_COLUMN_CHARS = 32 * 1024 * 1024
_MAX_CELLS = 4_000_000
"""Further columns are left out, which bounds the time of a split."""
_LINE_CELLS = 256


def pack_inputs(columns: Mapping[str, Sequence[object]]) -> RowInputs:
    """Equally long lists, by their names, as `whole_columns` gives them."""
    whole, count = whole_columns(columns), max(map(len, columns.values()), default=0)
    packed = {name: _pack_column(cells) for name, cells in islice(whole.items(), _MAX_CELLS // max(1, count))}
    return _within_limit(dict.fromkeys(whole, b"") | packed)


def unpack_inputs(inputs: RowInputs, count: int) -> list[dict[str, Any]]:
    """The input of each of `count` rows."""
    columns = {name: unpack_column(each, count) for name, each in inputs.items()}
    return [{name: cells[place] for name, cells in columns.items()} for place in range(count)]


def _pack_column(cells: Iterable[object]) -> bytes:
    """Empty: it is too large. The rest of the cells is not read then."""
    packer, packed, chars, unread = zlib.compressobj(1), bytearray(), 0, iter(cells)
    while some := list(islice(unread, _LINE_CELLS)):
        line = json.dumps(some, separators=(",", ":")) + "\n"
        packed += packer.compress(line.encode())
        chars += len(line)
        if len(packed) > _MAX_BYTES or chars > _MAX_COLUMN_CHARS:
            return b""
    return bytes(packed + packer.flush())


def unpack_column(packed: bytes, count: int) -> list[Any]:
    """The cells of `count` rows. Those of a column that was left out are `ELLIPSIS`."""
    if not packed:
        return [ELLIPSIS] * count
    return [cell for line in zlib.decompress(packed).splitlines() for cell in json.loads(line)]


def _within_limit(inputs: RowInputs) -> RowInputs:
    """Without as many of the largest columns as it takes."""
    kept, size_bytes = dict(inputs), 0
    for name in sorted(inputs, key=lambda name: len(inputs[name])):
        size_bytes += len(inputs[name])
        if size_bytes > _MAX_BYTES:
            kept[name] = b""
    return kept


def inputs_after(earlier: RowInputs, own: RowInputs, task: str) -> RowInputs:
    """Those of a task whose rows are made from the results of rows with the `earlier` inputs."""
    joined = dict(earlier)
    for name, column in own.items():
        if joined.setdefault(name, column) != column:
            joined[f"{task}.{name}"] = column
    return _within_limit(joined)


def inputs_in_labels(labels: Iterable[str]) -> RowInputs:
    """What is known of rows that have only labels: texts, which may be shortened."""
    rows = [values_in(label) for label in labels]
    names = dict.fromkeys(name for row in rows for name in row)
    return {name: _pack_column(row.get(name, ELLIPSIS) for row in rows) for name in names}
