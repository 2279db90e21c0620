"""Which nodes suit the packages of a run or client, as far as its owner has heard, and what the user is told.

A node is taken to fit until it says otherwise. Then all nodes are asked, and their grades become a constraint of the
jobs (`constraints.py`).

Invariants:
1. While all nodes fit, nothing is sent, and no job waits for this.
2. If no node fits, the least bad ones get the jobs. So work is never held up for good, and fails only where no better
   node is left. Of nodes with other versions, only one kind counts, so that a map does not mix their results.
3. Nodes are asked again every `_AGAIN_S`, because somebody may have mended them.
4. Work does not go from a node that has had some to a worse one, until the first has been gone for `_RETURN_S`. So the
   restart of a node neither fails a run nor mixes versions in it.
5. Each note is given once, and before a job is sent to a node that does not fit.
"""

import math
import shlex
from collections import Counter
from collections.abc import Iterable, Mapping
from typing import TypeVar

from meshflow.core.dispatch.constraints import Constraints, PackageGrades
from meshflow.core.dispatch.dispatch import Dispatcher
from meshflow.core.reasons import format_names
from meshflow.ids import NodeId, RunId
from meshflow.protocol.effects import Effect, Send
from meshflow.protocol.profile import profile_key
from meshflow.protocol.software import AskFit, Fit, FitAnswer, Grade

K = TypeVar("K")

_AGAIN_S = 30.0
_RETURN_S = 60.0
_DRAIN_S = 900.0
"""A node that is leaving is awaited no longer, because its tasks may wait for this very work."""

_MAX_CODES = _MAX_LINES = 16

_MAX_NOTES, _MAX_TOLD = 3, 32
"""The limits for the notes about some work, and for all of a run or client."""


class Fits:
    """The fits of the nodes for the jobs of `run`."""

    def __init__(self, run: RunId, dispatcher: Dispatcher) -> None:
        self.notes: list[str] = []
        """For the user. The owner removes them."""
        self.revision = 0
        """Grows whenever `packages` may return something else for jobs that wait; 0: all nodes seem to fit."""
        self._run, self._dispatcher = run, dispatcher
        self._profiles: dict[str, bytes] = {}
        """Those of the jobs that were sent, by their keys."""
        self._sent: dict[bytes, dict[Constraints, None]] = {}
        """The first kinds of jobs that were sent with each of them."""
        self._fits: dict[bytes, dict[NodeId, Fit]] = {}
        self._unloadable: dict[str, dict[NodeId, None]] = {}
        """The nodes that could not load some code, by its digest."""
        self._grades: dict[tuple[bytes, str], PackageGrades] = {}
        """By profile, and by the digest of code that some node could not load."""
        self._ask_at: dict[bytes, float] = {}
        """For the profiles that some node does not fit."""
        self._forced: dict[NodeId, str] = {}
        """The nodes that have got jobs although they differ, and how."""
        self._chosen: dict[bytes, str] = {}
        """The `Fit.versions` of the first of these nodes."""
        self._used: dict[bytes, dict[NodeId, str]] = {}
        """The nodes that have got jobs of each profile, with their names."""
        self._awaited_until: dict[tuple[NodeId, bool], float] = {}
        """For those of them that are leaving, or gone: by the node, and whether it is still a member."""
        self._told: dict[str, None] = {}

    def packages(self, profile: bytes, code: str) -> PackageGrades | None:
        """The constraint `packages` of a job."""
        code = self._shared(code)
        if profile not in self._ask_at and code not in self._unloadable:
            return None
        key = profile, code if code in self._unloadable else ""
        if key not in self._grades:
            self._grades[key] = PackageGrades(self._used.setdefault(profile, {}))
            self._update_grades(*key)
        return self._grades[key]

    def refused_grade(self, line: Constraints, profile: bytes, node: NodeId) -> int:
        """The `refused_grade` of a job that is sent to a node now."""
        if not profile:
            return 0
        if line not in (sent := self._sent.setdefault(profile, {})) and len(sent) < _MAX_LINES:
            sent[line] = None
            self._profiles[profile_key(profile)] = profile
        if node not in (used := self._used.setdefault(profile, {})):
            used[node] = self._dispatcher.name(node)
        if profile not in self._fits or (fit := self._fits[profile].get(node)) is None or fit.grade < Grade.OTHER:
            return Grade.OTHER
        if self._forced.get(node) != fit.differences:
            self._forced[node] = fit.differences
            self._chosen.setdefault(profile, fit.versions)
            fits = self._fits[profile]
            rivals = [each for each in self._comparing((line,)) if fits.get(each, Fit()).grade >= fit.grade]
            self._tell(profile, [node, *rivals], fit.versions)
        return fit.grade + 1

    def answered(self, node: NodeId, answer: FitAnswer, now: float) -> None:
        """A node says how it fits."""
        if (profile := self._profiles.get(answer.key)) is None:
            return
        fits = self._fits.setdefault(profile, {})
        before, fits[node] = fits.get(node, Fit()), answer.fit
        if answer.fit.grade >= Grade.OTHER and profile not in self._ask_at:
            self._ask_at[profile] = now
            self.revision += 1
        if before != answer.fit:
            self._regrade()
        for line in self._sent[profile]:
            nodes = self._comparing((line,))
            if profile not in self._ask_at or all(each in fits for each in nodes):
                self._tell(profile, nodes, self._chosen.get(profile, ""))

    def hand_back(self, node: NodeId, line: Constraints, code: str, cause: str, profile: bytes = b"") -> bool:
        """A node could not load some code. Returns whether another one is left to try it, or is awaited."""
        code = self._shared(code)
        failed = self._unloadable.get(code, {})
        gone = (each for each in self._used.get(profile, ()) if not self._dispatcher.is_member(each))
        if all(each == node or each in failed for each in (*self._dispatcher.match(line).nodes, *gone)):
            return False
        if node in failed:
            return True
        self.revision += not failed
        self._unloadable[code] = {**failed, node: None}
        self._regrade()
        self._note({cause: f"node {self._dispatcher.name(node)} cannot run this work, and has handed it back: {cause}"})
        return True

    def flush(self, now: float) -> list[Effect]:
        """The questions that are due."""
        self._await_gone(now)
        due = [profile for profile, at in self._ask_at.items() if now >= at]
        self._ask_at.update(dict.fromkeys(due, now + _AGAIN_S))
        asked = [(node, profile) for profile in due for node in self._comparing(self._sent[profile])]
        return [Send(node, AskFit(0, self._run, profile)) for node, profile in asked]

    def deadline(self) -> float:
        """When `flush` is next due."""
        return min((*self._ask_at.values(), *self._awaited_until.values()), default=math.inf)

    def _await_gone(self, now: float) -> None:
        """Invariant 4."""
        is_member, is_leaving = self._dispatcher.is_member, self._dispatcher.is_leaving
        away = {node: name for used in self._used.values() for node, name in used.items() if is_leaving(node)}
        self._awaited_until = {
            key: self._awaited_until.get(key, now + (_DRAIN_S if key[1] else _RETURN_S))
            for key in [(node, is_member(node)) for node in away]
        }
        if over := [key for key, until in self._awaited_until.items() if now >= until]:
            for key in over:
                del self._awaited_until[key]
                for used in self._used.values():
                    used.pop(key[0], None)
            self._regrade()
        elif away and self._has_jobs_without_node():
            text = "node {} leaves; the work waits up to {:g} s after its end for a node that fits as well"
            self._note({name: text.format(name, _RETURN_S) for name in away.values()})

    def _shared(self, code: str) -> str:
        """After many, all further codes count as one, because each has a line in the dispatcher."""
        return code if code in self._unloadable or len(self._unloadable) < _MAX_CODES else "*"

    def _comparing(self, lines: Iterable[Constraints]) -> list[NodeId]:
        return [*dict.fromkeys(node for line in lines for node in self._dispatcher.match(line).nodes)]

    def _has_jobs_without_node(self) -> bool:
        return any(
            not self._dispatcher.match(required._replace(packages=packages)).nodes
            for (profile, _), packages in self._grades.items()
            for required in self._sent.get(profile, ())
        )

    def _update_grades(self, profile: bytes, code: str) -> None:
        packages, fits = self._grades[profile, code], self._fits.get(profile, {})
        unloadable = dict.fromkeys(self._unloadable.get(code, ()), Grade.UNLOADABLE)
        packages.grades = _ranks(fits, self._chosen.get(profile, "")) | unloadable
        packages.differences = {node: fit.differences for node, fit in fits.items()}

    def _regrade(self) -> None:
        for key in self._grades:
            self._update_grades(*key)
        if self._grades:
            self._dispatcher.rematch()

    def _tell(self, profile: bytes, nodes: Iterable[NodeId], chosen: str) -> None:
        fits = self._fits[profile]
        self._note(notes_of({self._dispatcher.name(node): fits.get(node, Fit()) for node in nodes}, chosen))

    def _note(self, notes: Mapping[str, str]) -> None:
        for subject, text in notes.items():
            if subject not in self._told and len(self._told) < _MAX_TOLD:
                self._told[subject] = None
                self.notes.append(text)


