# ruff: noqa: RUF001
"""Files and documents as people save them."""

import re
import traceback
from contextlib import suppress
from io import BytesIO
from pathlib import Path

import pytest

from meshflow.config.document import BadDocument, Form, parse_yaml, read_document
from meshflow.config.spelling import unspelled
from meshflow.config.texts import BadText, read_text, to_text
from meshflow.errors import MeshflowError
from meshflow.flows.flow_of_flows import FlowOfFlows
from meshflow.volumes.file_types import find_file_type
from meshflow.web.parts import parts_of_file

TEXT = "Größe: 5 µm\nname: Prüfung\n"


@pytest.mark.parametrize("ends", ["\n", "\r\n", "\r"])
@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-16-le", "utf-16-be", "utf-32", "cp1252"])
def test_text_is_read_in_common_encodings_and_line_endings(tmp_path: Path, encoding: str, ends: str) -> None:
    path = tmp_path / "SURVEY.YAML"
    path.write_bytes(TEXT.replace("\n", ends).encode(encoding))
    assert read_text(path) == TEXT
    assert read_document(str(path)) == {"Größe": "5 µm", "name": "Prüfung"}


@pytest.mark.parametrize(
    ("data", "reason"),
    [
        (b"a: 1\nb: \x81\n", "on line 2 it is neither in UTF-8 nor in Windows-1252; save it as UTF-8"),
        ("a: 1\nname: Проба\n".encode("cp1251"), "on line 2 it is neither in UTF-8 nor in Windows-1252"),
        ("a: ü\nb: ".encode() + b"\xfc\n", "on line 2 it is not in UTF-8, as the rest; save it as UTF-8"),
        (b"\xff\xfea\0b", "on line 1 it is not in UTF-16, as the rest; save it as UTF-8"),
    ],
)
def test_undecodable_file_error_lists_tried_encodings(tmp_path: Path, data: bytes, reason: str) -> None:
    (tmp_path / "a.yaml").write_bytes(data)
    with pytest.raises(BadText, match=f"a.yaml' cannot be read: {reason}"):
        read_document(tmp_path / "a.yaml")


def test_run_of_umlauts_is_not_mistaken_for_other_encoding(tmp_path: Path) -> None:
    (tmp_path / "a").write_text("name: ÄÖÜäöüß", encoding="cp1252")
    assert read_text(tmp_path / "a") == "name: ÄÖÜäöüß"


def test_duplicate_yaml_key_is_rejected_at_any_depth() -> None:
    with pytest.raises(BadDocument, match="the text, line 3: 'a' was set on line 2 already"):
        parse_yaml("- x:\n    a: 1\n    a: 2\n", "the text")
    with pytest.raises(BadDocument, match="the text, line 1: 'a' was set on line 1 already"):
        parse_yaml('{"a": 1, "a": 2}', "the text")
    merged = "base: &b {a: 1}\nown: {<<: *b, a: 2}\nsame: *b\n"
    assert parse_yaml(merged, "the text") == {"base": {"a": 1}, "own": {"a": 2}, "same": {"a": 1}}


def test_non_breaking_spaces_count_as_yaml_whitespace() -> None:
    assert parse_yaml("a:\n\xa0\xa0b:\xa0c\xa0d", "the text") == {"a": {"b": "c\xa0d"}}


def test_zero_width_characters_are_stripped_around_keys_and_values() -> None:
    text = "\u200ba: \u200bb\ufeff\n'c\u200b'\u200b: d\u200be\n\ufefff\u200b: [1]\u200b"
    assert parse_yaml(text, "the text") == {"a": "b", "c": "d\u200be", "f": [1]}


def test_yaml_parses_exponents_but_not_octal_or_sexagesimal() -> None:
    text = "[1e3, -2.5E-3, 007, 12:30, 1_000, 0, 0.5, '1e3']"
    assert parse_yaml(text, "the text") == [1000.0, -0.0025, "007", "12:30", 1000, 0, 0.5, "1e3"]


