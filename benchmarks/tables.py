"""Tables and the chart in documents, made from what was measured: nobody copies a number by hand.

    python -m benchmarks.tables

A document says where a table belongs by two comments, `<!-- measured: calls -->` and `<!-- end -->`; what stands
between them is replaced by the table of `results/calls.json`. It has a row for each system and a column for each thing
that was measured, for figures are named `<thing>, <system>`. A test fails while a document says something else.
`<!-- measured: real_work time -->` selects the figures whose names begin with `time: `, and
`<!-- measured: headlines -->` is the table of the README.
"""

import json
import re
import textwrap
from pathlib import Path
from typing import Any

from benchmarks.measure import RESULTS, ROOT, shown
from benchmarks.plot import Bars, draw_bars
from benchmarks.systems import OURS

DOCUMENTS = (ROOT / "README.md", ROOT / "benchmarks" / "README.md")
CHART = RESULTS / "calls.svg"

_MAX_COLUMNS = 10
"""A table of more things has a row for each thing, and a column for each system."""

_HEADLINES = (
    ("real_work", "real run", OURS, "One host: six small tasks with pandas, SciPy and scikit-learn"),
    ("real_work", "real run", f"{OURS} warm", "One host: the same as a warm run"),
    ("real_work", "200 frames of 8 MB", OURS, "One host: correct and sum 200 images of 8 MB"),
    ("real_work", "3 GB to the program", OURS, "One host: a task returns an array of 3 GB to your script"),
    ("four_hosts", "32 pairs", OURS, "Four hosts: create 64 arrays of 8 MB, and combine them in pairs"),
    ("four_hosts", "tree of 64", OURS, "Four hosts: create 64 arrays of 8 MB, and add them all up"),
    ("four_hosts", "1 GB to the program", OURS, "Four hosts: a task returns an array of 1 GB to your script"),
)
"""The question, row and MeshFlow's column of each line in the README, and a title that needs no method."""

_LOOPS = {
    OURS: f"{OURS}, a round with a task",
    "DBOS step": "DBOS on SQLite, a round with a step",
    "DBOS child workflow": "DBOS on SQLite, a round with a child workflow",
    "Temporal": "Temporal, a round with an activity",
}
"""The figures of `durable_loop` in the README, by column."""

_PLACE = re.compile(r"(<!-- measured: (\w+)(?: (\w+))? -->\n).*?(<!-- end -->)", re.DOTALL)


def main() -> None:
    """Bring the documents up to date."""
    for path in DOCUMENTS:
        old = path.read_text(encoding="utf-8")
        new = filled(old)
        if new != old:
            path.write_text(new, encoding="utf-8")
        print(f"{path.relative_to(ROOT)}: {'written' if new != old else 'up to date'}")
    draw_calls(CHART)


def draw_calls(path: Path) -> None:
    """Draw the table of calls: a panel for each column, with the best system on top."""
    result = _result("calls")
    columns: dict[tuple[str, str], dict[str, float]] = {}
    for figure in result["figures"]:
        column, _, system = figure["name"].rpartition(", ")
        columns.setdefault((column, figure["unit"]), {})[system] = figure["median"]
    panels = [
        Bars(
            f"{column} ({unit}, {'less' if unit == 'ms' else 'more'} is better)",
            dict(sorted(bars.items(), key=lambda bar: bar[1], reverse=unit != "ms")),
        )
        for (column, unit), bars in columns.items()
    ]
    draw_bars(path, f"{result['question']} (commit {result['commit']})", panels, marked=OURS)


def filled(text: str) -> str:
    """A document with its tables as they should be."""

    def fill(place: re.Match[str]) -> str:
        content = headlines() if place[2] == "headlines" else table(selected(_result(place[2]), place[3]))
        return place[1] + content + place[4]

    return _PLACE.sub(fill, text)


def headlines() -> str:
    """The times of some rows, with the best one of each in bold."""
    lines = ["| Seconds; less is better | MeshFlow | Dask | Ray |", "|---|---:|---:|---:|"]
    for question, row, ours, title in _HEADLINES:
        seconds = {
            each["name"].replace(" distributed", ""): each["median"] / (1000 if each["unit"] == "ms" else 1)
            for each in selected(_result(question), "time")["figures"]
        }
        lines.append(_headline(title, [seconds[f"{system}, {row}"] for system in (ours, "Dask", "Ray")]))
    loop = {each["name"]: each["median"] for each in _result("durable_loop")["figures"]}
    lines += ["", f"| Milliseconds | {' | '.join(_LOOPS)} |", "|---|" + "---:|" * len(_LOOPS)]
    lines.append(_headline("One round of a loop that survives a crash", [loop[name] for name in _LOOPS.values()]))
    results = map(_result, ("real_work", "four_hosts", "durable_loop"))
    origins = dict.fromkeys(f"{each['commit']} on {each['machine']['processor']}" for each in results)
    return "\n".join([*lines, "", f"Medians, measured at commit {' and '.join(origins)}."]) + "\n"


def _headline(title: str, times: list[float]) -> str:
    cells = [f"**{each:.3g}**" if each == min(times) else f"{each:.3g}" for each in times]
    return f"| {title} | {' | '.join(cells)} |"


def selected(result: dict[str, Any], kind: str | None) -> dict[str, Any]:
    """The result with only the figures of one kind, which is removed from their names. None: with all figures."""
    start = f"{kind}: " if kind else ""
    found = [figure for figure in result["figures"] if figure["name"].startswith(start)]
    return {**result, "figures": [{**figure, "name": figure["name"].removeprefix(start)} for figure in found]}


def table(result: dict[str, Any]) -> str:
    """What was measured, with what was not, and where and when."""
    medians: dict[tuple[str, str], str] = {}
    columns: dict[str, str] = {}
    rows: dict[str, None] = {}
    for figure in result["figures"]:
        column, _, row = figure["name"].rpartition(", ")
        columns[column] = figure["unit"]
        rows[row] = None
        medians[row, column] = shown(figure["median"])
    left_out = [line.partition(": ")[0] for line in result["skipped"]]
    rows.update(dict.fromkeys(name for name in left_out if ", " not in name))  # with it, only one thing was left out
    cells = [["", *(f"{column} ({unit})" for column, unit in columns.items())]]
    cells += [[row, *(medians.get((row, column), "-") for column in columns)] for row in rows]
    head, *body = zip(*cells, strict=True) if len(columns) > _MAX_COLUMNS else cells
    lines = [
        "| | " + " | ".join(head[1:]) + " |",
        "|---|" + "---:|" * len(head[1:]),
        *("| " + " | ".join(each) + " |" for each in body),
        "",
        *(f"Not measured: {' '.join(line.split())}\n" for line in result["skipped"]),
        _origin(result),
    ]
    return "\n".join(lines) + "\n"


def _origin(result: dict[str, Any]) -> str:
    machine, day = result["machine"], result["measured_at"].partition("T")[0]
    # The commit says which MeshFlow it was; many commits have the same version.
    versions = "; ".join(f"{name} {version}" for name, version in result["versions"].items() if name != OURS)
    text = (
        f"Medians, measured on {day} at commit {result['commit']} with {machine['cores']} cores "
        f"({machine['processor']}). Versions: {versions}."
    )
    return textwrap.fill(text, 120, break_on_hyphens=False)


def _result(question: str) -> dict[str, Any]:
    result: dict[str, Any] = json.loads((RESULTS / f"{question}.json").read_text(encoding="utf-8"))
    return result


if __name__ == "__main__":
    main()
