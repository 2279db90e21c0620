"""What an owner learns from tasks that a host has returned because its copy of the project was used."""

from types import SimpleNamespace

import pytest

from meshflow.core.owner.project_placement import ProjectPlacement
from meshflow.protocol.member import HostPath
from meshflow.protocol.outcomes import Cause, Note, Outcome, Topic
from meshflow.protocol.project import ProjectHost
from tests.core.builders import BOB

COPY = Note(Topic.PROJECT_COPY, "other")
COPY_WAS_USED = Outcome(Cause.NEEDS_PROJECT, "data/a.nc", notes=(COPY,))


@pytest.fixture
def placement():
    shapes = [SimpleNamespace(at_most_once=False, fingerprint="f")] * 100
    tasks = SimpleNamespace(shapes=shapes, names=[f"fit{number}" for number in range(100)])
    fold = SimpleNamespace(tasks=tasks, mapped_name=lambda task: "")
    dispatcher = SimpleNamespace(rematch=lambda: None)
    return ProjectPlacement(ProjectHost(HostPath("home", "/project"), ()), fold, dispatcher, b"")


def test_a_kind_moves_when_one_of_its_tasks_is_returned_twice(placement):
    assert [placement.note_returned(task, "fit", BOB, COPY_WAS_USED) for task in (0, 1, 0)] == [False, False, True]
    assert [note.topic for note in placement.notes] == [Topic.PROJECT_COPY, Topic.PROJECT_FILES]


def test_the_note_names_a_task_with_its_digits(placement):
    placement.note_returned(5, "fit", BOB, Outcome(Cause.NEEDS_PROJECT, "data/a.nc"))
    assert [note.detail for note in placement.notes] == ["'fit5' (data/a.nc)"]


def test_not_all_rows_of_a_large_map_are_tried_in_vain(placement):
    assert any(placement.note_returned(task, "fit", BOB, COPY_WAS_USED) for task in range(50))


def test_a_kind_moves_at_once_if_the_copy_cannot_be_watched(placement):
    assert placement.note_returned(0, "fit", BOB, Outcome(Cause.NEEDS_PROJECT, notes=(COPY,)))
    assert (placement.notes, placement.remembered) == ([COPY], [])
