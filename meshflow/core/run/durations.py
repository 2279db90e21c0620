"""How long the tasks of a dag run will probably take. This only decides their order, so an error costs only time.

Tasks whose names differ only in a number are of one *kind*. A task is expected to take its *size* times the *rate* of
its kind. The size is its `duration`, or 1, corrected by how the task of this name has differed from its kind in the
last run. The rate is that of the kind's completed tasks in this run, together with that of the last run.
"""

from collections import defaultdict
from collections.abc import Sequence

from meshflow.core.run.dagrun import DagRun
from meshflow.protocol.job_adapter import read_needs
from meshflow.protocol.outcome_adapter import read_outcome
from meshflow.protocol.outcomes import Cause
from meshflow.protocol.records import State, TaskEnded

_GUESS_S = 0.1
"""A task about which nothing is known. It is less than any `duration`."""

_SHORTEST_S, _LONGEST_S = 0.002, 1e8
"""The limits of a measurement, which may be nonsense, because clocks are changed."""

_NOISE_SHARE, _NOISE_S = 0.2, 0.1
"""Smaller differences between a task and its kind are not remembered, so similar tasks keep their order and their
homes. The first task of a process is slower by about so much."""

_TRUST = 0.9
"""The part of a task's difference from its kind that is expected again. Its data may be other data next time."""

_EARLIER_SIZE = 4.0
"""The last run counts like tasks of this size, so the first short task of a kind does not hide its long ones."""

_CHANGE = 0.1
"""The share by which a rate must change before the order is computed again."""

_MAX_REMEMBERED = 5000

_DECLARED = " with a duration"

_NO_DIGITS = str.maketrans("", "", "0123456789")


def kinds_of(names: Sequence[str]) -> list[str]:
    """The kind of each task. Further calls of `step_1` are named `step_1_2` and so on, and are no `step_2`."""
    parts = [name.rpartition("_") for name in names]
    called = dict.fromkeys([base for base, _, number in parts if number == "2"])
    called = {name: None for name in names if name in called}
    return [
        name if name in called else base if base in called and number.isdecimal() else name.translate(_NO_DIGITS)
        for name, (base, _, number) in zip(names, parts, strict=True)
    ]


def kind_of_name(name: str) -> str:
    """Roughly the same, without a look at the other names."""
    return name.translate(_NO_DIGITS).rstrip("_") or name


def _lines(section: str, numbers: dict[str, float]) -> list[str]:
    return [f"{section} {number:.4g} {name}" for name, number in list(numbers.items())[:_MAX_REMEMBERED]]


def _read(section: str, data: bytes) -> dict[str, float]:
    """The numbers in such lines. Anything else is left out."""
    numbers = {}
    for words in [line.split(" ", 2) for line in data.decode(errors="replace").split("\n")]:
        try:
            if words[0] == section and 0 < float(words[1]) <= _LONGEST_S:
                numbers[words[2]] = float(words[1])
        except (ValueError, IndexError):
            continue
    return numbers


class Durations:
    """The durations of the tasks of `run`. `earlier` is from `to_bytes` of the last run of its dag, or empty."""

    def __init__(self, run: DagRun, earlier: bytes) -> None:
        self._run = run
        self._kinds = kinds_of(run.tasks.names[: len(run.spec.tasks)])
        self._rates, self._corrections = _read("rate", earlier), _read("correction", earlier)
        self._usual_s = _GUESS_S
        self._sums = {kind: (_EARLIER_SIZE * rate, _EARLIER_SIZE) for kind, rate in self._rates.items()}
        """The seconds and the sizes of the completed tasks of each kind."""
        self._took_s: dict[int, float] = {}
        self.has_long = False
        """False: no task `is_long`."""
        self.is_outdated = True
        """Whether `update` would change much."""
        for end in run.ends.values():
            self.note_end(end)

    def _declared(self, task: int) -> tuple[str, float]:
        """The kind of a task, and its size without a correction."""
        run = self._run
        mapped = run.mapped_of(task)
        needs = run.needs.own.get(task, read_needs(run.tasks.shapes[task].needs))
        kind = kind_of_name(run.tasks.names[mapped]) if mapped in run.calls.specs else self._kinds[mapped]
        return (kind + _DECLARED, needs.duration_s) if needs.duration_s else (kind, 1.0)

    def _sized(self, task: int) -> tuple[str, float]:
        kind, size = self._declared(task)
        return kind, size * self._corrections.get(self._run.tasks.names[task], 1.0) if self._corrections else size

    def expected_s(self, task: int) -> float:
        """The duration of a task as of the last `update`. For a mapped task, it is that of an instance."""
        kind, size = self._sized(task)
        return size * (self._rates.get(kind) or (1.0 if kind.endswith(_DECLARED) else self._usual_s))

    def is_long(self, task: int) -> bool:
        """Whether a task is known to take so long that no other should wait behind it at a node."""
        return self._run.tasks.shapes[task].splits is None and self.expected_s(task) > _GUESS_S

    def note_end(self, end: TaskEnded) -> None:
        """An attempt has ended. It counts if it has done the work of its task."""
        is_work = end.started_at and self._run.tasks.shapes[end.task].splits is None
        is_cached = (end.facts or end.reason) and read_outcome(end).cause is Cause.CACHED  # Plain tasks make no call.
        if is_work and end.state is State.COMPLETED and not is_cached:
            self.note(end.task, end.ended_at - end.started_at)

    def note(self, task: int, took_s: float) -> None:
        """A task has completed in this time."""
        took_s = min(took_s, _LONGEST_S) if took_s > _SHORTEST_S else _SHORTEST_S
        kind, size = self._sized(task)
        all_s, sizes = self._sums.get(kind, (0.0, 0.0))
        all_s, sizes = self._sums[kind] = all_s + took_s, sizes + size
        self.is_outdated |= abs(self._rates.get(kind, 0.0) * sizes - all_s) > _CHANGE * all_s
        if len(self._took_s) < _MAX_REMEMBERED:
            self._took_s[task] = took_s

    def update(self) -> None:
        """Expect from now on what was measured."""
        self._rates |= {kind: all_s / sizes for kind, (all_s, sizes) in self._sums.items()}
        known_s = [rate for kind, rate in self._rates.items() if not kind.endswith(_DECLARED)]
        self._usual_s = sum(known_s) / len(known_s) if known_s else _GUESS_S
        self.has_long = bool(self._corrections) or max(known_s, default=0.0) > _GUESS_S
        self.is_outdated = False

    @property
    def longest_s(self) -> float:
        """The duration of the longest task so far."""
        return max(self._took_s.values(), default=0.0)

    def to_bytes(self) -> bytes:
        """What the next run should know. Kinds that have not run this time keep their rates."""
        self.update()
        tasks = [(task, took_s, *self._declared(task)) for task, took_s in self._took_s.items()]
        all_s: dict[str, float] = defaultdict(float)
        sizes: dict[str, float] = defaultdict(float)
        for _, took_s, kind, size in tasks:
            all_s[kind] += took_s
            sizes[kind] += size
        rates = {kind: all_s[kind] / sizes[kind] for kind in sizes}
        corrections = {}
        for task, took_s, kind, size in tasks:
            usual_s = size * rates[kind]
            if abs(took_s - usual_s) > max(_NOISE_S, _NOISE_SHARE * usual_s):
                corrections[self._run.tasks.names[task]] = 1 + _TRUST * (took_s / usual_s - 1)
        rates |= {kind: rate for kind, rate in self._rates.items() if kind not in rates}
        return "\n".join(_lines("rate", rates) + _lines("correction", corrections)).encode(errors="replace")
