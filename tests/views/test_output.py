"""Chunks of output that come late, twice or not at all become lines."""

from dataclasses import replace

from hypothesis import given
from hypothesis import strategies as st

from meshflow.protocol.requests import WriteOutput
from meshflow.views.output import ChunkDecoder, Line, LineAssembler
from tests.client.run_stories import DAG, printed


def texts(lines: list[Line]) -> list[str]:
    return [line.text for line in lines]


def test_line_is_emitted_when_complete() -> None:
    collected = LineAssembler()
    assert collected.accept([printed("put", "one\ntw")]) == [Line("main_dag:1", "put", 1, "stdout", "one", 104.0)]
    assert texts(collected.accept([printed("put", "o\n", 6)])) == ["two"]


def test_duplicate_chunk_is_printed_once() -> None:
    collected = LineAssembler()
    collected.accept([printed("put", "one\n")])
    assert collected.accept([printed("put", "one\n")]) == []
    assert collected.flush() == []


def test_out_of_order_chunk_waits_for_earlier_chunks() -> None:
    collected = LineAssembler()
    assert collected.accept([printed("put", "two\n", 4)]) == []
    assert collected.has_gaps
    assert texts(collected.accept([printed("put", "one\n")])) == ["one", "two"]
    assert not collected.has_gaps


def test_flush_skips_missing_bytes() -> None:
    collected = LineAssembler()
    collected.accept([printed("put", "three", 8)])
    assert texts(collected.flush()) == ["three"]
    assert collected.flush() == []


def test_tasks_attempts_and_streams_do_not_mix() -> None:
    collected = LineAssembler()
    error = WriteOutput(DAG, "put", 1, "stderr", 0, b"oops\n", 104.0)
    lines = collected.accept([printed("put", "a"), printed("print", "b\n"), printed("put", "c\n", attempt=2), error])
    assert [(line.task, line.attempt, line.stream, line.text) for line in lines] == [
        ("print", 1, "stdout", "b"),
        ("put", 2, "stdout", "c"),
        ("put", 1, "stderr", "oops"),
    ]


def test_progress_bar_exposes_current_state_and_emits_only_final_one() -> None:
    collected = LineAssembler()
    assert collected.accept([printed("put", "\r 0%|  |\r50%|# |")]) == []
    assert texts(collected.bars()) == ["50%|# |"]
    assert collected.accept([printed("put", "\r99%|##|\r", 16)]) == []
    assert texts(collected.bars()) == ["99%|##|"]
    assert texts(collected.accept([printed("put", "\ndone\r\nnext", 25)])) == ["99%|##|", "done"]
    assert collected.bars() == []


def test_non_utf8_bytes_are_available_as_exact_text() -> None:
    chunk = WriteOutput(DAG, "put", 1, "stdout", 0, b"Probe\xe4\nr\xc3\xa9\n", 104.0)
    first, second = LineAssembler().accept([chunk])
    assert (first.text, first.exact) == ("Probe\ufffd", "Probe\udce4")
    assert (second.text, second.exact) == ("ré", "")


def test_very_long_line_is_emitted_in_pieces() -> None:
    collected = LineAssembler()
    [piece] = collected.accept([printed("put", "x" * 70_000)])
    assert len(piece.text) == 70_000
    assert collected.flush() == []


@given(st.binary(max_size=60), st.lists(st.tuples(st.integers(0, 60), st.integers(0, 60)), max_size=8), st.randoms())
def test_any_overlapping_chunks_in_any_order_give_the_same_lines(
    data: bytes, cuts: list[tuple[int, int]], rng: object
) -> None:
    """Every byte once and in order, whatever was pushed and read in which pieces."""
    pieces = [(0, data[:30]), (min(30, len(data)), data[30:])]
    pieces += [(min(a, b, len(data)), data[min(a, b) : max(a, b)]) for a, b in cuts]
    rng.shuffle(pieces)  # type: ignore[attr-defined]
    collected = LineAssembler()
    lines = collected.accept(WriteOutput(DAG, "put", 1, "stdout", offset, piece) for offset, piece in pieces)
    lines += collected.flush()
    expected = data.split(b"\n")
    if expected[-1] == b"":
        expected.pop()
    states = [[state for state in line.split(b"\r") if state][-1:] for line in expected]
    assert texts(lines) == [b"".join(state).decode("utf-8", "replace") for state in states]


def test_line_prefix_does_not_repeat_flow_name() -> None:
    line = Line("fit:1", "put", 1, "stdout", "one", 104.0)
    assert [replace(line, flow=flow).place for flow in ("", "fit", "survey")] == [
        *("fit:1/put", "fit:1/put", "survey/fit:1/put")
    ]


def test_multibyte_character_split_across_chunks_is_decoded() -> None:
    told, arrow = ChunkDecoder(), "→".encode()
    chunks = [replace(printed("put", ""), data=data) for data in (b"a" + arrow[:1], arrow[1:] + b"\xff")]
    assert [told.text_of(each) for each in chunks] == ["a", "→\N{REPLACEMENT CHARACTER}"]
