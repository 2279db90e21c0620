"""Values and files as texts, tables and pictures."""

import base64
import json
from typing import NamedTuple

import numpy as np
import pytest

from meshflow.web.parts import MAX_BYTES, parts_of, parts_of_file

PNG = b"\x89PNG\r\n\x1a\n..."
SVG = '<?xml version="1.0"?>\n<svg xmlns="http://www.w3.org/2000/svg"/>'


class Drawn:
    def _repr_png_(self) -> bytes:
        return PNG


@pytest.mark.parametrize(("value", "kind"), [(PNG, "png"), (Drawn(), "png"), (SVG, "svg+xml")])
def test_image_is_rendered_as_data_url(value: object, kind: str) -> None:
    [part] = parts_of(value)
    assert part["url"].startswith(f"data:image/{kind};base64,")


@pytest.mark.parametrize("value", ["<b>bold</b>", Drawn, [1, 2], [], {}, PNG + bytes(MAX_BYTES)], ids=lambda _: "")
def test_other_values_are_rendered_as_text(value: object) -> None:
    assert [part["form"] for part in parts_of(value)] == ["text"]


def test_tables_and_pictures_in_a_dictionary_get_their_own_parts() -> None:
    fields, table, picture = parts_of({"fit": {"rows": [{"a": 1}, {"b": float("nan")}]}, "plots": [PNG], "n": 2})
    assert fields["rows"] == [["n", "2"]]
    assert (table["name"], table["columns"], table["rows"]) == ("fit.rows", ["a", "b"], [["1", ""], ["", "nan"]])
    assert (picture["name"], picture["form"]) == ("plots[0]", "picture")


def test_large_values_are_truncated_with_notice() -> None:
    [table] = parts_of(np.zeros((1000, 50)).tolist())
    assert (len(table["rows"]), table["total"], table["columns"][-1]) == (200, 1000, "10 more columns")
    assert parts_of("x" * 20_005)[0]["text"].endswith("(5 more characters)")


def test_cyclic_value_with_lone_surrogate_is_json_serializable() -> None:
    value: dict[str, object] = {"\udcff": "\udcff"}
    value["own"] = value
    assert json.dumps(parts_of(value), ensure_ascii=False).encode()


def test_a_notebook_shows_its_cells_with_pictures_and_errors_but_no_html() -> None:
    outputs = [
        {"data": {"image/png": base64.b64encode(PNG).decode(), "text/plain": "<Figure>"}},
        {"data": {"text/html": ["<b>1</b>"], "text/plain": ["1"], "application/json": {"a": 1}}},
        {"traceback": ["\x1b[31mValueError\x1b[0m"]},
    ]
    notebook = {"cells": [{"cell_type": "code", "source": ["a\n", "b"], "outputs": outputs}]}
    parts = parts_of_file("fit.ipynb", json.dumps(notebook).encode())
    expected = [("code", "a\nb"), ("picture", None), ("text", "1"), ("problem", "ValueError")]
    assert [(part["form"], part.get("text")) for part in parts] == expected


@pytest.mark.parametrize(
    ("key", "data", "forms"),
    [("a.csv", b"a,b\n1,2\n", ["table"]), ("a.csv", b"", []), ("a.ipynb", b"[]", ["text"]), ("a.npy", b"\x93N", [])],
)
def test_files_are_rendered_by_content_type(key: str, data: bytes, forms: list[str]) -> None:
    assert [part["form"] for part in parts_of_file(key, data)] == forms


class Fit(NamedTuple):
    centre: object


def test_numbers_in_arrays_have_all_their_digits_wherever_they_are() -> None:
    x = 1.0000000001234
    short, long = np.array([x, 2.0]), np.full(100_000, x)
    assert parts_of({"a": short})[0]["rows"] == [["a", f"[{x}, 2.0]"]]
    assert parts_of(Fit(short))[0]["rows"] == [["centre", f"[{x}, 2.0]"]]
    for array in (short, long, short.reshape(1, 1, 2)):
        for value in (array, [array], [{"a": array}], [{"a": {"b": Fit(array)}}], [{"a": Fit(array)}]):
            assert repr(x) in json.dumps(parts_of(value))
