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
from collections.abc import Callable, Sequence
from pathlib import Path
from statistics import median
from typing import Any, NamedTuple

from benchmarks.measure import RESULTS, ROOT, shown
from benchmarks.plot import Bars, draw_bars
from benchmarks.systems import OURS

DOCUMENTS = (ROOT / "README.md", ROOT / "benchmarks" / "README.md")
CHART = RESULTS / "calls.svg"

_MAX_COLUMNS = 10
"""A table of more things has a row for each thing, and a column for each system."""

_SCHEDULER_REWRITTEN_AT = "2026-12-31T02:53:43Z"
"""The time of commit 25a0a8f7. Earlier results are those of another scheduler."""

_LEGEND = "Each cell has the median of n samples and their range, or with n=1 a single value."


class _Headline(NamedTuple):
    """A row in the README."""

    title: str
    """It needs no method."""
    question: str
    figures: tuple[str | None, ...]
    """The name of the figure in each column, or None if that system was not measured."""


class _Comparison(NamedTuple):
    """A table in the README."""

    heading: str
    unit: str
    systems: tuple[str, ...]
    rows: tuple[_Headline, ...]


def _with_dask_and_ray(question: str, row: str, title: str, ours: str = OURS) -> _Headline:
    return _Headline(title, question, tuple(f"time: {system}, {row}" for system in (ours, "Dask", "Ray")))


def _with_far_node(work: str, title: str) -> _Headline:
    return _Headline(title, "far_node", (f"{work}, {OURS} with the far node", f"{work}, Dask with the far node", None))


_MODEL_SYSTEMS = (OURS, "multiprocessing.Pool", "Ray Data")


def _with_model(work: str, title: str) -> _Headline:
    return _Headline(title, "models", tuple(f"time: {work}, {system}" for system in _MODEL_SYSTEMS))


_WORK = (
    _with_dask_and_ray("real_work", "real run", "One host: six small tasks with pandas, SciPy and scikit-learn"),
    _with_dask_and_ray("real_work", "real run", "One host: the same as a warm run", f"{OURS} warm"),
    _with_dask_and_ray("real_work", "200 frames of 8 MB", "One host: correct and sum 200 images of 8 MB"),
    _with_dask_and_ray("real_work", "3 GB to the next task", "One host: pass an array of 3 GB to the next task"),
    _with_dask_and_ray("real_work", "3 GB to the program", "One host: return an array of 3 GB to your script"),
    _with_dask_and_ray("four_hosts", "32 pairs", "Four hosts: combine 64 new arrays of 8 MB in pairs"),
    _with_dask_and_ray("four_hosts", "tree of 64", "Four hosts: add up 64 new arrays of 8 MB"),
    _with_dask_and_ray("four_hosts", "1 GB to the program", "Four hosts: return an array of 1 GB to your script"),
    _with_far_node("300 tasks of 20 ms", "With a far node: 300 tasks of 20 ms"),
    _with_far_node("12 values of 8 MB and a merge", "With a far node: merge 12 values of 8 MB"),
)
_MODELS = (_with_model("20,000 texts", "Embed 20,000 texts"), _with_model("2,000 images", "Classify 2,000 images"))
_LOOPS = {
    OURS: f"{OURS}, a round with a task",
    "DBOS step": "DBOS on SQLite, a round with a step",
    "DBOS child workflow": "DBOS on SQLite, a round with a child workflow",
    "Temporal": "Temporal, a round with an activity",
}
_LOOP = _Headline("One round of a loop that survives a crash", "durable_loop", tuple(_LOOPS.values()))

_COMPARISONS = (
    _Comparison("Seconds; less is better", "s", (OURS, "Dask", "Ray"), _WORK),
    _Comparison("Seconds", "s", _MODEL_SYSTEMS, _MODELS),
    _Comparison("Milliseconds", "ms", tuple(_LOOPS), (_LOOP,)),
)

_MS_IN = {"ms": 1, "s": 1000}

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
        columns.setdefault((column, figure["unit"]), {})[system] = median(figure["values"])
    panels = [
        Bars(
            f"{column} ({unit}, {'less' if unit == 'ms' else 'more'} is better)",
            dict(sorted(bars.items(), key=lambda bar: bar[1], reverse=unit != "ms")),
        )
        for (column, unit), bars in columns.items()
    ]
    age = ", earlier scheduler" if _is_outdated(result) else ""
    draw_bars(path, f"{result['question']} (commit {result['commit']}{age})", panels, marked=OURS)


def filled(text: str) -> str:
    """A document with its tables as they should be."""

    def fill(place: re.Match[str]) -> str:
        content = headlines() if place[2] == "headlines" else table(selected(_result(place[2]), place[3]))
        return place[1] + content + place[4]

    return _PLACE.sub(fill, text)


