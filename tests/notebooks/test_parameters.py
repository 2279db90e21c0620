"""The cell that assigns parameters: where it goes, and what it says."""

import math
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest

from meshflow.errors import WorkflowError
from meshflow.notebooks.parameters import literal, with_parameters


def cell(source: str, *tags: str) -> dict[str, Any]:
    return {"cell_type": "code", "metadata": {"tags": list(tags)}, "source": source}


def sources(notebook: dict[str, Any]) -> list[str]:
    return [each["source"] for each in notebook["cells"]]


def test_injected_cell_follows_defaults_and_replaces_earlier_injection() -> None:
    notebook = {"cells": [cell("import os"), cell("a = 1", "parameters"), cell("print(a)")]}
    once = with_parameters(notebook, {"a": 2})
    assert sources(once) == ["import os", "a = 1", "a = 2", "print(a)"]
    assert sources(with_parameters(once, {"a": 3, "b": "x"})) == ["import os", "a = 1", "a = 3\nb = 'x'", "print(a)"]
    assert sources(notebook) == ["import os", "a = 1", "print(a)"]


def test_injected_cell_is_first_without_defaults_and_omitted_without_values() -> None:
    assert sources(with_parameters({"cells": [cell("print(a)")]}, {"a": 2})) == ["a = 2", "print(a)"]
    assert sources(with_parameters({"cells": [cell("print(a)")]}, {})) == ["print(a)"]


def test_injected_cell_has_id_only_from_nbformat_4_5() -> None:
    """From 4.5 on cells must have one; before that they must not."""
    for minor, has_id in ((4, False), (5, True)):
        [made] = with_parameters({"nbformat_minor": minor, "cells": []}, {"a": 1})["cells"]
        assert ("id" in made) == has_id


@pytest.mark.parametrize(
    "value",
    [None, True, -3, 0.1, math.inf, "a'\n\"b", b"\0", [], [1, [2]], (), (1,), {1, 2}, set(), {"a": (1.5, None)}],
)
def test_literal_evaluates_to_original_value(value: object) -> None:
    assert eval(literal("a", value)) == value


def test_literal_supports_dates_paths_and_numpy_values() -> None:
    now, folder = datetime(2026, 1, 2, 3, 4, 5, 6, tzinfo=UTC), Path("/a b/c")
    values = [now, now.date(), now.time(), folder]
    assert eval(literal("a", values)) == values
    numpy = pytest.importorskip("numpy")
    given = [numpy.float64(0.5), numpy.int8(3), numpy.bool_(True), numpy.array([[1.5, math.inf]])]
    assert eval(literal("a", given)) == [0.5, 3, True, [[1.5, math.inf]]]


def test_unsupported_parameter_value_or_name_is_rejected() -> None:
    with pytest.raises(WorkflowError, match="parameter 'a' is of the type object"):
        literal("a", [object()])
    with pytest.raises(WorkflowError, match="parameter 'a b' is no name"):
        with_parameters({"cells": []}, {"a b": 1})
    with pytest.raises(WorkflowError, match="parameter 'class' is no name"):
        with_parameters({"cells": []}, {"class": 1})
