"""Which paths on the own disk of a host are the user's data."""

import pytest

from meshflow.processes.runner import own_files
from meshflow.protocol.dependencies import ABSENT, FOLDER, Dependency, Kind, Record, encode


@pytest.fixture
def home(tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("PATH", f"{tmp_path}/bin:{tmp_path}/tools/bin")
    monkeypatch.setenv("HF_HOME", f"{tmp_path}/models")
    (tmp_path / "solver").touch(mode=0o755)
    return tmp_path


def notes_of(*used, host="other"):
    return [note.detail for note in own_files.disk_notes(encode(Record(host, used)), ["/data/project"], "home")]


@pytest.mark.parametrize(
    "path", ["data/x.csv", "x.csv", "/data/x.csv", "/scratch/run/x.h5", "/Users/me/x", "/Volumes/disk/x"]
)
def test_data_is_named(home, path):
    assert notes_of(Dependency(Kind.EXISTS, str(home / path), ABSENT)) == [f"inputs on other ({home / path})"]


@pytest.mark.parametrize(
    "path",
    [
        *(".netrc", ".keras/models/a", "model_cache/a", "nltk_data/a", "models/a", "env/lib/site-packages/a/b.json"),
        *("bin/tool", "tools/share/table", "solver", "lib/a.py", "/tmp/cache/a", "/etc/a", "/data/project/a"),
    ],
)
def test_programs_settings_caches_and_the_project_are_not(home, path):
    assert not notes_of(Dependency(Kind.READ, str(home / path), "digest"))


@pytest.mark.parametrize("path", ["/tmp/a", "/opt/a/b"])
def test_in_temporary_and_optional_folders_only_what_was_read_is_data(home, path):
    assert notes_of(Dependency(Kind.READ, path, "digest")) == [f"inputs on other ({path})"]
    assert not notes_of(Dependency(Kind.WROTE, path, "digest"), Dependency(Kind.EXISTS, path, ABSENT))


@pytest.mark.parametrize(
    "folder", ["/tmp/of-laptop", "/var/tmp/of-laptop", "/var/folders/x/T/tmpab", "/opt/data", "/run/media/me/usb"]
)
def test_a_client_is_told_of_data_in_folders_of_the_system(home, folder):
    def of_client(*used):
        record = encode(Record("lab", used))
        return [note.detail for note in own_files.disk_notes(record, ["/data/project"], "me@laptop")]

    assert of_client(Dependency(Kind.LISTED, folder, "")) == [f"inputs on lab ({folder})"]
    assert of_client(Dependency(Kind.WROTE, f"{folder}/a", "digest")) == [f"outputs on lab ({folder}/a)"]
    assert of_client(Dependency(Kind.EXISTS, folder, ABSENT)) == [f"inputs on lab ({folder})"]
    assert of_client(Dependency(Kind.READ, f"{folder}/a", "digest")) == [f"inputs on lab ({folder}/a)"]
    assert of_client(Dependency(Kind.EXISTS, "/raid7/raw", ABSENT)) == ["inputs on lab (/raid7/raw)"]
    assert not of_client(Dependency(Kind.EXISTS, "/word/d", ABSENT), Dependency(Kind.EXISTS, "/word/{print}", ABSENT))
    assert not of_client(Dependency(Kind.WROTE, f"{folder}/a", ABSENT))
    assert not of_client(Dependency(Kind.WROTE, f"{folder}/cache/a", "digest"))


def test_words_and_folders_are_not(home):
    assert not notes_of(Dependency(Kind.EXISTS, "/b/d", ABSENT), Dependency(Kind.WROTE, f"{home}/out", FOLDER))


def test_a_shared_disk_is_not(home, monkeypatch):
    monkeypatch.setattr(own_files.file_systems, "is_local", lambda _: False)
    assert not notes_of(Dependency(Kind.READ, f"{home}/x.csv", "digest"))


def test_a_client_is_told_of_a_path_that_a_shared_disk_lacks(home, monkeypatch):
    monkeypatch.setattr(own_files.file_systems, "is_local", lambda _: False)
    used = Dependency(Kind.READ, "/nfs/x.csv", "digest"), Dependency(Kind.LISTED, "/nfs/raw", "")
    (note,) = own_files.disk_notes(encode(Record("lab", used)), ["/data/project"], "me@laptop")
    assert note.detail == "inputs on lab (/nfs/raw)"


def test_an_earlier_result_of_the_submitter_has_no_note(home):
    assert not notes_of(Dependency(Kind.READ, f"{home}/x.csv", "digest"), host="home")