def test_underscored_digits_are_number_only_in_groups_of_three() -> None:
    assert parse_yaml("[2026_03_01, 1_2, 12_000_000, 1_000.5]", "it") == ["2026_03_01", "1_2", 12_000_000, 1000.5]


@pytest.mark.parametrize("form", ["values", "spelled", "texts", "data", "dumped"])
def test_aliases_are_limited_in_every_form(form: Form) -> None:
    levels = [f"- &a{n + 1} [{f'*a{n},' * 9}]" for n in range(10)]
    with pytest.raises(BadDocument, match=r"a\.yaml cannot be read: .* with all its aliases"):
        parse_yaml("\n".join(["- &a0 x", *levels]), "a.yaml", form)


def test_literal_values_do_not_count_toward_alias_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("meshflow.config.document.MAX_VALUES", 5)
    assert parse_yaml(str([*range(20)]), "it") == [*range(20)]
    with pytest.raises(BadDocument, match="aliases"):
        parse_yaml(f"[&a {'x' * 1000}, *a]", "it")


WESTERN = [
    *("Größe", "Maße", "Länge in µm", "Überhöhung", "20 °C ± 2", "„Prüfung“ – 5 €", "Fläche in m²", "Müller", "groß"),
    *("Température", "système à côté", "l’échantillon créé", "fenêtre", "año", "Presión", "diámetro", "concentração"),
    *("prøve", "Ångström", "densità", "1.54 Å", "“dry”", "café", "»%s«", "« flèche »", "è più", "”är”", "você já"),
]
OTHERS = {
    "cp850": WESTERN,
    "cp437": WESTERN,
    "mac_roman": WESTERN,
    "cp1250": ["Měření", "Počet", "Próbka żółta", "ciśnienie", "stężenie", "hőmérséklet", "idő", "středa", "Łódź"],
    "cp1251": ["Проба", "Т", "pH воды", "мм", "и"],
    "koi8_r": ["Проба", "мм"],
    "cp1253": ["δείγμα", "μm", "α", "Δt"],
    "cp1254": ["sıcaklık", "değer", "ölçüş"],
    "cp1257": ["mėginys", "temperatūra"],
    **{name: ["温度", "値"] for name in ("cp932", "euc_jp", "gbk")},
    "cp949": ["온도"],
    "big5": ["溫度", "名"],
}


def test_the_languages_of_western_europe_are_read_in_their_code_page() -> None:
    texts = [f"a,{word}\n" for word in WESTERN]
    assert [to_text(text.encode("cp1252"), "it") for text in texts] == texts


@pytest.mark.parametrize("encoding", OTHERS)
def test_a_text_in_another_code_page_is_read_right_or_refused(encoding: str) -> None:
    garbled = []
    for text in (f"a,{word}\n" for word in OTHERS[encoding]):
        with suppress(BadText, UnicodeEncodeError):
            garbled += {to_text(text.encode(encoding), "it")} - {text}
    assert not garbled


LAB = """\
area [µm²];Ø 5 mm;T [°C],B [Å²];V [Å³];ø 12;Dichte [g/cm³];Maß für Öl;Äquivalent;Süßwasser;Meßgröße;½ Zoll
5×5 µl
3 m²/s;µS/cm;µg·L;25°C;n° 4;N°échantillon;pH à 20°;Été;écart-type;cœur;maïs;Noël;dû;goût;île;bibliothèque;août;d’après
reçu;« créé »;5 mm;µmol/m²·s;ÉCHANTILLON;Nº de muestra;1ª réplica;tamaño;Área;¿válido?;está;según;pingüino;Ángulo
Højde;Måling på øen;træ;Værdi;miljø;høy;Prøve-ID;Blåbær;Lämpötila;näyte;määrä;År;Försök;mätvärde;Ærø;±0,5 ‰;12 €;§ 3
Tween® 20;Triton™ X;1–3;10 µM;Ångström;µPa;kg·m;Zoë;não;média;côté;perché;così;però;µCT;Größe;x²;R²=0,9;µ"""


