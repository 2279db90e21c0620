"""When a process asks whether its attempt still counts."""

import time
from pathlib import Path

import pytest

from meshflow.ids import RunId
from meshflow.volumes import Volume, save_file
from meshflow.volumes.fence import fence


@pytest.fixture
def questions(monkeypatch: pytest.MonkeyPatch, request: pytest.FixtureRequest) -> list[RunId | None]:
    """The runs that were asked, by a task of a new one."""
    asked: list[RunId | None] = []
    monkeypatch.setattr(fence, "confirm", lambda: asked.append(fence.run))
    monkeypatch.setattr(fence, "run", RunId(request.node.name))
    return asked


@pytest.mark.parametrize("scheme", ["", "memory://"])
def test_only_replacing_with_other_content_asks(questions: list[RunId | None], tmp_path: Path, scheme: str) -> None:
    volume = Volume("lab", f"{scheme}{tmp_path}")
    save_file("one", "a.txt", volume)
    save_file("one", "a.txt", volume)
    assert not questions
    save_file("two", "a.txt", volume)
    assert len(questions) == 1


def test_answer_holds_for_a_second_and_one_run(questions: list[RunId | None], monkeypatch: pytest.MonkeyPatch) -> None:
    first, second = fence.run, RunId("second")
    for now, run in ((10.0, first), (10.9, first), (11.1, first), (11.2, second), (20.0, None)):
        monkeypatch.setattr(time, "clock_gettime", lambda _, now=now: now)
        fence.run = run
        fence.wait()
    assert questions == [first, first, second]