def _ranks(fits: Mapping[K, Fit], chosen: str) -> dict[K, float]:
    """The grades, which are a little worse for other versions than the `chosen` ones; empty: than the most common."""
    counts = Counter(sorted(fit.versions for fit in fits.values() if fit.grade is Grade.OTHER))
    chosen = chosen or max(counts, key=counts.__getitem__, default="")
    return {node: fit.grade + 0.5 * (fit.grade is Grade.OTHER and fit.versions != chosen) for node, fit in fits.items()}


def notes_of(fits: Mapping[str, Fit], chosen: str = "") -> dict[str, str]:
    """A sentence for each way in which these nodes differ, which are all that could run some work. Its key is the part
    that stays the same if further nodes differ in this way."""
    ranks = _ranks(fits, chosen)
    best = min(ranks.values(), default=Grade.SAME)
    alike: dict[str, list[str]] = {}
    for name, fit in sorted(fits.items(), key=lambda each: (-each[1].grade, each[0])):
        if fit.grade:
            alike.setdefault(fit.differences, []).append(name)
    notes = {}
    for differences, names in [*alike.items()][:_MAX_NOTES]:
        fit = fits[names[0]]
        nodes = f"node {names[0]} has" if len(names) == 1 else f"nodes {format_names(names)} have"
        install = shlex.join([fit.python, "-m", "pip", "install", *fit.pins])
        mend = f'to use your versions, add --environment here (in Python: environment="here"), or run there: {install}'
        if fit.grade < Grade.OTHER:
            outcome, advice = "the work runs there all the same", ""
        elif ranks[names[0]] > best:
            outcome, advice = "the work runs elsewhere", f"; to run it anywhere, add --environment node; {mend}"
        else:
            outcome, advice = "no node fits better, so the work runs there", f"; {mend}"
        notes[f"{differences}; {outcome}"] = f"{nodes} {differences}; {outcome}{advice}"
    return notes
