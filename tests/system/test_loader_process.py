"""The loader of a schedule runs its script in a forked task process, and each run is still like a new `submit`."""

import sys

import pytest

from meshflow.client.load_task import LoadScript, with_loader
from meshflow.models.workflow import Workflow
from meshflow.packing.submission import pack
from meshflow.protocol.records import State
from tests.system.real_mesh import RealMesh, eventually, finish

pytestmark = pytest.mark.system

PACKAGE = "import os\nIMPORTER, MODE, VERSION, seen = os.getpid(), os.environ.get('MODE'), {}, []"

SCRIPT = """
import os
from pathlib import Path
from meshflow import task, workflow
{before}
import instrument
{after}
instrument.seen.append(1)
TOP = dict(pid=os.getpid(), importer=instrument.IMPORTER, mode=instrument.MODE, version=instrument.VERSION)
TOP["seen"] = len(instrument.seen)

@task
def tell(top):
    return dict(top, seen_by_task=len(instrument.seen))

@workflow
def flow():
    return tell(TOP)
"""
COMPUTED = "os.environ['MODE'] = Path('mode').read_text()"


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    (folder := tmp_path_factory.mktemp("loader") / "site-packages").mkdir()
    (folder / "instrument.py").write_text(PACKAGE.format(1))
    return folder


@pytest.fixture(scope="module")
def node(site):
    mesh = RealMesh(site.parent / "mesh", environment={"PYTHONPATH": str(site)})
    try:
        mesh.start("a")
        mesh.await_ready("a")
        yield mesh
    finally:
        mesh.close()


@pytest.fixture
def scheduled(node, site, tmp_path, monkeypatch):
    """Makes a function that starts one run of a schedule of the script."""
    monkeypatch.syspath_prepend(site)
    monkeypatch.chdir(tmp_path)
    (tmp_path / "mode").write_text("first")

    def schedule(before="", after="", text=SCRIPT):
        (script := tmp_path / "flow.py").write_text(text.format(before=before, after=after))
        packed = with_loader(pack(Workflow.from_name(str(script))), {})
        return lambda: client.submit_packed(packed)

    with node.connect() as client:
        yield schedule
    sys.modules.pop("instrument", None)


@pytest.mark.parametrize(("before", "after"), [("", ""), ("os.environ['MODE'] = 'fixed'", ""), ("", COMPUTED)])
def test_packages_are_imported_in_advance_and_runs_share_no_state(scheduled, before, after):
    start = scheduled(before, after)
    for found in (start().result(), start().result()):
        assert found["importer"] != found["pid"]
        assert (found["seen"], found["seen_by_task"]) == (1, 0)
        assert not before or found["mode"] == "fixed"


@pytest.mark.parametrize("before", [COMPUTED, "import prepare", f"if Path('late').exists(): {COMPUTED}"])
def test_package_is_imported_with_the_variable_that_each_run_computes(scheduled, tmp_path, before):
    (tmp_path / "prepare.py").write_text(f"import os\nfrom pathlib import Path\n{COMPUTED}")
    start = scheduled(before)
    start().result()
    (tmp_path / "late").touch()
    (tmp_path / "mode").write_text("second")
    assert start().result()["mode"] == "second"


def test_schedule_of_an_earlier_version_imports_its_packages_in_each_run(scheduled, monkeypatch):
    monkeypatch.setattr(LoadScript, "with_imports", lambda _, profile, __: profile)
    start = scheduled()
    for found in (start().result(), start().result()):
        assert found["importer"] == found["pid"]


def test_upgraded_package_is_noticed(scheduled, site):
    start = scheduled()
    assert start().result()["version"] == 1
    (site / "instrument.py").write_text(PACKAGE.format(22))
    assert start().result()["version"] == 22


@pytest.mark.parametrize("fault", ["os._exit(3)", "__import__('time').sleep(600)"], ids=["crash", "hang"])
def test_fault_of_the_script_hurts_only_its_run(scheduled, tmp_path, fault):
    start = scheduled(after=f"if Path('bad').exists(): os.remove('bad'); {fault}")
    (tmp_path / "bad").touch()
    bad = start()
    eventually(lambda: not (tmp_path / "bad").exists(), "the script has begun")
    assert start().result()["seen"] == 1
    if "sleep" in fault:
        bad.cancel()
    assert finish(bad) is (State.CANCELLED if "sleep" in fault else State.FAILED)


def test_module_of_the_user_replaces_a_package_that_the_loader_has(scheduled, tmp_path):
    (tmp_path / "yaml.py").write_text("OWN = 1")
    start = scheduled("from yaml import OWN")
    finish(start())
    (tmp_path / "yaml.py").unlink()
    assert finish(start()) is State.COMPLETED


SETTINGS = """
import dataclasses, logging, os, random, uuid, warnings
from os import getcwd, stat
from os.path import join
import numpy as np
from meshflow import task, workflow
import prepare

logging.basicConfig(level=logging.DEBUG, format="own %(message)s")
np.seterr(divide="raise")
random.seed(3)

@dataclasses.dataclass
class Point:
    x: float

@task(cache=True)
def kept(point):
    return join("a", uuid.uuid4().hex)

@task
def tell(value):
    logging.debug("line")
    return value, np.geterr(), random.random(), repr(warnings.filters[0]), stat(getcwd()).st_ino

@workflow
def flow():
    return tell(kept(Point(random.random())))
"""


def test_scheduled_run_has_the_settings_and_the_cached_results_of_submit(scheduled, node, tmp_path):
    (tmp_path / "prepare.py").write_text("import warnings\nwarnings.filterwarnings('error', 'own')")
    run = scheduled(text=SETTINGS)()
    found = run.result()
    assert "own line" in [line.text for line in run.logs()]
    assert run.session.run(node.cli("submit", "flow.py", cwd=tmp_path).stdout.strip()).result() == found
