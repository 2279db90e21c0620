"""Which jobs may end in the node's own Python, before their environment is built."""

from types import SimpleNamespace

import pytest

from meshflow.attempts.attempt import AttemptEnd
from meshflow.processes.runner import unbuilt
from meshflow.protocol.directives import Directives
from meshflow.protocol.outcomes import PLAIN
from meshflow.protocol.profile import Profile
from meshflow.protocol.records import State


@pytest.mark.parametrize(
    ("state", "packages", "runs_functions", "may_end"),
    [
        (State.COMPLETED, {"pathlib", "meshflow"}, True, True),
        (State.COMPLETED, {"pathlib", "numpy"}, True, False),
        (State.COMPLETED, {"numpy"}, False, True),
        (State.QUEUED, set(), False, False),
    ],
)
def test_work_and_values_of_other_packages_need_the_environment(state, packages, runs_functions, may_end, monkeypatch):
    monkeypatch.setattr(unbuilt, "unpickled_packages", lambda: packages)  # Its audit hook could not be removed.
    job = SimpleNamespace(profile=Profile(runs_functions=runs_functions).encoded())
    ended = AttemptEnd(state, PLAIN, b"value", None)
    assert unbuilt.checked(ended, job) is (ended if may_end else unbuilt.NEEDS_ENVIRONMENT)


def test_no_function_runs_outside_its_environment(single, tmp_path):
    end = single.run(lambda *_: (tmp_path / "ran").touch(), directives=Directives(is_unbuilt=True))
    assert end.state is State.FAILED
    assert not (tmp_path / "ran").exists()
