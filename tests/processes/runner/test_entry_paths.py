"""Of global settings, a function depends only on the paths that it can look up."""

from argparse import Namespace

import pytest

from meshflow.dependencies.literals import paths_in

SETTINGS = {"model": {"path": "a.nc", "other": "b.nc"}, "output": "c.csv"}
ARGUMENTS = Namespace(weights="a.nc", output="c.csv")
ALL = ["a.nc", "b.nc", "c.csv"]


@pytest.mark.parametrize(
    ("function", "paths"),
    [
        (lambda: SETTINGS["model"]["path"], ["a.nc"]),
        (lambda: dict(**SETTINGS["model"]), ["a.nc", "b.nc"]),
        (lambda keys: [SETTINGS["model"][each] for each in keys], ["a.nc", "b.nc"]),
        (lambda key: (SETTINGS["output"], SETTINGS[key]), ALL),
        (lambda: SETTINGS.values(), ALL),
        (lambda: SETTINGS["set later"], ALL),
        (lambda is_first: (SETTINGS if is_first else SETTINGS["model"])["output"], ALL),
        (lambda: ARGUMENTS.weights.strip(), ["a.nc"]),
        (lambda: vars(ARGUMENTS), ["a.nc", "c.csv"]),
    ],
)
def test_paths(function, paths):
    assert sorted(paths_in([function], has_code=True)) == paths


def test_a_type_whose_module_is_no_text_hides_no_path():
    """The functions of Cython have such a type."""
    compiled = type("compiled", (), {"__module__": property()})
    assert paths_in([compiled(), "a.nc"]) == ["a.nc"]