@pytest.mark.parametrize("cell", re.split("[;\n]", LAB))
def test_the_cells_of_western_labs_are_read(cell: str) -> None:
    assert to_text(f"a;{cell};b\r\n".encode("cp1252"), "it") == f"a;{cell};b\r\n"


def loaded(data: bytes, kind: str = "text") -> object:
    return find_file_type(kind).load(BytesIO(data))


@pytest.mark.parametrize(
    ("text", "encoding"),
    [("B [Å²]", "cp1252"), ("ėjų", "utf-8"), ("温度,1", "iso2022_jp"), ("ab,1", "utf-16-be"), ("ab,1", "utf-16-le")],
)
def test_a_text_that_is_valid_utf8_by_chance_is_read_right(text: str, encoding: str) -> None:
    assert loaded(text.encode(encoding)) == text


@pytest.mark.parametrize("kind", ["text", "yaml"])
@pytest.mark.parametrize("text", ["B [Ų]", "\x1b$B29\x1b(B", "\0a\0b", "\ufeffa", "a\x85b", "a\u2028 b", "Größe"])
def test_what_was_saved_here_is_read_exactly(kind: str, text: str) -> None:
    find_file_type(kind).save(text, file := BytesIO())
    assert loaded(file.getvalue(), kind) == text


def test_decode_error_names_line_and_word() -> None:
    with pytest.raises(BadText, match=r"on line 3 .* to judge by 'R\ufffdga'"):
        loaded("a\nb\n1,Rīga,2".encode("cp1257"))


@pytest.mark.parametrize(
    "value", ['"db://lab:sesame@host/a', '"db://lab:sesame@host" b', "*sesame", "!sesame", "2026-13-45"]
)
def test_yaml_error_names_line_without_quoting_it(value: str) -> None:
    with pytest.raises(BadDocument, match=r"a\.yaml is not valid YAML: .*line 2") as refused:
        parse_yaml(f"a: 1\npassword: {value}", "a.yaml")
    assert "sesame" not in "".join(traceback.format_exception(refused.value))


def test_null_keeps_its_spelling_only_as_a_named_value() -> None:
    text = "parameters: [{default: null}]\nflow:\n  parameters: {a: null, b: }\nother:\n  parameters: null"
    document = read_document(text, spelled=("parameters",))
    assert document["flow"]["parameters"] == {"a": "null", "b": ""}
    assert unspelled(document["flow"]) == {"parameters": {"a": None, "b": None}}
    assert (document["parameters"], document["other"]) == ([{"default": None}], {"parameters": None})


@pytest.mark.parametrize(("flow", "line"), [("name: nope", 3), ("name: simple\n    after: [x]", 4)])
def test_an_error_in_a_file_of_flows_names_file_and_line(tmp_path: Path, flow: str, line: int) -> None:
    (tmp_path / "f.yaml").write_text(f"name: f\ncomposing_flows:\n  - {flow}\n")
    with pytest.raises(MeshflowError, match=rf"f\.yaml': .*\(line {line}\)"):
        FlowOfFlows.from_yaml(tmp_path / "f.yaml")


@pytest.mark.parametrize("encoding", ["utf-8-sig", "cp1252", "utf-16"])
def test_the_page_shows_the_table_of_a_file_in_any_known_encoding(encoding: str) -> None:
    assert parts_of_file("a.csv", "name,v\nGröße,1\n".encode(encoding))[0]["rows"] == [["Größe", "1"]]


def test_the_page_says_why_it_shows_no_table() -> None:
    (part,) = parts_of_file("a.csv", "name\nПроба\n".encode("cp1251"))
    assert (part["form"], "on line 2" in part["text"]) == ("problem", True)
    assert parts_of_file("a.bin", bytes(range(256))) == parts_of_file("a.bin", b"\0\1\2\3") == []
