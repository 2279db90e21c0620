"""Arguments from files, and overrides of nested values."""

import json
import pickle
import random
import tomllib
from dataclasses import dataclass, field
from datetime import date
from pathlib import Path
from typing import Any, TypedDict

import pytest
import yaml

from meshflow import read_params
from meshflow.client.argument_sources import RetryArguments, _digests, layers_of
from meshflow.config.parameter_files import CommandArguments
from meshflow.errors import UsageError, WorkflowArgumentError
from meshflow.flowserv.parameters import read_parameters
from meshflow.models.parameters import Option, Parameters
from meshflow.models.workflow import resolve_arguments
from meshflow.packing.relative_paths import rebase_for_retry
from meshflow.protocol.graph import Submitted


@dataclass
class Binning:
    size: int
    version: str = "1"
    folder: Path | None = None
    limits: dict[str, float] = field(default_factory=lambda: {"low": 0.0, "high": 1.0})


class Typed(TypedDict):
    size: int
    version: str


@pytest.fixture(autouse=True)
def in_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def saved(text: str, name: str = "p.yaml", encoding: str = "utf-8") -> dict[str, Any]:
    Path(name).write_bytes(text.encode(encoding))
    return read_params(name)


def one(kind: Any, default: Any = None) -> Parameters:
    return Parameters([Option.of_function("b", default, None, kind, is_required=default is None)])


def value_of(parameters: Parameters, given: dict[str, Any]) -> Any:
    return parameters.consolidate(resolve_arguments(parameters, given))["b"]


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("p.yml", "x-base: &base\r\n  size: 010\r\nb:\r\n  <<: *base\r\n  version: 1.10\r\n"),
        ("p.JSON", '{"b": {\r\n\t"size": 1e1, "version": 1.10}}'),
        ("p.toml", "[b]\r\nsize = 10\r\nversion = 1.10"),
    ],
)
def test_formats_give_same_value_and_readable_record(name: str, text: str, encoding: str) -> None:
    given, parameters = saved(text, name, encoding), one(Binning)
    assert value_of(parameters, given) == Binning(10, "1.10")
    assert parameters.document(resolve_arguments(parameters, given))["b"]["version"] == "1.10"
    assert saved("\n", name) == {}


@pytest.mark.parametrize(
    ("kind", "text", "expected"),
    [
        (list[str], "[no, 010, 1e-3, 1.10, 2026-03-01, 7]", ["no", "010", "1e-3", "1.10", "2026-03-01", "7"]),
        (Any, "[no, 010, 1e-3, 12:30, 2026-03-01, ~]", [False, "010", 0.001, "12:30", date(2026, 3, 1), None]),
        (dict[str, int], "{no: 1, 2: 3, 1.1: 4, 1.10: 5}", {"no": 1, "2": 3, "1.1": 4, "1.10": 5}),
        (dict[float, int], "{0.50: 1, 2: 3, .inf: 4}", {0.5: 1, 2.0: 3, float("inf"): 4}),
        (dict[int | None, int], "{~: 1, 0x10: 2}", {None: 1, 16: 2}),
        (int | None, "", None),
        (tuple[Path, float], "[raw, .inf]", (Path("raw"), float("inf"))),
    ],
)
def test_type_decides_meaning_also_for_retry(kind: Any, text: str, expected: Any) -> None:
    given, parameters = saved(f"b: {text}"), one(kind)
    assert value_of(parameters, given) == expected
    assert value_of(parameters, parameters.document(resolve_arguments(parameters, given))) == expected


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("B: 1", "no parameter 'B'; did you mean 'b'"),
        ("b: {sise: 1}", "unknown key 'b.sise'; did you mean 'size'"),
        ("b: {size: 2.5}", "'b.size' is 2.5"),
        ("b: {size: yes}", "'b.size' is True"),
        ("b: {size: 1, version: }", "'b.version' is empty"),
        ("b: {size: 1, version: [1]}", "'b.version' is .1."),
        ("b: {size: 1, limits: {low: x}}", "'b.limits.low' is 'x'"),
        ("b: {version: a}", "'size' is missing"),
        ("b: 1\nb: 2", "line 2"),
        ("b: {size: 1}\nb.size: 2", "set already"),
        ("- b", "contains a list"),
    ],
)
def test_error_names_file_and_key(text: str, message: str) -> None:
    with pytest.raises((WorkflowArgumentError, UsageError), match=f"file 'p.yaml'.*{message}"):
        value_of(one(Binning), saved(text))


