"""The screen of `meshflow top`, driven as by a person."""

import asyncio
import time
from collections.abc import Iterator
from datetime import UTC, datetime

from textual.widgets import DataTable, Static

from meshflow.cli.top_screen import MeshStatus, TopScreen
from meshflow.session.connection.mesh import NoMesh


def run(number: int, **more: object) -> dict[str, object]:
    counts = {"done": 1, "total": 4}
    return {"id": f"{number:024x}", "name": "[red]x[/]", "state": "running", "reason": None, "counts": counts} | more


def seen(*runs: dict[str, object]) -> MeshStatus:
    node = {"id": "n", "name": "lab1", "state": "alive", "slots": 2, "queues": ["task"], "waiting": {"task": 3}}
    nodes = {"items": [node | {"running": [{"task": "fit"}]}]}
    warnings = [{"text": "a job waits on queue 'gpu'", "fix": "meshflow node --queues gpu"}]
    return MeshStatus({"id": "lab", "nodes": nodes, "open_runs": 1, "warnings": warnings}, {"items": list(runs)})


def told(screen: TopScreen, name: str) -> str:
    return str(screen.query_one(name, Static).render())


def test_cursor_stays_on_its_run_when_rows_are_added_and_markup_is_ignored() -> None:
    def looks() -> Iterator[MeshStatus]:
        yield seen(run(1, now={"text": "each slot is busy"}), run(2, state="failed", reason="ValueError: [b]no\nmore"))
        while True:
            yield seen(run(3), run(1, now={"text": "each slot is busy"}), run(2, state="failed", reason="[b]no"))

    async def use() -> None:
        answers = looks()
        screen = TopScreen(lambda: next(answers), 3600.0)
        async with screen.run_test(size=(100, 30)) as pilot:
            await screen.workers.wait_for_complete()
            await pilot.pause()
            table = screen.query_one("#runs", DataTable)
            assert [str(cell) for cell in table.get_row_at(0)][1:] == [
                "[red]x[/]",
                "",
                "running",
                "1/4",
                "each slot is busy",
            ]
            assert str(table.get_row_at(1)[5]) == "ValueError: [b]no"
            assert "meshflow node --queues gpu" in told(screen, "#mesh")
            await pilot.press("down")
            assert "ValueError: [b]no" in told(screen, "#reason")
            screen._update()
            await screen.workers.wait_for_complete()
            await pilot.pause()
            assert table.row_count == 3
            assert table.cursor_row == 2
            assert [str(cell) for cell in screen.query_one("#nodes", DataTable).get_row_at(0)][2:] == [
                "1/2",
                "task",
                "fit",
            ]
            await pilot.press("q")

    asyncio.run(use())


def test_unreachable_mesh_is_polled_again() -> None:
    def look() -> MeshStatus:
        asked.append(1)
        if len(asked) == 1:
            raise NoMesh("no node answers")
        return seen()

    async def use() -> None:
        screen = TopScreen(look, 0.001)
        async with screen.run_test() as pilot:
            while not screen.query_one("#nodes", DataTable).row_count:
                await pilot.pause(0.001)
            assert told(screen, "#reason") == "no runs yet"

    asked: list[int] = []
    asyncio.run(use())
    assert len(asked) > 1


def test_time_estimate_and_reason_fit_small_screen() -> None:
    end_at = datetime.fromtimestamp(time.time() + 3 * 3600, UTC).isoformat()
    now = {"text": "task 'fit[17]' runs on lab1 " + "and so on " * 9 + "to its end", "likely_end_at": end_at}
    arguments = {"n": 10, "pause": 1.0, "width": 1.0, "sample": "LaB6"}

    async def use() -> None:
        screen = TopScreen(lambda: seen(run(1, now=now, arguments=arguments)), 3600.0)
        async with screen.run_test(size=(200, 24)) as pilot:
            await screen.workers.wait_for_complete()
            await pilot.resize_terminal(80, 24)
            await pilot.pause()
            table = screen.query_one("#runs", DataTable)
            shown = "\n".join(table.render_line(row).text for row in range(table.size.height))
            assert [each for each in ("about 3 h left", "'fit[17]'", "pause=1.0") if each not in shown] == []
            assert table.max_scroll_x == 0
            detail = " ".join(told(screen, "#reason").split())
            assert f"about 3 h left; {now['text']}" in detail

    asyncio.run(use())
