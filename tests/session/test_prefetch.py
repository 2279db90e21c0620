"""Which early downloads count as the result of a run."""

import threading
from types import SimpleNamespace
from unittest.mock import Mock, patch

import pytest

from meshflow.core.run.task_table import TaskView
from meshflow.protocol.client_messages import PendingResult
from meshflow.protocol.keys import value_key
from meshflow.session.connection import downloads
from meshflow.session.runs.prefetch import Prefetch
from meshflow.system.memory_file import write_memory_file
from tests.core.builders import ANN, RUN, attempt

FIRST = value_key(attempt(1, 1), persist=True)
SECOND = value_key(attempt(1, 2), persist=True)
OTHER_TASK = value_key(attempt(0), persist=True)


def downloaded(*keys, download=lambda mesh, result, aborted: write_memory_file([result.key.encode()])):
    """A `Prefetch` that has finished with these announcements."""
    run = Mock()
    run.follow().view.dags = {"d:1": SimpleNamespace(result="fit", tasks=[TaskView("load"), TaskView("fit")])}
    prefetch = Prefetch(run, None, None)
    before = {*threading.enumerate()}
    with patch.object(downloads, "prefetch", download):
        for key in keys:
            prefetch.add(PendingResult(RUN, key, 1, ANN, "another host", ANN))
        for thread in {*threading.enumerate()} - before:
            if thread.name == "meshflow-prefetch":
                thread.join()
    return prefetch


@pytest.mark.parametrize("announced", [[SECOND], [FIRST, SECOND]])
def test_only_the_last_announced_value_is_kept_and_only_for_its_own_attempt(announced):
    assert downloaded(*announced).take(RUN, SECOND) == SECOND.encode()
    assert downloaded(*announced).take(RUN, FIRST) is None


def test_the_values_of_other_tasks_are_not_downloaded():
    assert downloaded(OTHER_TASK).take(RUN, OTHER_TASK) is None


@pytest.mark.parametrize("error", [OSError, MemoryError])
def test_a_failed_download_is_no_error(error):
    assert downloaded(FIRST, download=Mock(side_effect=error)).take(RUN, FIRST) is None
