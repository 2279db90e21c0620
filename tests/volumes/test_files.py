"""save_file and load_file, the registry of types, and what a storage does when things go wrong."""

import dataclasses
import hashlib
import io
import pickle
from array import array
from importlib.metadata import EntryPoint
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from yaml import safe_dump

from meshflow.errors import UsageError
from meshflow.volumes import (
    BadKey,
    FileChanged,
    FileRef,
    FileType,
    MissingFile,
    UnknownFileType,
    Volume,
    VolumeFailed,
    file_types,
    load_file,
    register_file_type,
    save_file,
)
from meshflow.volumes.file_types import find_file_type, type_of_name
from meshflow.volumes.storage import Storage
from tests.volumes.conftest import MakeVolume

LINES = FileType(
    "lines",
    lambda value, file: file.write("\n".join(value).encode()),
    lambda file: file.read().decode().split("\n"),
    (".lines",),
)


@pytest.fixture
def volume(tmp_path: Path) -> Volume:
    return Volume("disk", str(tmp_path))


@pytest.fixture(autouse=True)
def registry(monkeypatch: pytest.MonkeyPatch) -> None:
    """What a test registers is gone after it."""
    monkeypatch.setattr(file_types, "_types", dict(file_types._types))


@pytest.mark.parametrize(
    ("key", "value", "type_name"),
    [
        ("a.txt", "", "text"),
        ("a.txt", "ü\r\n", "text"),
        ("a.json", {}, "json"),
        ("a/b.yaml", {"a": [1, None]}, "yaml"),
        ("a.yml", "", "yaml"),
        ("a", b"\0", "bytes"),
    ],
)
def test_17_saved_values_round_trip_including_empty_ones(
    make_volume: MakeVolume, key: str, value: object, type_name: str
) -> None:
    ref = save_file(value, key, make_volume("disk"))
    assert (ref.key, ref.type, str(ref)) == (key, type_name, key)
    assert load_file(pickle.loads(pickle.dumps(ref))) == value


def test_17_arrays_are_saved_without_pickles(volume: Volume) -> None:
    array = np.arange(6.0).reshape(2, 3)
    assert np.array_equal(load_file(save_file(array, "a.npy", volume)), array)
    with pytest.raises(UsageError, match=r"'a\.npy' of the type 'numpy'"):
        save_file(np.array([object()]), "a.npy", volume)


def test_17_a_type_of_the_user_is_found_by_its_name_once_it_is_registered(volume: Volume) -> None:
    known = "there is no file type 'lines'; known here are bytes, json, numpy, text, yaml"
    with pytest.raises(UnknownFileType, match=known):
        save_file(["a", "b"], "a.lines", volume, "lines")
    given = save_file(["a", "b"], "given", volume, LINES)
    with pytest.raises(UnknownFileType, match=known):
        load_file(given)
    assert load_file(given, LINES) == ["a", "b"]
    register_file_type(LINES)
    assert load_file(given) == load_file(save_file(["a", "b"], "a.lines", volume)) == ["a", "b"]


def test_17_a_type_of_an_installed_package_is_found(volume: Volume, monkeypatch: pytest.MonkeyPatch) -> None:
    point = EntryPoint("lines", f"{__name__}:LINES", "meshflow.file_types")
    monkeypatch.setattr(EntryPoint, "load", lambda self: LINES)
    monkeypatch.setattr("importlib.metadata.entry_points", lambda group: [point] if group == point.group else [])
    assert load_file(save_file(["a"], "a", volume, "lines")) == ["a"]


def test_08_a_wrong_checksum_is_an_error(make_volume: MakeVolume) -> None:
    volume = make_volume("disk")
    ref = save_file("text", "a.txt", volume)
    wrong = FileRef(volume, ref.key, ref.type, ref.size, hashlib.sha256(b"TEXT").hexdigest())
    with pytest.raises(FileChanged, match=r"file 'a\.txt' on volume 'disk' is not the one"):
        load_file(wrong)
    with pytest.raises(MissingFile, match=r"no file 'b\.txt' on volume 'disk'"):
        load_file(FileRef(volume, "b.txt", "text", 1, ref.sha256[::-1]))


def test_overwritten_file_stays_loadable_by_old_reference(make_volume: MakeVolume) -> None:
    volume = make_volume("disk")
    refs = [save_file(text, "a.txt", volume) for text in ("one", "two", "two", "three", "one")]
    assert [load_file(ref) for ref in refs] == ["one", "two", "two", "three", "one"]


def test_draft_is_invisible_and_discard_leaves_nothing(make_volume: MakeVolume, tmp_path: Path) -> None:
    storage = Storage(make_volume("disk"))
    (tmp_path / "source").write_bytes(b"x" * 100)
    draft = storage.upload(tmp_path / "source", "docs/a", "bytes")
    assert storage.keys_below("docs/") == []
    storage.discard(draft)
    assert {*storage.keys_below(".meshflow/")} <= {".meshflow/.gitignore"}


