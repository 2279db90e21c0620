"""What users are told when a package is missing."""

import configparser
import importlib
import pickle
import subprocess
import sys
from pathlib import Path

import pytest

from meshflow.environments.installer import find_uv
from meshflow.session.runs.results import unreadable
from meshflow.system import extras
from tests.environments.packages import wheel


def test_the_extras_are_those_of_the_distribution():
    setup = configparser.ConfigParser()
    setup.read(Path(__file__).parents[1] / "setup.cfg")
    declared = {
        name: [line.partition(";")[0] for line in text.strip().splitlines()]
        for name, text in setup["options.extras_require"].items()
        if name not in ("numpy", "standard", "docs", "test")
    }
    assert {name: [*each.values()] for name, each in extras.EXTRAS.items()} == declared


@pytest.mark.slow
def test_the_command_works_without_pip(tmp_path):
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", tmp_path / "my venv"], check=True)
    links = wheel(tmp_path / "wheels", "textual", "1.0").parent
    variables = {"PATH": Path(find_uv()).parent, "UV_OFFLINE": "1", "UV_NO_CACHE": "1", "UV_FIND_LINKS": links}

    def value(expression):
        program = f"exec(open({extras.__file__!r}).read()); print({expression})"
        return subprocess.check_output([tmp_path / "my venv/bin/python", "-c", program], env=variables, text=True)

    assert "'top'" in value("missing_extras()")
    subprocess.run(value("install_advice('top')").removeprefix("run: "), shell=True, env=variables, check=True)
    assert "'top'" not in value("missing_extras()")


@pytest.mark.parametrize(("adapter", "module"), [("dask_get", "dask.config"), ("joblib_backend", "joblib.parallel")])
def test_adapters_name_the_command(adapter, module, monkeypatch):
    monkeypatch.delitem(sys.modules, f"meshflow.{adapter}", raising=False)
    monkeypatch.setitem(sys.modules, module, None)
    with pytest.raises(ModuleNotFoundError, match=f"pip install '{module.partition('.')[0]}>="):
        importlib.import_module(f"meshflow.{adapter}")


@pytest.mark.parametrize(("package", "advice"), [("json", "another version of 'json'"), ("absent", "install 'absent'")])
def test_a_result_tells_a_missing_package_from_another_version(package, advice):
    with pytest.raises(ModuleNotFoundError) as raised:
        pickle.loads(f"c{package}._core.numeric\nload\n.".encode())
    assert advice in str(unreadable("the result", raised.value))
