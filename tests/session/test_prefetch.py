"""Which early downloads count as the result of a run."""

import threading
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from meshflow.core.run.task_table import TaskView
from meshflow.protocol.client_messages import PendingResult
from meshflow.protocol.keys import value_key
from meshflow.session.runs.prefetch import Prefetch
from tests.core.builders import ANN, RUN, attempt

FIRST = value_key(attempt(1, 1), persist=True)
SECOND = value_key(attempt(1, 2), persist=True)
OTHER_TASK = value_key(attempt(0), persist=True)


def downloaded(*keys, download=lambda result, *_, **__: f"value of {result.key}"):
    """A `Prefetch` that has finished with these announcements."""
    run = Mock()
    run.follow().view.dags = {"d:1": SimpleNamespace(result="fit", tasks=[TaskView("load"), TaskView("fit")])}
    run.follow().mesh._fetcher().prefetch = download
    prefetch = Prefetch(run, None, None)
    before = {*threading.enumerate()}
    for key in keys:
        prefetch.add(PendingResult(RUN, key, 1, ANN, "another host", ANN))
    for thread in {*threading.enumerate()} - before:
        if thread.name == "meshflow-prefetch":
            thread.join()
    return prefetch


@pytest.mark.parametrize("announced", [[SECOND], [FIRST, SECOND]])
def test_only_the_last_announced_value_is_kept_and_only_for_its_own_attempt(announced):
    assert downloaded(*announced).take(RUN, SECOND) == f"value of {SECOND}"
    assert downloaded(*announced).take(RUN, FIRST) is None


def test_the_values_of_other_tasks_are_not_downloaded():
    assert downloaded(OTHER_TASK).take(RUN, OTHER_TASK) is None


@pytest.mark.parametrize("error", [OSError, MemoryError])
def test_a_failed_download_is_no_error(error):
    assert downloaded(FIRST, download=Mock(side_effect=error)).take(RUN, FIRST) is None
