"""Which of the files in the lists of a step one of its rows may need (`implicit_inputs.py`).

A list that has the input of a row is taken for a list of all rows. Each row would otherwise depend on all of them.
"""

import posixpath
from collections import Counter
from collections.abc import Collection, Sequence

_MAX_SHARED = 10
"""So many files of one kind may be meant for all rows, as a mask is. More probably belong to single rows."""


def for_row(listed: Sequence[str], own: Collection[str]) -> tuple[list[str], list[str]]:
    """The files that a row gets, and those that it may miss. `own` are its inputs among the files in the lists."""
    if not own:
        return [*listed], []
    others = {key: _kind(key) for key in of_other_kinds(listed, own)}
    counts = Counter(others.values())
    shared = [key for key, kind in others.items() if counts[kind] <= _MAX_SHARED]
    return shared, [key for key, kind in others.items() if counts[kind] > _MAX_SHARED]


def of_other_kinds(listed: Sequence[str], own: Collection[str]) -> list[str]:
    """The files of a list that are not the inputs of other rows."""
    of_rows = {*map(_kind, own)}
    return [key for key in listed if _kind(key) not in of_rows]


def _kind(key: str) -> tuple[str, str]:
    """The folder at the top, and the suffix."""
    return posixpath.dirname(key).partition("/")[0], posixpath.splitext(key)[1]
