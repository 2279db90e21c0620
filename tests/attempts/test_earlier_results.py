"""The four sources of earlier results against each kind of change. Plain Python is the reference."""

import shutil
from typing import NamedTuple

import pytest

from meshflow.attempts.reuse import Reason
from meshflow.protocol.outcome_adapter import read_outcome
from meshflow.protocol.outcomes import Topic

SCRIPT = """\
from pathlib import Path
from meshflow import task, workflow
from meshflow.volumes import Volume

@task
def measure():
    return {number}

@task({options})
def fit(x{parameters}):
    import fitter
    {write}
    return [x * {factor}, Path({gain!r}).read_text(), fitter.VERSION]

@task
def as_list(x):
    return [x]

@task
def caller():
    return fit(measure()).result()

@workflow(volume=Volume("lab", str(Path(__file__).parent)))
def flow():
    return {body}
"""


class Source(NamedTuple):
    body: str
    repeated: str = ""
    """The task that a retry must repeat so that `fit` uses this source. Empty: the workflow is submitted again."""
    options: str = ""
    parameters: str = ""
    write: str = ""


SOURCES = {
    "cache": Source("fit(measure())", options="cache=True"),
    "receipt": Source("fit(x=measure())", "", "cache=True, outputs={'out': 'fit.txt'}", ", out", "Path(out).touch()"),
    "earlier row": Source("fit.map(as_list(measure()))[0]", "as_list"),
    "earlier call": Source("caller()", "caller"),
}

FIRST = {"number": 3, "factor": 2, "gain": "low", "version": "1.0"}
NONE = Reason.NO_RESULT
KEY = Reason.KEY
DEPENDENCY = Reason.DEPENDENCY
VERSIONS = Reason.VERSIONS
NOT_OFFERED = None

CHANGES = {
    # What changes, and why each of the sources then has no result that holds.
    "code": ({"factor": 5}, [NONE, KEY, NOT_OFFERED, KEY]),
    "input": ({"number": 4}, [NONE, KEY, NONE, KEY]),
    "file": ({"gain": "top"}, [DEPENDENCY] * 4),
    "package": ({"version": "2.0"}, [VERSIONS] * 4),
}


def plain(number, factor, gain, version):
    return [number * factor, gain, version]


def install(site, version):
    shutil.rmtree(site)
    (site / f"fitter-{version}.dist-info").mkdir(parents=True)
    (site / "fitter.py").write_text(f"VERSION = {version!r}\n")


class Study:
    """A workflow that has run once."""

    def __init__(self, source, project, client, site):
        self.source = SOURCES[source]
        self.project = project
        self.client = client
        self.site = site
        self.write(**FIRST)
        self.first = client.mesh.finish(client.submit("flow.py"))
        assert self.first.result() == plain(**FIRST)

    def write(self, number, factor, gain, version):
        file = self.project.with_name("gain.txt")
        file.write_text(gain)
        text = SCRIPT.format(number=number, factor=factor, gain=str(file), **self.source._asdict())
        (self.project / "flow.py").write_text(text)
        install(self.site, version)

    def run_again(self, changes, **options):
        """The result, and the attempt at `fit`."""
        self.write(**FIRST | changes)
        if self.source.repeated:
            run = self.first.retry(again=self.source.repeated, **options)
        else:
            run = self.client.submit("flow.py", **options)
        result = self.client.mesh.finish(run).result()
        return result, [each for each in self.client.mesh.ended if each.name.startswith("fit")][-1]


@pytest.fixture
def site(tmp_path, monkeypatch):
    site = tmp_path / "site-packages"
    site.mkdir()
    monkeypatch.syspath_prepend(site)
    return site


@pytest.fixture(params=SOURCES)
def study(request, project, client, site):
    return Study(request.param, project, client, site)


@pytest.mark.parametrize("change", CHANGES)
def test_a_change_runs_the_task_again(study, change):
    changes, reasons = CHANGES[change]
    reason = reasons[[*SOURCES.values()].index(study.source)]
    result, attempt = study.run_again(changes, remake=change == "package")
    assert result == plain(**FIRST | changes)
    assert attempt.has_executed
    assert [miss.reason for miss in attempt.misses] == ([] if reason is NOT_OFFERED else [reason])


HARMLESS = {
    "nothing": ({}, []),
    "the same compiled code": ({"factor": "(20 - 18)"}, []),
    "package": ({"version": "2.0"}, ["fitter 1.0 (now 2.0)"]),
}


@pytest.mark.parametrize(("changes", "told"), HARMLESS.values(), ids=HARMLESS)
def test_otherwise_the_result_holds_and_other_versions_are_named(study, changes, told):
    result, attempt = study.run_again(changes)
    assert result == plain(**FIRST)
    assert not attempt.has_executed
    assert [note.detail for note in read_outcome(attempt.report).notes if note.topic is Topic.VERSIONS] == told


OVERWRITING = """\
from meshflow.models import Dag
from meshflow.tasks import FunctionTask

def calibrate(x):
    import fitter
    return x + 1

main = Dag("main")
main.define({FunctionTask("measure", lambda: 1, arg="x"): FunctionTask("fit", calibrate, arg="x", cache=True)})
"""


def test_a_rejected_result_does_not_become_the_input_of_its_task(project, client, mesh, site):
    (project / "flow.py").write_text(OVERWRITING)
    for version in ("1.0", "2.0"):
        install(site, version)
        assert mesh.finish(client.submit("flow.py", remake=True)).result("fit")["x"] == 2
        assert mesh.ended[-1].has_executed


ROWS = """\
from meshflow import task, workflow

@task(cache={cache})
def add(x):
    return x + 1

@task
def numbers():
    return {numbers}

@task
def caller():
    return add.map(add.map({numbers}))

@workflow
def flow():
    return {body}
"""


@pytest.mark.parametrize(
    ("body", "cache"),
    [("add.map(add.map(numbers()))", True), ("add.map(add.map(numbers()))", False), ("caller()", False)],
    ids=["cache", "earlier row", "earlier call"],
)
def test_only_new_rows_run_when_the_list_changes(project, client, mesh, body, cache):
    run = None
    for numbers, new_count in (([10, 30], 2), ([30, 5, 10], 1), ([10], 0)):
        (project / "flow.py").write_text(ROWS.format(cache=cache, numbers=numbers, body=body))
        run = mesh.finish(client.submit("flow.py") if cache or run is None else run.retry())
        assert run.result() == [x + 2 for x in numbers]
        assert sum(each.has_executed for each in mesh.ended if each.name.startswith("add")) == 2 * new_count


def test_a_task_does_not_run_on_data_that_has_taken_half_a_result(project, client, mesh, site, monkeypatch):
    def fail(data):
        raise OSError("no memory file")

    (project / "flow.py").write_text(OVERWRITING)
    install(site, "1.0")
    mesh.finish(client.submit("flow.py"))
    monkeypatch.setattr("meshflow.attempts.cache.dump_data", fail)
    mesh.finish(client.submit("flow.py"))
    assert not mesh.ended[-1].has_executed
    assert "no memory file" in mesh.ended[-1].report.reason
