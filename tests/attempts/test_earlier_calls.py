"""What a retry does for a called task that uses the data store, or must not be repeated."""

import pytest

from meshflow.protocol.records import State

SCRIPT = """\
from meshflow import task, workflow

@task({options})
def fit(*, store):
    {body}

@task
def caller(*, store):
    store.set("gain", {gain})
    return fit().result(), store.get("peaks")

@workflow
def flow():
    return caller()
"""


@pytest.fixture
def retried(project, client, mesh):
    def retry(body, options="", **changes):
        """The retry, and whether `fit` has run in it."""
        fields = {"body": body, "options": options, "gain": 1}
        (project / "flow.py").write_text(SCRIPT.format(**fields))
        first = mesh.finish(client.submit("flow.py", keep_data=True))
        (project / "flow.py").write_text(SCRIPT.format(**fields | changes))
        run = mesh.finish(first.retry(again="caller"))
        return run, any(each.has_executed for each in mesh.ended if each.name == "fit")

    return retry


@pytest.mark.parametrize("gain", [1, 2])
def test_it_runs_again_only_if_a_value_that_it_has_read_has_changed(retried, gain):
    run, has_run = retried("return store.get('gain')", gain=gain)
    assert (run.result()[0], has_run) == (gain, gain == 2)


@pytest.mark.parametrize("size", [1, 10_000])
def test_its_writes_are_repeated_unless_they_were_too_large_to_record(retried, size):
    run, has_run = retried(f"store.set('peaks', [bytes({size})]); store.push('peaks', 2)")
    assert (run.result()[1], has_run) == ([bytes(size), 2], size > 1)


@pytest.mark.parametrize(("gain", "state"), [(1, State.COMPLETED), (2, State.ABORTED)])
def test_with_at_most_once_a_change_aborts_the_run(retried, mesh, gain, state):
    _, has_run = retried("return store.get('gain')", "at_most_once=True", gain=gain)
    assert [each.report.state for each in mesh.ended if each.name == "fit"] == [state]
    assert not has_run
