"""What the attempts of an earlier owner cost their tasks."""

import pytest

from tests.core.builders import ANN, BOB, started
from tests.core.driven import lost, takeover


def test_an_attempt_that_the_earlier_owner_has_never_sent_is_no_loss():
    driven = takeover(started(0))
    driven.owner.liveness.on_holding(ANN, (), 1.0)
    assert 0 not in driven.fold.started_on
    assert driven.fold.history.losses[0] == 0


@pytest.mark.parametrize(("node", "losses"), [(ANN, 1), (BOB, 2)])
def test_a_node_that_is_gone_with_the_owner_is_a_loss_only_the_first_time(node, losses):
    driven = takeover(started(0), lost(0, 1, "its node is gone"), started(0, 2, node=node))
    driven.owner.liveness.node_gone(node)
    assert driven.fold.history.losses[0] == losses
