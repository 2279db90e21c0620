"""The screen of `meshflow top`. It gets the same documents as the page (`meshflow.web.queries`).

Invariant: texts from users are shown as they are. Textual would otherwise read `[red]` in them as a colour.
"""

import time
from collections.abc import Callable, Mapping, Sequence
from datetime import datetime
from functools import partial
from typing import ClassVar, NamedTuple

from rich.text import Text
from textual.app import App, ComposeResult
from textual.binding import BindingType
from textual.containers import Vertical
from textual.widgets import DataTable, Footer, Static

from meshflow.cli.output import STATE_COLORS, cells, one_line
from meshflow.cli.terminal import wrap_text
from meshflow.client.documents import Document
from meshflow.errors import MeshflowError
from meshflow.labels import label_of
from meshflow.protocol.outcomes import summary_of
from meshflow.views.forecast import time_left

_RUNS = ("RUN", "WORKFLOW", "ARGUMENTS", "STATE", "DONE", "NOW")
_NODES = ("NODE", "STATE", "SLOTS", "QUEUES", "RUNNING")
_ID = 8
_ARGUMENTS_CHARS = 32
_PADDING = 2
"""Around a cell, and also the width of a scroll bar."""
_SHARE = 6
"""On a narrow screen, a column before the last one gets at most this part of the width."""
_MIN_WIDTH = 13
_ROW_LINES, _REASON_LINES = 3, 5


class MeshStatus(NamedTuple):
    """The mesh at one moment."""

    mesh: Document
    runs: Document


class TopScreen(App[None]):
    """Shows what `query` returns, every `delay_s` seconds."""

    CSS = """
    #mesh, #reason { height: auto; padding: 0 1; }
    #mesh { text-style: bold; }
    #reason { max-height: 8; border-top: solid $primary; }
    #runs { height: 1fr; }
    #nodes { height: auto; max-height: 30%; border-top: solid $primary; }
    """
    BINDINGS: ClassVar[list[BindingType]] = [("q", "quit", "Quit"), ("tab", "focus_next", "Runs or nodes")]
    ENABLE_COMMAND_PALETTE = False

    def __init__(self, query: Callable[[], MeshStatus], delay_s: float, advise: Callable[[str], str] = str) -> None:
        """`advise` completes a suggested command."""
        super().__init__()
        self._advise = advise
        self._query = query
        self._delay_s = delay_s
        self._reasons: dict[str, str] = {}
        self._status: MeshStatus | None = None

    def compose(self) -> ComposeResult:
        """The parts of the screen, from top to bottom."""
        with Vertical():
            yield Static("looking for the mesh", id="mesh", markup=False)
            yield DataTable(id="runs", cursor_type="row", zebra_stripes=True)
            yield DataTable(id="nodes", cursor_type="row")
            yield Static("", id="reason", markup=False)
        yield Footer()

    def on_mount(self) -> None:
        """The screen is there."""
        self._table("runs").focus()
        self._update()

    def on_resize(self) -> None:
        """The terminal has another size."""
        if self._status is not None:
            self.call_after_refresh(self._show, self._status)

    def on_data_table_row_highlighted(self, event: DataTable.RowHighlighted) -> None:
        """The user has moved to another row."""
        if event.data_table.id == "runs":
            self._explain()

    def _update(self) -> None:
        self.run_worker(self._poll, thread=True, exclusive=True, exit_on_error=False)

    def _poll(self) -> None:
        """Ask the mesh, in a thread, because the answer may take long."""
        try:
            status = self._query()
        except MeshflowError as problem:
            self.call_from_thread(self.query_one("#mesh", Static).update, str(problem))
        else:
            self.call_from_thread(self._show, status)
        self.call_from_thread(partial(self.set_timer, self._delay_s, self._update))

    def _show(self, status: MeshStatus) -> None:
        self._status = status
        nodes, runs = status.mesh["nodes"]["items"], status.runs["items"]
        waiting = sum(sum((node["waiting"] or {}).values()) for node in nodes)
        lines = [
            f"mesh {status.mesh['id']}   nodes {len(nodes)}   open runs {status.mesh['open_runs']}   "
            f"waiting jobs {waiting}"
        ]
        lines += [
            f"! {each['text']}      {self._advise(each['fix'] or '')}".rstrip() for each in status.mesh["warnings"]
        ]
        lines += [
            f"calls of {each['function']}: {each['running']} running, {each['waiting']} waiting"
            for each in status.mesh.get("calls", {}).get("items", ())
        ]
        self.query_one("#mesh", Static).update("\n".join(lines))
        rows = {run["id"]: _run_cells(run, (run.get("now") or {}).get("text") or run["reason"] or "") for run in runs}
        self._reasons = {run: row[-1] for run, row in rows.items()}
        self._fill("runs", _RUNS, rows)
        self._fill("nodes", _NODES, {node["id"]: _node_cells(node) for node in nodes})
        self._explain()

    def _fill(self, name: str, headers: Sequence[str], rows: Mapping[str, Sequence[str]]) -> None:
        """Show other rows. The cursor stays at the same one."""
        table = self._table(name)
        chosen, top = self._selected_key(table), table.scroll_y
        widths = _widths([headers, *rows.values()], self.size.width)
        table.clear(columns=True)
        for header, width in zip(headers, widths, strict=True):
            table.add_column(header, width=width)
        for key, row in rows.items():
            parts = [_cut(one_line(cell), width, _ROW_LINES) for cell, width in zip(row, widths, strict=True)]
            texts = [Text("\n".join(lines), STATE_COLORS.get(lines[0], "")) for lines in parts]
            table.add_row(*texts, key=key, height=max(map(len, parts)))
        if chosen in table.rows:
            table.move_cursor(row=table.get_row_index(chosen), scroll=False)
            table.scroll_to(y=top, animate=False)

    def _explain(self) -> None:
        run = self._selected_key(self._table("runs"))
        lines = _cut(f"{run}   {self._reasons.get(run, '')}", self.size.width - _PADDING, _REASON_LINES)
        text = "\n".join([*lines, self._advise(f"meshflow explain {run[:_ID]}")]) if run else "no runs yet"
        self.query_one("#reason", Static).update(text)

    def _table(self, name: str) -> "DataTable[Text]":
        return self.query_one(f"#{name}", DataTable)

    @staticmethod
    def _selected_key(table: "DataTable[Text]") -> str:
        """The key of the row with the cursor; empty: there are no rows."""
        keys = [row.key.value or "" for row in table.ordered_rows]
        return keys[table.cursor_row] if table.cursor_row < len(keys) else ""