@pytest.mark.parametrize(
    ("name", "text", "message"),
    [
        ("p.json", '{"b": 1, "b": 2}', "'b' is set twice"),
        ("p.json", '{\n"b": 1,\n}', "line 2 has a comma"),
        ("p.toml", "b =\xa01", "line 1 has a no-break"),
    ],
)
def test_invalid_file_is_refused_with_cause(name: str, text: str, message: str) -> None:
    with pytest.raises(UsageError, match=f"{name}.*{message}"):
        saved(text, name)


def test_empty_file_and_similar_key_of_dictionary_get_warnings(caplog: pytest.LogCaptureFixture) -> None:
    assert value_of(one(dict, {"length": 1}), saved("# Nothing") | saved("b: {lenght: 2}")) == {"lenght": 2}
    assert "is empty" in caplog.text
    assert "did you mean 'length'" in caplog.text


def test_later_files_and_overrides_change_single_values() -> None:
    saved("b: {version: a, folder: raw}")
    saved('{"b": {"version": "b"}}', "q.json")
    given = read_params("p.yaml", "q.json") | {"b.size": "4", "b.limits.low": "0.5"}
    assert value_of(one(Binning), given) == Binning(4, "b", Path("raw"), {"low": 0.5, "high": 1.0})
    assert value_of(one(dict), read_params(b="q.json")) == {"b": {"version": "b"}}


@pytest.mark.parametrize("kind", [dict, Any, Typed, Binning, Binning | None])
def test_override_changes_copy_of_default(kind: Any) -> None:
    make: Any = dict if kind in (dict, Any, Typed) else Binning
    parameters = one(kind, make(size=1, version="a"))
    assert value_of(parameters, {"b.size": "4"}) == make(size=4, version="a")
    assert value_of(parameters, {"b.version": "1.10"}) == make(size=1, version="1.10")
    for name, message in (("b.sise", "did you mean 'size'"), ("b.size", "is 'x'"), ("b.size.a", "no named parts")):
        with pytest.raises(WorkflowArgumentError, match=message):
            value_of(parameters, {name: "x"})


def test_pydantic_model_is_checked() -> None:
    pydantic = pytest.importorskip("pydantic")
    model = pydantic.create_model("M", size=(int, pydantic.Field(1, gt=0, alias="n")), version=(str, "a"))
    assert value_of(one(model, model(n=3)), saved("b: {version: 1.10}")) == model(n=3, version="1.10")
    assert value_of(one(model, model(version="b")), {"b.n": "4"}) == model(n=4, version="b")
    for text, message in (("b: [{n: 0}]", r"'b\[0\].n'"), ("b: [{versoin: a}]", "did you mean 'version'")):
        with pytest.raises(WorkflowArgumentError, match=f"p.yaml.*{message}"):
            value_of(one(list[model]), saved(text))  # type: ignore[valid-type]


def test_sections_hold_parameters_of_lightflow_and_of_flows() -> None:
    parameters = Parameters([Option("sample.name"), Option("sample.size", type=int), Option("fit-order", type=int)])
    given = saved("sample: {name: no, size: 1}\nfit: {order: 2}") | {"sample.size": "3"}
    assert parameters.document(resolve_arguments(parameters, given)) == {
        "sample": {"name": "no", "size": 3},
        "fit-order": 2,
    }


def test_template_gets_spelling() -> None:
    fields = [{"name": "version", "dtype": "string"}, {"name": "size", "dtype": "int"}]
    parameters = read_parameters([{"name": "b", "dtype": "record", "fields": fields}])
    given = saved("b: {version: 1.10, size: 1}") | {"b.size": "2"}
    assert value_of(parameters, given) == {"version": "1.10", "size": 2}


def test_retry_elsewhere_keeps_meaning_of_old_and_new_paths() -> None:
    parameters = one(dict[str, Path])
    given, folder = rebase_for_retry(parameters, {"b": {"x": "x", "y": "y"}, "b.y": "new"}, ["b.y"], "/old")
    assert (parameters.consolidate(given), folder) == ({"b": {"x": Path("x"), "y": Path.cwd() / "new"}}, "/old")


def test_text_of_yaml_file_is_an_argument() -> None:
    assert value_of(one(Binning), {"b": "# Bins\nsize: 4\nversion: 1.10"}) == Binning(4, "1.10")
    assert value_of(one(dict), {"b": "a:\n  b: 1"}) == {"a": {"b": 1}}
    assert value_of(one(list[str]), {"b": "- no\n- a,b"}) == ["no", "a,b"]


