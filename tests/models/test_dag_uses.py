"""The use of a call is read from bytecode, which differs between the versions of Python."""

import sys
from unittest.mock import MagicMock

import pytest

from meshflow.models import Dag
from meshflow.models.dag_uses import Use, use_of_call


@pytest.mark.parametrize(
    ("body", "use"),
    [
        ("return inner(1).tasks", Use.DAG),
        ("inner(n=1).check()", Use.DAG),
        ("dag = inner(); dag.edges; return dag", Use.DOUBTFUL_DAG),
        ("dag = inner(*()); return other, dag.tasks", Use.DAG),
        ("return isinstance(inner(), Dag)", Use.DAG),
        ("dag = inner(); return dag.name", Use.DOUBTFUL_DAG),
        ("print(other, inner())", Use.DOUBTFUL_DAG),
        ("dag = inner(); return str(dag)", Use.DOUBTFUL_DAG),
        ("return f'{inner()}'", Use.DOUBTFUL_DAG),
        ("return f'{inner()!r}'", Use.UNKNOWN),
        ("print(other(inner()))", Use.UNKNOWN),
        ("str(other).__eq__(inner())", Use.UNKNOWN),
        ("inner()", Use.HANDLE),
        ("call = inner(); call.name; other.tasks; return call.result()", Use.HANDLE),
        ("call = inner(); return call, other.tasks", Use.UNKNOWN),
        ("call = inner(); call.name; return call", Use.UNKNOWN),
        ("other.tasks; other = inner(); return other", Use.UNKNOWN),
        ("call = other; call.tasks; call = inner(); return call", Use.UNKNOWN),
        ("other(inner())", Use.UNKNOWN),
    ],
)
def test_use_of_a_call(body, use):
    found = set()
    value = MagicMock()

    class Workflow:
        def __call__(self, n=0):
            frame = sys._getframe(1)
            found.add(use_of_call(frame.f_code, frame.f_lasti))
            return value

    names = {"inner": Workflow(), "Dag": Dag}
    exec(f"def function(other): {body}", names)
    for _ in range(100):  # The interpreter rewrites code that runs often.
        names["function"](value)
    assert found == {use}
