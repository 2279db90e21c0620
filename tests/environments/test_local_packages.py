"""The modules of a package in a folder are found as its build backend would find them."""

import pytest

from meshflow.environments.local_packages import entries_of
from meshflow.environments.places import cache_folder


@pytest.mark.parametrize(
    ("settings", "files", "expected"),
    [
        ("", ["src/my_lab/__init__.py", "src/extra.py", "src/data/a.csv", "flow.py"], ["src/extra.py", "src/my_lab"]),
        ("", ["my_lab/__init__.py", "tests/test_a.py", "src/main.c"], ["my_lab"]),
        ("", ["my_lab.py", "flow.py"], ["my_lab.py"]),
        ("", ["flow.py"], []),
        ('[tool.uv.build-backend]\nmodule-root = ""\nmodule-name = "a.b"', ["a/b/__init__.py", "c/d.py"], ["a"]),
        ('[tool.setuptools.packages.find]\nwhere = ["lib"]', ["lib/a/__init__.py", "src/b.py"], ["lib/a"]),
        ('[tool.hatch.build.targets.wheel]\npackages = ["lib/a"]', ["lib/a/__init__.py", "lib/b.py"], ["lib/a"]),
    ],
)
def test_the_modules_of_a_project(project, settings, files, expected):
    (project / "pyproject.toml").write_text(f'[project]\nname = "My-Lab"\nversion = "1"\n{settings}')
    for name in files:
        (project / name).parent.mkdir(parents=True, exist_ok=True)
        (project / name).touch()
    found = [f"{root}/{key}" for root, key in entries_of(project) if not root.startswith(str(cache_folder()))]
    assert found == [str(project / each) for each in expected]
