"""Which nodes suit the packages of a run or client, as far as its owner has heard, and what the user is told.

A node is taken to fit until it says otherwise. Then all nodes are asked, and the jobs wait on a queue that only the
nodes with the best grade serve (`Dispatcher.restrict`).

Invariants:
1. While all nodes fit, nothing is sent, and no job waits for this.
2. If no node fits, the least bad ones get the jobs. So work is never held up for good, and fails only where no better
   node is left.
3. Nodes are asked again every `_AGAIN_S`, because somebody may have mended them.
4. Each note is given once, and before a job is sent to a node that does not fit.
"""

import math
import shlex
from collections.abc import Container, Iterable, Mapping

from meshflow.core.dispatch.dispatch import Dispatcher
from meshflow.core.reasons import format_names
from meshflow.ids import NodeId, RunId
from meshflow.protocol.effects import Effect, Send
from meshflow.protocol.profile import profile_key
from meshflow.protocol.software import FITS_BUILD, AskFit, Fit, FitAnswer, Grade

_AGAIN_S = 30.0

_MAX_CODES = 16

_MAX_NOTES, _MAX_TOLD = 3, 32
"""The limits for the notes about some work, and for all of a run or client."""


class Fits:
    """The fits of the nodes for the jobs of `run`."""

    def __init__(self, run: RunId, dispatcher: Dispatcher) -> None:
        self.notes: list[str] = []
        """For the user. The owner removes them."""
        self.has_changed = False
        """Whether waiting jobs may belong on another `queue` now. The owner moves them, and resets this."""
        self._run, self._dispatcher = run, dispatcher
        self._profiles: dict[str, bytes] = {}
        """Those of the jobs that were sent, by their keys."""
        self._queues: dict[bytes, dict[str, None]] = {}
        self._fits: dict[bytes, dict[NodeId, Fit]] = {}
        self._unloadable: dict[str, dict[NodeId, None]] = {}
        """The nodes that could not load some code, by its digest."""
        self._lines: dict[tuple[str, bytes, str], str] = {}
        """The restricted queues, by queue, profile and code."""
        self._ask_at: dict[bytes, float] = {}
        """For the profiles that some node does not fit."""
        self._forced: dict[tuple[str, NodeId], str] = {}
        """By queue, the nodes that have got jobs although they differ, and how."""
        self._told: dict[str, None] = {}

    @property
    def is_restricted(self) -> bool:
        """Whether some jobs avoid some nodes."""
        return bool(self._ask_at or self._unloadable)

    def queue(self, queue: str, profile: bytes, code: str) -> str:
        """The queue on which a job of `queue` must wait."""
        code = self._shared(code)
        if profile not in self._ask_at and code not in self._unloadable:
            return queue
        line = queue, profile, code if code in self._unloadable else ""
        if line not in self._lines:
            self._restrict(line)
        return self._lines[line]

    def refused_grade(self, queue: str, profile: bytes, code: str, node: NodeId) -> int:
        """The `refused_grade` of a job that is sent to a node now."""
        if not profile:
            return 0
        if queue not in self._queues.get(profile, ()):
            self._queues.setdefault(profile, {})[queue] = None
            self._profiles[profile_key(profile)] = profile
        if profile not in self._fits or (fit := self._fits[profile].get(node)) is None or fit.grade < Grade.OTHER:
            return Grade.OTHER
        if self._forced.get((queue, node)) != fit.differences:
            self._forced[queue, node] = fit.differences
            self._tell(profile, queue, self._unloadable.get(self._shared(code), {}))
        return fit.grade + 1

    def answered(self, node: NodeId, answer: FitAnswer, now: float) -> None:
        """A node says how it fits."""
        if (profile := self._profiles.get(answer.key)) is None:
            return
        fits = self._fits.setdefault(profile, {})
        before, fits[node] = fits.get(node, Fit()), answer.fit
        if answer.fit.grade >= Grade.OTHER and profile not in self._ask_at:
            self._ask_at[profile], self.has_changed = now, True
        if before.grade != answer.fit.grade:
            for line in [line for line in self._lines if line[1] == profile]:
                self._restrict(line)
        for queue in self._queues[profile]:
            if profile not in self._ask_at or all(each in fits for each in self._comparing((queue,))):
                self._tell(profile, queue, {})

    def hand_back(self, node: NodeId, queue: str, code: str, reason: str) -> bool:
        """A node could not load some code. Returns whether another one is left to try it."""
        code = self._shared(code)
        failed = self._unloadable.get(code, {})
        if all(each == node or each in failed for each in self._dispatcher.serving(queue)):
            return False
        if node in failed:
            return True
        self.has_changed |= not failed
        self._unloadable[code] = {**failed, node: None}
        for line in [line for line in self._lines if line[2] == code]:
            self._restrict(line)
        cause = reason.partition("\n")[0]
        self._note({cause: f"node {self._dispatcher.name(node)} cannot run this work, and has handed it back: {cause}"})
        return True

    def flush(self, now: float) -> list[Effect]:
        """The questions that are due."""
        due = [profile for profile, at in self._ask_at.items() if now >= at]
        self._ask_at.update(dict.fromkeys(due, now + _AGAIN_S))
        asked = [(node, profile) for profile in due for node in self._comparing(self._queues[profile])]
        return [Send(node, AskFit(0, self._run, profile)) for node, profile in asked]

    def deadline(self) -> float:
        """When `flush` is next due."""
        return min(self._ask_at.values(), default=math.inf)

    def close(self) -> None:
        """No job waits any more."""
        self._dispatcher.release(self._lines.values())

    def _shared(self, code: str) -> str:
        """After many, all further codes count as one, because each has a queue."""
        return code if code in self._unloadable or len(self._unloadable) < _MAX_CODES else "*"

    def _comparing(self, queues: Iterable[str]) -> list[NodeId]:
        serving = dict.fromkeys(node for queue in queues for node in self._dispatcher.serving(queue))
        return [node for node in serving if self._dispatcher.build(node) >= FITS_BUILD]

    def _restrict(self, line: tuple[str, bytes, str]) -> None:
        queue, profile, code = line
        grades = {node: fit.grade for node, fit in self._fits.get(profile, {}).items()}
        grades |= dict.fromkeys(self._unloadable.get(code, ()), Grade.UNLOADABLE)
        self._lines[line] = self._dispatcher.restrict(queue, f"{self._run} {profile_key(profile)} {code}", grades)

    def _tell(self, profile: bytes, queue: str, failed: Container[NodeId]) -> None:
        fits, nodes = self._fits[profile], [node for node in self._comparing((queue,)) if node not in failed]
        self._note(notes_of({self._dispatcher.name(node): fits.get(node, Fit()) for node in nodes}))

    def _note(self, notes: Mapping[str, str]) -> None:
        for subject, text in notes.items():
            if subject not in self._told and len(self._told) < _MAX_TOLD:
                self._told[subject] = None
                self.notes.append(text)


def notes_of(fits: Mapping[str, Fit]) -> dict[str, str]:
    """A sentence for each way in which these nodes differ, which are all that could run some work. Its key is the part
    that stays the same if further nodes differ in this way."""
    best = min((fit.grade for fit in fits.values()), default=Grade.SAME)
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
        elif fit.grade > best:
            outcome, advice = "the work runs elsewhere", f"; to run it anywhere, add --environment node; {mend}"
        else:
            outcome, advice = "no node fits better, so the work runs there", f"; {mend}"
        notes[f"{differences}; {outcome}"] = f"{nodes} {differences}; {outcome}{advice}"
    return notes
