"""A map reads a generator whole, and says so if that takes much memory."""

import pytest

from meshflow.tasks.call_values import as_generated

np = pytest.importorskip("numpy")

FRAME = np.zeros(2**24, np.uint8)


@pytest.mark.parametrize("element", [FRAME[1:], ("name", FRAME), FRAME.tobytes()], ids=["view", "pair", "bytes"])
@pytest.mark.parametrize(("count", "warning_count"), [(3, 0), (20, 1)])
def test_only_a_large_generator_gets_a_warning(caplog, element, count, warning_count):
    assert len(as_generated(element for _ in range(count))) == count
    assert len(caplog.records) == warning_count