SCALARS = ("0.50", "7", "-2.5", "1.5e+3", "1_000", ".inf", "no", "true", "~", "2026-03-01", "a", "'2.5'", "12e3")
SCALARS += ("2026-03-01T10:00:00.000001+02:00",)


def random_mapping(rng: random.Random, depth: int = 2) -> str:
    def value() -> str:
        inner = random_mapping(rng, depth - 1) if depth and rng.random() < 0.4 else rng.choice(SCALARS)
        return rng.choice([inner, f"[{inner}]"])

    return "{" + ", ".join(f"{key}: {value()}" for key in rng.sample(SCALARS, rng.randint(1, 3))) + "}"


def recorded(parameters: Parameters, given: dict[str, Any]) -> dict[str, Any]:
    return pickle.loads(pickle.dumps(parameters.document(resolve_arguments(parameters, given))))


@pytest.mark.parametrize("kind", [dict, dict[Any, Any] | None])
def test_file_and_command_line_and_their_retries_agree_with_pyyaml(kind: Any) -> None:
    parameters = one(kind)
    for seed in range(40):
        text = random_mapping(random.Random(seed))
        for given in (saved(f"b: {text}"), {"b": text}):
            assert repr(value_of(parameters, given)) == repr(yaml.safe_load(text))
            assert repr(value_of(parameters, recorded(parameters, given))) == repr(yaml.safe_load(text))


@pytest.mark.parametrize(
    ("name", "parse", "text"),
    [
        ("p.json", json.loads, '{"b": {"0.5": [12e3, 1.10, -0.0, NaN, "1"], "true": null, "1": {"null": 10E2}}}'),
        ("p.toml", tomllib.loads, '[b]\n"0.5" = [12e3, 0x1F, 1_0.5, inf]\n1.5 = 2026-03-01\ntrue = 10:00:00'),
        ("p.yaml", yaml.safe_load, "b: {0x1F: [0xFF, 0b11], 1: !!set {0.5}, '1': !!binary YQ==, <<: {2.5: x}}"),
    ],
)
def test_file_means_what_its_parser_reads(name: str, parse: Any, text: str) -> None:
    assert repr(value_of(one(Any), saved(text, name))) == repr(parse(text)["b"])


@pytest.mark.parametrize("text", ["{1.1: a, 1.10: b}", "{0.5: a, '0.5': b}", "[{on: a, yes: b}]"])
def test_keys_that_would_lose_a_value_are_refused(text: str) -> None:
    with pytest.raises((WorkflowArgumentError, UsageError), match=r"p\.yaml.*already"):
        value_of(one(Any), saved(f"b: {text}"))


def test_overrides_and_later_files_find_keys_in_any_spelling() -> None:
    saved("b: {0.5: {x: 1, y: 1}, 0: 1, yes: 1, a.csv: 1}")
    saved("b: {0.50: {x: 2}}", "q.yaml")
    given = read_params("p.yaml", "q.yaml") | {"b.0.5.y": "3", "b.true": "4", "b.a.csv": "5"}
    assert value_of(one(dict), given) == {0.5: {"x": 2, "y": 3}, 0: 1, True: 4, "a.csv": 5}
    assert value_of(one(dict, {}), {"b.0.5": "1", "b.2": "3"}) == {0.5: 1, 2: 3}
    assert value_of(one(dict, {"no": 1, 0.5: "a"}), saved("b: {no: 2, 0.5: 1.10}")) == {"no": 2, 0.5: "1.10"}


@pytest.mark.parametrize(
    ("kind", "edited", "expected"),
    [
        (dict, "{0.50: 1, 2.5: 3}", {0.5: 9, 2.5: 3}),
        (dict[float, int], "{0.50: 1, 2.5: 3}", {0.5: 9, 2.5: 3}),
        (dict, "{0.50: 1, '2.5': 2}", {0.5: 9, "2.5": 2}),
    ],
)
def test_retry_reads_edited_table_and_keeps_override(kind: Any, edited: str, expected: Any) -> None:
    saved("b: {0.50: 1, 2.5: 2}")
    given = CommandArguments([("", "p.yaml")], {"b.0.50": "9"})
    sources = [source._replace(digests=tuple(_digests(content, ["b"]))) for source, content in layers_of(given)]
    saved(f"b: {edited}")
    retry = RetryArguments(Submitted("", given=("b",)), sources, recorded(one(kind), given).get, {})
    assert value_of(one(kind), retry.given) == expected


def test_plain_equals_sign_is_text(tmp_path):
    (tmp_path / "a.yaml").write_text("op: =")
    assert read_params(tmp_path / "a.yaml")["op"].content == "="
