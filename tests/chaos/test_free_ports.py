"""The ports that a lab chooses for its nodes before any of them listens."""

from meshflow.testing.lab import nodes


def test_a_port_is_not_chosen_again_soon() -> None:
    """Among 500 independent choices, a repetition is almost certain."""
    assert len({nodes.free_port() for _ in range(500)}) == 500
