"""What a notebook shows of runs and clients, and for how long. `test_cells.py` has a real kernel."""

from dataclasses import replace
from itertools import count

from meshflow.client.client import Client
from meshflow.protocol.requests import Append
from meshflow.session.runs.notebook import RunRenderer, render_client
from meshflow.views.notebook import Bar, DisplayContent, Displays
from tests.client.fake_mesh import FakeClock, FakeMesh
from tests.client.run_stories import RECORD, RUN, creation, dag_log, workflow_log


def test_display_escapes_html_and_has_plain_text_form() -> None:
    bundle = DisplayContent("<Run>", (Bar("<i>", 1, 2),), ("<script>",)).bundle()
    assert bundle["text/plain"] == "<Run>\n<i>: 1/2 tasks done\n<script>"
    assert '<progress value="1" max="2">' in bundle["text/html"]
    assert not any(text in bundle["text/html"] for text in ("<Run>", "<i>", "<script>"))


def test_a_run_is_shown_with_its_progress_and_reasons_until_its_end(client: Client, mesh: FakeMesh) -> None:
    mesh.store.perform([creation(), Append(workflow_log()[0]), *map(Append, dag_log()[:2])])
    look = RunRenderer(client.run(RUN))
    title = f"<RunHandle {RUN} of 'simple': running>"
    assert look() == DisplayContent(title, (Bar("simple", 0, 2),), ("task 'put' runs on bob",))
    mesh.alice.store_error = mesh.bob.store_error = "disk full"
    assert look().notes == ("run of 'simple' pauses: the store does not answer: disk full",)
    mesh.alice.store_error = mesh.bob.store_error = ""
    mesh.store.perform([*map(Append, dag_log()[2:]), Append(workflow_log()[1])])
    assert look() == DisplayContent(title.replace("running", "completed"), (Bar("simple", 2, 2),), is_last=True)


def test_a_client_is_shown_with_the_open_runs_and_closing_it_ends_its_displays(client: Client, mesh: FakeMesh) -> None:
    mesh.store.perform([creation(replace(RECORD, name="scan"))])
    look = RunRenderer(client.run(RUN))
    assert render_client(client) == DisplayContent(repr(client), (Bar(f"scan {RUN[:8]}", 0, 0),))
    client.close()
    assert render_client(client).is_last
    assert look().is_last


def test_one_thread_sends_only_changes_and_ends_with_the_last_display() -> None:
    threads: list[object] = []
    shown: list[DisplayContent] = []
    displays = Displays(FakeClock(), threads.append)
    pictures = [DisplayContent("a"), DisplayContent("b"), DisplayContent("c", is_last=True)]
    displays.add(iter(pictures).__next__, shown.append, pictures[0])
    displays.add(iter([]).__next__, shown.append, pictures[0])  # It raises.
    assert [displays.refresh() for _ in pictures] == [True, True, False]
    assert (shown, len(threads)) == (pictures[1:], 1)
    displays.add(lambda: pictures[0], shown.append, pictures[0])
    assert len(threads) == 2


def test_expired_and_surplus_displays_stop_updating_with_notice() -> None:
    clock, looks = FakeClock(), count()
    shown: list[DisplayContent] = []
    displays = Displays(clock, lambda _: None)
    for number in range(21):
        displays.add(lambda: DisplayContent(f"look {next(looks)}"), shown.append, DisplayContent(str(number)))
    assert displays.refresh()
    assert [each.title for each in shown if each.is_last] == ["0"]
    clock.sleep(3600)
    assert not displays.refresh()
    assert sum("no longer updated" in "".join(each.notes) for each in shown) == 21
