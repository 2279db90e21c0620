"""What `result` and `timeline` print."""

from collections.abc import Mapping

import click
import pytest

from meshflow.cli.commands.timeline import bars, trace
from meshflow.cli.results import print_result
from meshflow.jsonable import jsonable
from meshflow.views.timeline import Span


class Table:
    """As pandas has one."""

    columns = ("x",)

    def to_string(self) -> str:
        return "x\n1"

    def to_dict(self, orient: str) -> list[Mapping[str, int]]:
        assert orient == "records"
        return [{"x": 1}]


@pytest.mark.parametrize(
    ("value", "text"),
    [
        ("two\nlines", "two\nlines"),
        ({"peak": 1.5, "n": 3}, "peak  1.5\nn     3"),
        ([{"x": 1, "y": 2}, {"x": 10}], "x   y\n1   2\n10"),
        ([1, 2], "[1, 2]"),
        (Table(), "x\n1"),
        (None, "None"),
    ],
)
def test_result_is_printed_human_readable(value: object, text: str, capsys: pytest.CaptureFixture[str]) -> None:
    print_result(value)
    assert capsys.readouterr().out == f"{text}\n"


def test_jsonable_converts_values_and_falls_back_to_text() -> None:
    assert jsonable({"a": (1, 2), 3: {"x"}}) == {"a": [1, 2], "3": ["x"]}
    assert jsonable(Table()) == [{"x": 1}]
    assert jsonable([object]) == ["<class 'object'>"]


SPANS = [Span("d:1", "a", 1, "lab1", "failed", 100.0, 101.0), Span("d:1", "a", 2, "lab2", "succeeded", 101.0, 104.0)]


def test_timeline_bars_span_attempt_start_to_end() -> None:
    first, second = map(click.unstyle, bars(SPANS, 100.0, 71))
    assert first == f"a              lab1  {'█' * 8}{' ' * 24}  1.000 s  failed"
    assert second == f"a (attempt 2)  lab2  {' ' * 8}{'█' * 24}  3.000 s"


def test_a_trace_has_a_process_for_each_node() -> None:
    events = trace(SPANS)["traceEvents"]
    assert isinstance(events, list)
    assert [each["args"]["name"] for each in events if each["ph"] == "M"] == ["lab1", "lab2"]
    assert [(each["name"], each["pid"], each["ts"], each["dur"]) for each in events if each["ph"] == "X"] == [
        ("a", 1, 100_000_000, 1_000_000),
        ("a", 2, 101_000_000, 3_000_000),
    ]
