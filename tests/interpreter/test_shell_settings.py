"""Which locales and programs of a command count as others than those of the submitter's shell."""

import os
import sys

import pytest

from meshflow.dependencies import shell_settings
from meshflow.interpreter import misfit, submitter_shell
from meshflow.models import task_notes
from meshflow.protocol.profile import Profile


@pytest.fixture
def noted(monkeypatch):
    def set_only(variables: dict[str, str]) -> None:
        for name in submitter_shell.LOCALE_VARIABLES:
            monkeypatch.delenv(name, raising=False)
        for name, text in variables.items():
            monkeypatch.setenv(name, text)

    def details(of_shell: dict[str, str], of_node: dict[str, str], own: dict[str, str], *code: str) -> list[str]:
        set_only(of_shell)
        monkeypatch.setattr(misfit, "profile", Profile(shell=submitter_shell.describe()).encoded())
        set_only(of_node)
        task_notes.take()
        shell_settings.note_command(["tool"], code, own and of_node | own)
        return [note.detail for note in task_notes.take()]

    monkeypatch.setattr(misfit, "node_name", "")
    return details


@pytest.mark.parametrize(
    ("of_shell", "of_node", "own", "expected"),
    [
        ({"LANG": "C.UTF-8", "LC_ALL": "C"}, {"LANG": "C.UTF-8"}, {}, ["LC_ALL"]),
        ({"LANG": "de_DE.UTF-8"}, {"LANG": "C.UTF-8"}, {}, ["LANG"]),
        ({"LANG": "C.UTF-8", "LC_COLLATE": "C"}, {"LANG": "C.UTF-8"}, {}, ["LC_COLLATE"]),
        ({"LC_ALL": "C.UTF-8"}, {"LANG": "C.utf8"}, {}, []),
        ({"LC_ALL": "POSIX"}, {}, {}, []),
        ({"LC_PAPER": "de_DE.UTF-8"}, {"LANG": "C.UTF-8"}, {}, []),
        ({"LANG": "de_DE.UTF-8"}, {"LANG": "C.UTF-8"}, {"LC_ALL": "C"}, []),
    ],
)
def test_a_locale_counts_if_it_would_have_decided(noted, of_shell, of_node, own, expected):
    assert noted(of_shell, of_node, own) == expected


@pytest.mark.parametrize(
    ("of_shell", "of_node", "own", "is_other"),
    [
        ("new old", "old", "", True),
        ("new", "old", "", True),
        ("old new", "old", "", False),
        ("empty old", "old", "", False),
        ("data old", "old", "", False),
        ("linked old", "old", "", False),
        ("new old", "new", "", False),
        ("new old", "empty", "old", False),
    ],
)
def test_a_program_counts_if_the_shell_would_not_start_it(noted, tmp_path, of_shell, of_node, own, is_other):
    for folder in ("old", "new", "empty", "data", "linked"):
        (tmp_path / folder).mkdir()
    for folder, mode in (("old", 0o755), ("new", 0o755), ("data", 0o644)):
        (tmp_path / folder / "tool").touch(mode)
    (tmp_path / "linked/tool").symlink_to(tmp_path / "old/tool")

    def path(folders: str) -> dict[str, str]:
        return {"PATH": ":".join(f"{tmp_path}/{each}" for each in folders.split())} if folders else {}

    program = f"{tmp_path}/{own or of_node}/tool"
    assert noted(path(of_shell), path(of_node), path(own), program) == [f"the program {program}"] * is_other


@pytest.mark.parametrize(("is_on_node", "is_in_shell"), [(True, False), (True, True), (False, False)])
def test_a_python_counts_if_only_the_node_has_activated_it(noted, monkeypatch, tmp_path, is_on_node, is_in_shell):
    (tmp_path / "python").touch(0o755)
    own = os.path.dirname(sys.executable)
    activated = f"{own}:{tmp_path}"
    monkeypatch.setattr(submitter_shell, "_path_of_node", lambda: activated if is_on_node else "/nowhere")
    of_shell = {"PATH": f"{activated}:/more" if is_in_shell else str(tmp_path)}
    expected = [f"the program {own}/python"] * (is_on_node and not is_in_shell)
    assert noted(of_shell, {"PATH": activated}, {}, f"{own}/python") == expected
