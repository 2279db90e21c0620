"""The committed counts in `counts.json`, and how others compare with them."""

import json
from collections import Counter
from pathlib import Path
from typing import TypedDict

from tests.costs.counting import Counts

FILE = Path(__file__).with_name("counts.json")

PYTHON = (3, 15)
"""Other versions make other calls, for example none for a comprehension."""

MAX_RISE = 0.02

_MAX_SHOWN = 15


class Rise(TypedDict):
    """Why these cases have become more expensive."""

    reason: str
    cases: list[str]


class Record(TypedDict):
    """The content of the file. The latest rise is the last."""

    rises: list[Rise]
    counts: dict[str, Counts]


def read() -> Record:
    return json.loads(FILE.read_text())


def write(record: Record) -> None:
    FILE.write_text(json.dumps(record, indent=1, sort_keys=True) + "\n")


def rise_of(before: Counts, now: Counts) -> float:
    """That of the total, as a fraction."""
    return (sum(now.values()) - sum(before.values())) / sum(before.values())


def _summarize(case: str, before: Counts, now: Counts) -> str:
    return f"{case}: {sum(before.values())} -> {sum(now.values())} ({rise_of(before, now):+.1%})"


def describe(case: str, before: Counts, now: Counts) -> str:
    """The totals, and a line for each of the modules that have changed most."""
    changes = Counter(now)
    changes.subtract(before)
    names = sorted(filter(changes.get, changes), key=lambda name: (-abs(changes[name]), -changes[name], name))
    lines = [f"{changes[name]:+8} {name}" for name in names[:_MAX_SHOWN]]
    if rest := names[_MAX_SHOWN:]:
        lines.append(f"{sum(changes[name] for name in rest):+8} in {len(rest)} other modules")
    return "\n".join([_summarize(case, before, now), *lines])


def check(case: str, before: Counts, now: Counts) -> None:
    """Raises AssertionError: the total has risen by more than `MAX_RISE`."""
    if rise_of(before, now) > MAX_RISE:
        advice = 'remove this cost, or record why it is needed: python -m tests.costs --reason "..."'
        raise AssertionError(f"{describe(case, before, now)}\n{advice}")


def update(record: Record, counts: dict[str, Counts], reason: str) -> Record:
    """The record with these counts.

    Raises:
        ValueError: a total has risen, and there is no reason. Small rises need one too, because they add up.
    """
    both = [(case, before, counts[case]) for case, before in record["counts"].items() if case in counts]
    risen = [_summarize(case, before, now) for case, before, now in both if rise_of(before, now) > 0]
    if risen and not reason.strip():
        raise ValueError('counts have risen, so nothing was written; say why with --reason "..."')
    new = [Rise(reason=reason, cases=risen)] if risen else []
    return Record(rises=record["rises"] + new, counts=counts)
