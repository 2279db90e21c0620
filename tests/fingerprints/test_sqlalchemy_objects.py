"""A task that uses a table or a model is unchanged until its declaration is edited."""

import pytest

from meshflow.fingerprints.fingerprint import Fingerprints
from meshflow.models.workflow import Workflow

pytest.importorskip("sqlalchemy")

DATABASE = """
import uuid
import sqlalchemy as sa
from sqlalchemy import orm
from settings import BASE

engine = sa.create_engine("sqlite://")
metadata = sa.MetaData()
users = sa.Table("users", metadata, sa.Column("id", sa.Integer, primary_key=True), sa.Column("age", sa.Integer))
events = sa.Table(
    "events",
    metadata,
    sa.Column("id", sa.Uuid, primary_key=True, default=uuid.uuid4),
    sa.Column("user", sa.ForeignKey("users.id"), index=True),
    sa.Column("at", sa.DateTime, server_default=sa.func.now()),
    sa.Column("weight", sa.Integer, default=BASE),
)

class Base(orm.DeclarativeBase):
    pass

class Order(Base):
    __tablename__ = "orders"
    id: orm.Mapped[int] = orm.mapped_column(primary_key=True)
    cents: orm.Mapped[int] = orm.mapped_column(default=BASE)
    items: orm.Mapped[list["Item"]] = orm.relationship(order_by="Item.id")

class Item(Base):
    __tablename__ = "items"
    id: orm.Mapped[int] = orm.mapped_column(primary_key=True)
    order = orm.mapped_column(sa.ForeignKey("orders.id"))
"""

SCRIPT = """
from database import Order, engine, events
from meshflow import task, workflow

@task
def table():
    return engine, events.insert()

@task
def model():
    return engine, Order()

@workflow
def main():
    table()
    model()
"""


def fingerprints_in(folder, old="", new=""):
    for name, text in (("flow", SCRIPT), ("database", DATABASE), ("settings", "BASE = 10")):
        (folder / f"{name}.py").write_text(text.replace(old, new))
    workflow = Workflow()
    workflow.load(str(folder / "flow.py"))
    with workflow.script.import_context():
        return {task.name: Fingerprints().of(task).digest for task in workflow.make_dags({})["main"].tasks}


@pytest.mark.parametrize(
    ("old", "new", "changed"),
    [
        ("", "", set()),
        ("BASE = 10", "BASE = 200", {"table", "model"}),
        ("uuid.uuid4", "lambda: uuid.uuid1()", {"table", "model"}),
        ('order_by="Item.id"', 'order_by="Item.order"', {"model"}),
    ],
)
def test_only_an_edit_changes_the_fingerprint(tmp_path, old, new, changed):
    before = fingerprints_in(tmp_path)
    after = fingerprints_in(tmp_path, old, new)
    assert all(before.values())
    assert {name for name in before if before[name] != after[name]} == changed
