"""Each version of Python loads None with other instructions."""

import pytest

from meshflow.processes.runner.control_flow import ControlFlow
from meshflow.tasks.signatures import returns_nothing


@pytest.mark.parametrize(
    ("body", "expected"),
    [("print(x)", True), ("return", True), ("return ''", False), ("return False", False), ("return x or None", False)],
)
def test_a_function_that_returns_only_none_is_recognized(body, expected):
    names = {}
    exec(f"def function(x): {body}", names)
    assert returns_nothing(names["function"]) is expected


@pytest.mark.parametrize(("statement", "expected"), [("await close(1)", True), ("x = await close(1)", False)])
def test_an_awaited_call_whose_result_is_dropped_is_recognized(statement, expected):
    names = {}
    exec(f"async def function(): {statement}", names)
    flow = ControlFlow(names["function"].__code__)
    (call,) = [index for index, step in enumerate(flow.steps) if step.opname == "CALL"]
    assert flow.is_discarded(call) is expected
