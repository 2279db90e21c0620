"""What is remembered of late."""

from meshflow.core.worker.recent import Recent


def test_least_recently_noted_key_is_evicted_first() -> None:
    recent: Recent[str, int] = Recent(2)
    for key, value in (("a", 1), ("b", 2), ("a", 3), ("c", 4)):
        recent.note(key, value)
    assert len(recent) == 2
    assert (recent.get("a", 0), recent.get("b", 0), recent.get("c", 0)) == (3, 0, 4)
    assert ("a" in recent, "b" in recent) == (True, False)
