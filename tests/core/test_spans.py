"""The switch for traces, and the span in which a run begins."""

import pytest

from meshflow.core.spans import Parent, is_on, parent_of, parse_traceparent
from tests.client.run_stories import RUN

GIVEN = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"
THERE = {"OTEL_EXPORTER_OTLP_ENDPOINT": "http://127.0.0.1:1"}


def test_a_traceparent_is_read_and_written() -> None:
    assert str(parse_traceparent(GIVEN)) == GIVEN
    assert parse_traceparent(GIVEN[:-1] + "0") == Parent(0x0AF7651916CD43DD8448EB211C80319C, 0xB7AD6B7169203331, False)


@pytest.mark.parametrize(
    "text", ["", "hello", GIVEN[:-1], GIVEN.replace("af", "xy"), "ff" + GIVEN[2:], GIVEN[:36] + "0" * 16 + "-01"]
)
def test_trace_id_derives_from_run_id_without_valid_traceparent(text: str) -> None:
    parent = parent_of(RUN, text)
    assert (f"{parent.trace:032x}"[:24], parent.span, parent.is_sampled) == (RUN, 0, True)


def test_traces_are_off_unless_the_variables_ask_for_otlp() -> None:
    assert is_on(THERE)
    assert is_on({"OTEL_TRACES_EXPORTER": "console, otlp"})
    assert not is_on({"OTEL_SERVICE_NAME": "lab"})
    assert not is_on({**THERE, "OTEL_SDK_DISABLED": "True"})
    assert not is_on({**THERE, "OTEL_TRACES_EXPORTER": "none"})