class _Origins:
    """Where and when the figures of one table were measured. Each origin after the first has a mark."""

    def __init__(self, describe: Callable[[dict[str, Any]], str]) -> None:
        self._describe = describe
        self._marks: dict[str, str] = {}

    def mark(self, figure: dict[str, Any], result: dict[str, Any]) -> str:
        """The mark for the cell of a figure."""
        origin = figure.get("origin", result)
        text = self._describe(origin)
        if _is_outdated(origin):
            text += " **These figures predate the scheduler of version 0.4.0, and today's may differ.**"
        return self._marks.setdefault(text, "†" * len(self._marks))

    def caption(self) -> str:
        """The text below the table."""
        parts = [f"{mark} {text}".lstrip() for text, mark in self._marks.items()]
        return "\n".join(textwrap.fill(part, 120, break_on_hyphens=False) for part in (_LEGEND, *parts))


def headlines() -> str:
    """The times of some rows, with the best one of each in bold."""
    origins = _Origins(lambda origin: f"Measured at commit {origin['commit']} on {origin['machine']['processor']}.")
    lines = []
    for comparison in _COMPARISONS:
        lines.append(f"| {comparison.heading} | {' | '.join(comparison.systems)} |")
        lines.append("|---|" + "---:|" * len(comparison.systems))
        lines += [_headline(row, comparison.unit, origins) for row in comparison.rows]
        lines.append("")
    return "\n".join([*lines, origins.caption()]) + "\n"


def _headline(row: _Headline, unit: str, origins: _Origins) -> str:
    result = _result(row.question)
    by_name = {each["name"].replace(" distributed", ""): each for each in result["figures"]}
    figures = {name: by_name[name] for name in row.figures if name is not None}
    samples = {
        name: [value * _MS_IN[figure["unit"]] / _MS_IN[unit] for value in figure["values"]]
        for name, figure in figures.items()
    }
    best = min(map(median, samples.values()))
    cells = {
        name: _cell(values, "{:.3g}".format, is_bold=median(values) == best) + origins.mark(figures[name], result)
        for name, values in samples.items()
    }
    return f"| {row.title} | {' | '.join('-' if name is None else cells[name] for name in row.figures)} |"


def _cell(values: Sequence[float], show: Callable[[float], str], *, is_bold: bool = False) -> str:
    middle = f"**{show(median(values))}**" if is_bold else show(median(values))
    spread = f"{show(min(values))} to {show(max(values))}, " if len(values) > 1 else ""
    return f"{middle} ({spread}n={len(values)})"


def _is_outdated(origin: dict[str, Any]) -> bool:
    return bool(origin["measured_at"] < _SCHEDULER_REWRITTEN_AT)


def selected(result: dict[str, Any], kind: str | None) -> dict[str, Any]:
    """The result with only the figures of one kind, which is removed from their names. None: with all figures."""
    start = f"{kind}: " if kind else ""
    found = [figure for figure in result["figures"] if figure["name"].startswith(start)]
    return {**result, "figures": [{**figure, "name": figure["name"].removeprefix(start)} for figure in found]}


def table(result: dict[str, Any]) -> str:
    """What was measured, with what was not, and where and when."""
    origins = _Origins(_origin)
    texts: dict[tuple[str, str], str] = {}
    columns: dict[str, str] = {}
    rows: dict[str, None] = {}
    for figure in result["figures"]:
        column, _, row = figure["name"].rpartition(", ")
        columns[column] = figure["unit"]
        rows[row] = None
        texts[row, column] = _cell(figure["values"], shown) + origins.mark(figure, result)
    left_out = [line.partition(": ")[0] for line in result["skipped"]]
    rows.update(dict.fromkeys(name for name in left_out if ", " not in name))  # with it, only one thing was left out
    cells = [["", *(f"{column} ({unit})" for column, unit in columns.items())]]
    cells += [[row, *(texts.get((row, column), "-") for column in columns)] for row in rows]
    head, *body = zip(*cells, strict=True) if len(columns) > _MAX_COLUMNS else cells
    lines = [
        "| | " + " | ".join(head[1:]) + " |",
        "|---|" + "---:|" * len(head[1:]),
        *("| " + " | ".join(each) + " |" for each in body),
        "",
        *(f"Not measured: {' '.join(line.split())}\n" for line in result["skipped"]),
        origins.caption(),
    ]
    return "\n".join(lines) + "\n"


def _origin(result: dict[str, Any]) -> str:
    machine, day = result["machine"], result["measured_at"].partition("T")[0]
    # The commit says which MeshFlow it was; many commits have the same version.
    versions = "; ".join(f"{name} {version}" for name, version in result["versions"].items() if name != OURS)
    return (
        f"Measured on {day} at commit {result['commit']} with {machine['cores']} cores "
        f"({machine['processor']}). Versions: {versions}."
    )


def _result(question: str) -> dict[str, Any]:
    result: dict[str, Any] = json.loads((RESULTS / f"{question}.json").read_text(encoding="utf-8"))
    return result


if __name__ == "__main__":
    main()