def _widths(rows: Sequence[Sequence[str]], screen: int) -> list[int]:
    """The widths of the columns. The last one has the sentences, and gets what the others leave."""
    *widths, last = [max(map(cells, column)) for column in zip(*rows, strict=True)]
    room = screen - _PADDING * (len(rows[0]) + 1)
    if sum(widths) + last > room:
        widths = [min(width, max(_MIN_WIDTH, screen // _SHARE)) for width in widths]
    return [*widths, min(last, max(_MIN_WIDTH, room - sum(widths)))]


def _cut(text: str, width: int, most: int) -> list[str]:
    """At most `most` lines of a text. A number that has no room is left out whole."""
    lines = wrap_text(text, width)
    if len(lines) > most:
        lines[most - 1 :] = [wrap_text(lines[most - 1], width - 1)[0] + "…"]
    return [line if cells(line) <= width else "…" for line in lines]


def _run_cells(run: Document, reason: str) -> list[str]:
    counts = run["counts"]
    done = f"{counts['done']}/{counts['total']}"
    now = run.get("now") or {}
    end_at = now.get("likely_end_at") and datetime.fromisoformat(now["likely_end_at"]).timestamp()
    summary = "; ".join(filter(None, (time_left(end_at, time.time()), summary_of(reason))))
    return [
        run["id"][:_ID],
        run["name"],
        label_of(run.get("arguments", {}), _ARGUMENTS_CHARS),
        str(now.get("state", run["state"])),
        done,
        summary,
    ]


def _node_cells(node: Document) -> list[str]:
    running = node["running"]
    busy = "-" if running is None else node.get("busy_slots", len(running))
    tasks = ", ".join(f"{each['task']} {each.get('label') or ''}".rstrip() for each in running or ())
    return [node["name"], node["state"], f"{busy}/{node['slots']}", ",".join(node["queues"]), tasks]
