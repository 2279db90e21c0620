"""Programs and pickles that know a module under an earlier name find it."""

import pickle
import subprocess
import sys
from importlib import import_module

import pytest

from meshflow.moved import new_name
from tests.patience import PATIENCE_S
from tests.source_tree import ROOT, modules

EARLIER = (
    *("meshflow.settings", "meshflow.run_handle", "meshflow.local_mesh", "meshflow.wire", "meshflow.cron"),
    *("meshflow.core.graph", "meshflow.core.messages", "meshflow.core.dagrun", "meshflow.core.retrying"),
    *("meshflow.runtime.child", "meshflow.runtime.transport.node", "meshflow.runtime.serve"),
    *("meshflow.sim.world", "meshflow.chaos.checker", "meshflow.client.call_progress"),
)


@pytest.mark.parametrize("earlier", EARLIER)
@pytest.mark.slow
def test_old_module_name_imports_same_module_with_deprecation_warning(earlier):
    today = new_name(earlier)
    assert today in modules()
    with pytest.warns(DeprecationWarning, match=r"^meshflow\.\S+ is meshflow\.\S+ now$"):
        module = import_module(earlier)
    assert module is import_module(today)
    assert module.__spec__.name == today
    del sys.modules[earlier]


def test_lazy_dataclass_is_alias_of_stdlib_dataclass():
    with pytest.warns(DeprecationWarning, match="is dataclasses now"):
        assert import_module("meshflow.lazy_dataclass").dataclass is import_module("dataclasses").dataclass
    del sys.modules["meshflow.lazy_dataclass"]


def test_every_old_module_name_maps_to_existing_module():
    from meshflow import moved

    assert [today for today in moved._table().values() if f"meshflow.{today}" not in modules()] == []


def test_pickle_with_old_module_name_loads():
    from meshflow.protocol.records import State

    data = pickle.dumps(State.COMPLETED, 0).replace(b"meshflow.protocol.records", b"meshflow.core.records")
    with pytest.warns(DeprecationWarning, match="is meshflow.protocol.records now"):
        assert pickle.loads(data) is State.COMPLETED


@pytest.mark.parametrize(
    ("package", "name"),
    [
        ("client", "Client"),
        ("config", "Config"),
        ("core.caller", "Caller"),
        ("core.dispatch", "Dispatcher"),
        ("core.membership", "Membership"),
        ("core.upkeep", "Upkeep"),
        ("core.worker", "Worker"),
    ],
)
def test_package_reexports_names_of_module_it_replaced(package, name):
    found = getattr(import_module(f"meshflow.{package}"), name)
    assert found.__name__ == name
    with pytest.raises(ImportError):
        exec(f"from meshflow.{package} import Nothing")


def test_python_m_accepts_old_module_name():
    command = [sys.executable, "-m", "meshflow.sim", "--help"]
    told = subprocess.run(command, capture_output=True, text=True, check=True, cwd=ROOT, timeout=PATIENCE_S).stdout
    assert "--seed" in told


def test_each_renamed_definition_has_its_earlier_name():
    from meshflow import moved

    for inside, entries in moved._DEFINITIONS.items():
        module = import_module(f"meshflow.{inside}")
        for before, today in (entry.split(":") for entry in entries.split()):
            home, _, name = today.rpartition(".")
            assert getattr(module, before) is getattr(import_module(f"meshflow.{home or inside}"), name)
        assert not hasattr(module, "nothing")


def test_a_program_imports_renamed_classes_from_moved_modules():
    program = "from meshflow.values.parcel import Parcel; from meshflow.protocol.messages import Input\n"
    program += "print(Parcel.__name__)"
    printed = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True, cwd=ROOT)
    assert printed.stdout == "MemoryFile\n"


def test_no_earlier_name_hides_a_present_module():
    assert [name for name in modules() if new_name(name)] == []
