"""What a Python has, and what work needs of it."""

import sys
from importlib.metadata import version
from pathlib import Path

import meshflow
from meshflow.interpreter.installed_packages import installed, package_folders, software_for
from meshflow.protocol.software import Role


def test_folders_within_packages_do_not_make_it_another_python(monkeypatch) -> None:
    before, site = installed().digest, next(package_folders())
    monkeypatch.setattr(sys, "path", [str(Path(meshflow.__file__).with_name("examples")), f"{site}/rich", *sys.path])
    assert installed().digest == before


def test_modules_lead_to_their_distributions_and_to_what_these_require() -> None:
    packages = {
        each.name: each for each in software_for(["yaml.loader", "os", "meshflow"], ["rich", "nowhere"]).packages
    }
    assert packages["pyyaml"] == ("pyyaml", version("pyyaml"), Role.NEEDED, "yaml")
    assert (packages["rich"].role, packages["pygments"].role) == (Role.POSSIBLE, Role.INDIRECT)
    assert {each.module for each in packages.values()} == {"", "yaml", "rich"}
