"""Describes the tables and models of SQLAlchemy by what they declare.

Their pickles cannot be used. They contain addresses, caches that fill with use, and sets whose elements lead back to
the same sets.
"""

import inspect
import os
import sys
from pathlib import Path
from typing import Any

from meshflow.interpreter import byte_code


def substitute(obj: Any) -> tuple[object, ...] | None:
    """What describes this object of SQLAlchemy; None: its pickle does."""
    core, orm = sys.modules["sqlalchemy"], sys.modules.get("sqlalchemy.orm")
    if isinstance(obj, core.MetaData):
        return obj.schema, sorted(obj.tables.items())
    if isinstance(obj, core.Table):
        return obj.fullname, [*map(_column, obj.columns)], sorted(map(_constraint, (*obj.constraints, *obj.indexes)))
    if isinstance(obj, core.Column) and obj.table is not None:
        return obj.table, obj.key
    if orm is None:
        return None
    if isinstance(obj, orm.Mapper):  # Relationships have too many options to list, so the file of the model counts.
        return obj.class_, obj.local_table, _digest_of_file(obj.class_)
    if isinstance(obj, orm.registry):
        return obj.metadata, sorted(obj.mappers, key=lambda mapper: mapper.class_.__qualname__)
    if isinstance(obj, orm.ClassManager):
        return (obj.class_,)
    if isinstance(obj, orm.InstrumentedAttribute):
        return obj.class_, obj.key
    return None


def _column(column: Any) -> tuple[object, ...]:
    defaults = (column.default, column.onupdate, column.server_default, column.server_onupdate)
    values = [getattr(each, "arg", getattr(each, "sqltext", None)) for each in defaults]
    options = (column.primary_key, column.nullable, column.autoincrement)
    return column.key, str(column.name), type(column.type), repr(column.type), options, values


def _constraint(constraint: Any) -> str:
    targets = [(each.target_fullname, each.ondelete, each.onupdate) for each in getattr(constraint, "elements", ())]
    condition = str(getattr(constraint, "sqltext", ""))
    is_unique = getattr(constraint, "unique", None)
    return repr((type(constraint).__name__, constraint.columns.keys(), targets, condition, is_unique))


def _digest_of_file(model: type) -> bytes:
    """A model whose file cannot be read always counts as changed."""
    try:
        return byte_code.digest_of_source(Path(inspect.getfile(model)).read_bytes())
    except (OSError, TypeError):
        return os.urandom(16)