def test_a_half_written_file_is_never_visible(volume: Volume, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Here because the disk is full."""
    storage = Storage(volume)
    ref = save_file("old", "a.txt", volume)

    def put_half(source: str, target: str) -> None:
        Path(target).write_bytes(Path(source).read_bytes()[:2])
        raise OSError(28, "No space left on device")

    monkeypatch.setattr(type(storage._fs), "put_file", lambda self, *paths: put_half(*paths))
    with pytest.raises(VolumeFailed, match=r"volume 'disk' .* cannot be written to for 'a\.txt': .* No space left"):
        save_file("new one", "a.txt", volume)
    assert load_file(ref) == (tmp_path / "a.txt").read_text() == "old"
    assert {*storage.keys_below(".meshflow/")} <= {".meshflow/.gitignore"}


def test_a_directory_is_no_file_and_is_not_replaced(make_volume: MakeVolume, tmp_path: Path) -> None:
    volume = make_volume("disk")
    save_file("text", "docs/a.txt", volume)
    if not volume.url.startswith("s3"):  # A bucket has no directories, so there may be a file of that name.
        with pytest.raises(VolumeFailed, match="a directory of that name"):
            save_file(b"text", "docs", volume)
    with pytest.raises(MissingFile, match="write 'docs/'"):
        Storage(volume).fetch("docs", tmp_path / "copy")


@pytest.mark.parametrize("key", ["", "/a", "a//b", "../a", "a/..", "./a", ".meshflow/old/x", "a\0"])
def test_unsafe_key_is_rejected(volume: Volume, key: str) -> None:
    with pytest.raises(BadKey):
        save_file("", key, volume)


def test_invalid_key_reference_or_url_raises_clear_error(volume: Volume) -> None:
    with pytest.raises(UsageError, match="leave out the last slash"):
        save_file("", "docs/", volume)
    wrong: Any = "a.txt"
    with pytest.raises(UsageError, match="is no file on a volume"):
        load_file(wrong)
    with pytest.raises(VolumeFailed, match=r"volume 'x' \(gone://x\) cannot be opened"):
        save_file("", "a", Volume("x", "gone://x"))


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16", "cp1252"])
def test_files_with_uppercase_extensions_and_common_encodings_are_read(encoding: str) -> None:
    table, settings = "Größe;µm\r\n1,5;2\r\n", '{"name": "Größe"}'
    assert [type_of_name(name) for name in ("A.CSV", "a.Json", "A.YML")] == ["text", "json", "yaml"]
    assert find_file_type("text").load(io.BytesIO(table.encode(encoding))) == table
    assert find_file_type("json").load(io.BytesIO(settings.encode(encoding))) == {"name": "Größe"}
    assert find_file_type("yaml").load(io.BytesIO(settings.encode(encoding))) == {"name": "Größe"}


def test_yaml_file_type_keeps_numbers_and_strings_distinct() -> None:
    yaml = find_file_type("yaml")
    assert yaml.load(io.BytesIO(b"[12:30, 1e-3, 007]")) == ["12:30", 0.001, "007"]
    values = ["1e3", "010", "12:30", 1e20, "a:\xa0b", "no", "\u200b"]
    written = io.BytesIO()
    yaml.save(values, written)
    assert yaml.load(io.BytesIO(written.getvalue())) == values


@pytest.mark.parametrize(
    ("key", "data", "error"),
    [
        ("a.json", b"{,}", ValueError),
        ("a.yaml", b"a: [", UsageError),
        ("a.npy", b"x", ValueError),
        ("a.csv", b"\x81", UsageError),
    ],
)
def test_decode_error_names_file(tmp_path: Path, key: str, data: bytes, error: type[Exception]) -> None:
    with pytest.raises(error, match=f"^file '{key}': "):
        load_file(save_file(data, key, Volume("lab", str(tmp_path)), "bytes"), file_types.type_of_name(key))


def test_a_text_is_read_in_the_code_page_that_is_named(tmp_path: Path) -> None:
    lab = Volume("lab", str(tmp_path))
    ref = save_file('{"温度": 1}'.encode("cp932"), "a", lab)
    assert load_file(ref, "json", encoding="cp932") == {"温度": 1}
    for encoding, said in ((None, "encoding="), ("ascii", "cannot be read as ascii"), ("klingon", "unknown encoding")):
        with pytest.raises(UsageError, match=said):
            load_file(ref, "text", encoding=encoding)
    assert load_file(save_file("a,b\r\n".encode("utf-16-le"), "b", lab), "text") == "a,b\r\n"


def test_yaml_saved_by_first_release_keeps_strings_and_numbers(tmp_path: Path) -> None:
    lab = Volume("lab", str(tmp_path))
    value = {"1e3": ["12e3", "2E-3", "1.5e3", 1e-05], "b": "2026_03_01"}
    ref = save_file(safe_dump(value, sort_keys=False).encode(), "a", lab)
    assert load_file(dataclasses.replace(ref, mode=None), "yaml") == value
    assert load_file(save_file(b"rate: 1e-3\n", "b", lab), "yaml") == {"rate": 0.001}


@pytest.mark.parametrize("value", [np.zeros(3), np.zeros((2, 2), "u1"), np.float64(1), array("d", [1])])
def test_array_is_not_saved_as_raw_bytes(tmp_path: Path, value: object) -> None:
    lab = Volume("lab", str(tmp_path))
    with pytest.raises(UsageError, match="name another type"):
        save_file(value, "a.tif", lab)
    assert load_file(save_file(np.frombuffer(b"encoded", "u1"), "a.tif", lab)) == b"encoded"
