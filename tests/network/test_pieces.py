"""Large messages between keepers go in pieces."""

from hypothesis import given
from hypothesis import strategies as st

from meshflow.ids import NodeId
from meshflow.network.transport import Reassembler, split_message

ONE, OTHER = NodeId("1"), NodeId("2")


@given(st.binary(min_size=1), st.integers(1, 64))
def test_split_message_is_reassembled(data: bytes, max_bytes: int) -> None:
    pieces = Reassembler()
    *others, last = split_message(data, 7, max_bytes)
    assert all(pieces.add(ONE, piece) is None for piece in others)
    assert pieces.add(ONE, last) == data


def test_a_message_that_lacks_a_piece_is_forgotten() -> None:
    pieces, data = Reassembler(), b"abcdef"
    first, _, third, *rest = split_message(data, 1, 8)
    assert [pieces.add(ONE, piece) for piece in (first, third, *rest)] == [None] * 5
    assert [pieces.add(ONE, piece) for piece in split_message(data, 2, 8)][-1] == data


def test_pieces_from_different_peers_do_not_mix() -> None:
    pieces = Reassembler()
    found = [
        (pieces.add(ONE, one), pieces.add(OTHER, other))
        for one, other in zip(split_message(b"abc", 1, 8), split_message(b"xyz", 1, 8), strict=True)
    ]
    assert found[-1] == (b"abc", b"xyz")
