"""A retry: a new run that continues where an old run has ended without completing.

The new run is made from the data of the old run in the store: its definition, its document, and logs in which the tasks
that keep their results (`reuse.py`) have already ended. Then a node claims it, reads these logs, and continues as if
the previous owner had died. The old run is not changed.

If the workflow has changed since, the new run gets the current definition, and keeps the results that are still valid
(`changes.py`). The same is true for files and other dependencies of its tasks (`ledger.py`).

`Retry.plan` and `Retry.steps` are generators. They yield requests, receive the answers, and return the tasks that will
run again, and the record of the new run. So everybody with access to a store can use them: a client through the mesh,
and the simulator with its own store.

Invariants:
1. The record of the new run is written last, so the run exists completely or not at all. Every request may be repeated.
2. Log entries before the first Claimed come from the old run. None of them is executed again.
3. The two runs share nothing. The necessary data is copied within the store, so either run may be removed first.
4. Values and logs are never in memory as a whole: logs are read several times, in parts.
"""

from collections.abc import Collection, Generator, Iterator, Sequence
from typing import Protocol, TypeVar

from meshflow.core.owner.definitions import Definitions, definition_of
from meshflow.core.retry.call_archive import CallArchive
from meshflow.core.retry.call_offers import CallOffers
from meshflow.core.retry.changes import (
    FORCED,
    NEW,
    NOT_COMPLETED,
    Revision,
)
from meshflow.core.retry.elements import InstanceResults
from meshflow.core.retry.history import History
from meshflow.core.retry.kept_setups import kept_setup
from meshflow.core.retry.ledger import Differences, Ledger, RecordedAttempt, Tree
from meshflow.core.retry.reuse import PreviousDag
from meshflow.core.retry.selection import OldDag, Selection
from meshflow.core.retry.sent_values import (
    ASKED_AGAIN,
    FOR_OTHER_ARGUMENTS,
    outdated_waits,
    repeated_values,
    reused_answer,
    unused_values,
    used_keys,
    waits_for_other_arguments,
)
from meshflow.core.retry.trigger_doubts import spared_triggers, trigger_doubts
from meshflow.core.run.dagrun import DagRun
from meshflow.core.run.notes import WORDINGS
from meshflow.core.run.provenance import instant
from meshflow.core.run.task_table import attempt_rows
from meshflow.errors import NotRetryable, PeerError
from meshflow.ids import NO_NODE, RunId, dag_run_id, dag_run_name, workflow_of
from meshflow.protocol import dependencies, wire
from meshflow.protocol.dependencies import Dependency, Kind, Record
from meshflow.protocol.earlier_calls import CALLS, EarlierCalls, archive_key
from meshflow.protocol.graph import DagDefinition, DagSpec, WorkflowSpec
from meshflow.protocol.inbox import inbox_of
from meshflow.protocol.keys import is_persistent, reuse_key, run_of, task_of
from meshflow.protocol.outcome_adapter import C, read_outcome, with_outcome
from meshflow.protocol.outcomes import Cause, Outcome, OutcomeFacts, Topic
from meshflow.protocol.parts import DATA_KEYS, MAX_WHOLE_BYTES, Head
from meshflow.protocol.records import (
    Batch,
    DagEnded,
    DagRefused,
    DagStarted,
    Entry,
    RunEnded,
    RunRecord,
    State,
    StopAsked,
    TaskEnded,
    Value,
)
from meshflow.protocol.requests import (
    Answer,
    Append,
    CopyBlob,
    CopyDocument,
    CreateRun,
    GetBlob,
    GetField,
    LoadRun,
    PutBlob,
    ReadLog,
    Refused,
    Request,
    SetFields,
)
from meshflow.protocol.structs import Struct, replace

T = TypeVar("T")

Steps = Generator[Sequence[Request], Sequence[Answer], T]

Needed = dict[str, tuple[int, Value]]
"""Values by their keys, each with the task that made it."""

_MAX_ENTRIES, _MAX_BYTES = 4096, 4 * 1024 * 1024
"""The approximate limits of one batch of a log, as in `ownership.py`."""

_COPIED_COUNT, _COPIED_BYTES = 64, 16 * 1024 * 1024
"""The approximate limits for copies in one commit, because other writers wait for it. At least one value is copied,
however large it is."""

_OFFERED_COUNT = 256

_MAX_WARNINGS = 5

_UNSTORED = "its result was not stored"
_ROWS_UNSTORED = "the inputs of the map were not stored"

_ENTRY_BYTES = 128
"""The approximate size of an entry without its value."""


class Rerun(Struct):
    """A task that runs again."""

    dag_run: str
    task: str
    why: str
    is_edited: bool = False
    """Whether it runs again because its own code, arguments or options have changed."""


class Plan(Struct):
    """The effects of a retry."""

    again: tuple[Rerun, ...]
    """Tasks that run again, or for the first time. Further ones may follow while they run: tasks of sub-dags, and
    instances of mapped tasks."""
    kept_count: int
    """The number of tasks that keep their results."""
    sub_dags: tuple[str, ...] = ()
    """Dags that were started by tasks which run again. The tasks may start them again."""
    reusing: tuple[str, ...] = ()
    """Mapped tasks that run again, but whose instances keep their results if their elements are the same."""
    doubts: tuple[str, ...] = ()
    """Sentences about results that may differ from those of a new run, each with a remedy."""
    other_versions: tuple[str, ...] = ()
    """What kept results were made with, if other versions would run now."""
    notices: tuple[str, ...] = ()
    """Sentences about kept approvals and set-ups, which usually hold, each with the way to repeat it."""
    offered_count: int = 0
    """The number of called tasks that keep their results if their callers call them again, and if the results hold."""


class Inspector(Protocol):
    """Knows what the core cannot know: the state of the world, and the content of pickles."""

    def differences(self, records: Sequence[Record]) -> Differences:
        """The dependencies among these that have changed."""

    def other_versions(self, used: Sequence[tuple[str, Dependency]]) -> Differences:
        """Those of the packages and programs, each after the host that has used it, of which other versions would run
        now, each with both for people."""

    def row_digests(self, rows: Sequence[tuple[bytes, bytes | None]]) -> Sequence[str]:
        """The digest of each pickled row, given the result of the instance that it follows; empty if it has none."""


class _NewLog:
    """Collects the entries of a log into appends of a limited size."""

    def __init__(self, run: RunId, at: float) -> None:
        self._run = run
        self._at = at
        self._seq = 0
        self._entries: list[Entry] = []
        self._size_bytes = 0

    def add(self, entry: Entry, values: Sequence[Value] = ()) -> tuple[Append, ...]:
        """Add an entry with these values. Returns the appends that must be sent now."""
        self._entries.append(entry)
        self._size_bytes += _ENTRY_BYTES + sum(len(value.inline) for value in values)
        is_full = len(self._entries) >= _MAX_ENTRIES or self._size_bytes >= _MAX_BYTES
        return self.rest() if is_full else ()

    def rest(self) -> tuple[Append, ...]:
        """The append for the remaining entries."""
        if not self._entries:
            return ()
        batch = Batch(self._run, self._seq, f"retry/{self._run}/{self._seq}", tuple(self._entries), self._at)
        self._entries, self._size_bytes = [], 0
        self._seq += 1
        return (Append(batch),)


class Retry:
    """The retry of the run `old` as the run `new`. `definitions` reads the stored definitions."""

    def __init__(
        self,
        old: RunRecord,
        new: RunId,
        definitions: Definitions,
        wall_at: float,
        *,
        rerun_at_most_once: bool = False,
        revision: Revision | None = None,
        inspector: Inspector | None = None,
        forced: Collection[str] = (),
        remake: bool = False,
        part_of: RunId | None = None,
        user: str = "",
    ) -> None:
        """`revision` is the current version of the workflow; None: the run continues with the submitted version.
        Without an `inspector`, changes of files are ignored. The tasks and instances in `forced` run again in any
        case, and with `remake` those whose results are of other versions. `part_of` is the run of flows to which the
        new run belongs, and `user` is who retries."""
        self._part_of, self._user = part_of, user
        self._inspector, self._forced = inspector, forced
        self._remake = remake
        self._is_forcing = bool(forced) or remake
        self._ledger = Ledger()
        self._is_observed = True
        """Whether the ledger is complete: no dag is of version 0.1.0."""
        self._old_data: Tree | None = None
        self._old = old
        self._new = new
        self._definitions = definitions
        self._wall_at = wall_at
        self._rerun_at_most_once = rerun_at_most_once
        self._revision = revision
        self._has_completed = False
        self._has_other_result = False
        """Whether a workflow function returns another task now."""
        self._selection = Selection(old.run)
        self._dags, self._started = self._selection.dags, self._selection.started
        self._ended_as_planned: dict[str, None] = {}
        """The dag runs that have completed, or that a task has stopped, while the run went on."""
        self._failed_dags: dict[str, None] = {}
        self._document: dict[str, object] | None = None
        """The document of the new run, if it does not take over the document of the old one."""
        self._spec: WorkflowSpec | None = None
        self._needed: dict[str, Needed] = {}
        """For each dag run, the values that the repeated tasks need."""
        self._offers: dict[str, CallOffers] = {}
        """For each dag run in which tasks have called tasks."""
        self._inbox: list[Batch] = []
        """The sent values that the new run gets."""

    def plan(self) -> Steps[Plan]:
        """The requests that find out which tasks will run again. They change nothing.

        Raises:
            NotRetryable: the run goes on, has completed and nothing has changed, lacks what a retry needs, or has tasks
                that may run at most once and may have run, unless `rerun_at_most_once`.
        """
        started, ends, refused = yield from self._read_run()
        self._spec = yield from self._read_definitions(started, ends)
        for each in self._ledger.returned_for_stop():
            if each.dag_run not in self._ended_as_planned:  # It runs again, and finds the dag runs that it has started.
                refused.setdefault(dag_run_id(self._old.run, each.dag_run), []).append(each.task)
        for dag in self._dags.values():
            yield from self._read_calls(dag, refused.get(dag_run_id(self._old.run, dag.started.name), ()))
        self._selection.triggers = self._ledger.triggers()
        self._compare()
        differences, others = None, self._other_versions()
        while True:
            self._selection.propagate()
            for dag in self._dags.values():
                dag.select_ends(refused.get(dag_run_id(self._old.run, dag.started.name), ()))
            self._needed = {name: dag.past.open() for name, dag in self._dags.items() if dag.ended is None}
            if differences is None:
                is_kept = self._selection.is_kept
                results = [
                    each.record for each in self._ledger.attempts if each.is_result and (each.started or is_kept(each))
                ]
                differences = {} if self._inspector is None else self._inspector.differences(results)
            made_with = self._selection.made_with(others)
            if made_with and self._remake:
                for dag, task, text in made_with:
                    self._selection.mark_rerun(dag, task, f"made with {text}")
                others = {}
                continue
            outdated = self._ledger.outdated(self._selection.is_kept, differences, self._changed_arguments)
            if not outdated and (not self._has_completed or any(self._reruns())):
                _, outdated = yield from self._data()
            if not outdated and not self._ask_again():
                break
            for attempt, why in outdated.items():
                self._selection.drop(attempt, why)
        for name, values in self._needed.items():
            self._needed[name] = yield from self._find_values(self._dags[name], values, self._old.run)
        for dag in self._dags.values() if self._inspector is not None and self._is_observed else ():
            dag.reusing = dict(self._selection.reusing(dag))
        present = {} if self._revision is None else self._revision.dags
        gone = (started for started in self._started if started.name not in self._dags and started.dag in present)
        sub_dags = dict.fromkeys(started.dag for started in gone if started.key != f"autostart/{started.dag}")
        kept_count = sum(dag.past.kept_count for dag in self._dags.values())
        reusing = {dag.old_spec.tasks[task].name: None for dag in self._dags.values() for task in dag.reusing}
        versions = tuple({text: None for _, _, text in made_with})
        notes = [WORDINGS[Topic.VERSIONS].sentence(versions)] if versions else []
        dropped = yield from self._select_sent_values()
        doubts = (*self._warnings(), *dropped, *notes)
        plan = Plan(tuple(self._reruns()), kept_count, tuple(sub_dags), tuple(reusing), doubts, versions)
        if self._has_completed and not plan.again and not self._has_other_result:
            advice = notes[0] if notes else f"to run it again, {restart_advice(self._old)}"
            raise self._refusal(f"it has completed, so there is nothing to retry; {advice}")
        self._check_at_most_once()
        offered_count = sum(offers.count for _, offers in self._call_offers())
        return replace(plan, offered_count=offered_count, notices=self._notices())

    def _compare(self) -> None:
        forced = self._forced
        called = [
            (name, dag_run, root) for dag_run, offers in self._call_offers() for name, root in offers.force(forced)
        ]
        names = {name: None for name, _, _ in called}
        if problem := self._selection.compare(forced, is_revised=self._revision is not None, called=names):
            raise self._refusal(problem)
        for _, dag_run, root in called:
            self._selection.mark_rerun(self._dags[dag_run], root, FORCED)

    def _call_offers(self) -> list[tuple[str, CallOffers]]:
        return [(name, offers) for name, offers in self._offers.items() if name in self._dags]

    def _ask_again(self) -> bool:
        """Let the waits run again whose values are outdated. Returns whether there are any."""
        waits = [(dag, task) for dag in self._dags.values() for task in outdated_waits(dag)]
        for name, offers in self._call_offers():
            waits += [(self._dags[name], task) for task in offers.reviews.drop_answers()]
        for dag, task in waits:
            self._selection.mark_rerun(dag, task, ASKED_AGAIN)
        others = [(dag, task) for dag in self._dags.values() for task in waits_for_other_arguments(dag)]
        for dag, task in others:
            self._selection.mark_rerun(dag, task, FOR_OTHER_ARGUMENTS)
        return bool(waits or others)

    def _other_versions(self) -> Differences:
        recorded = ((each.record.host, one) for each in self._ledger.attempts for one in each.record.dependencies)
        used = [*dict.fromkeys((host, one) for host, one in recorded if one.kind is Kind.PACKAGE)]
        return self._inspector.other_versions(used) if used and self._inspector is not None else {}

    def steps(self) -> Steps[RunRecord]:
        """The requests that create the new run, and finally its record. They do not repeat the requests of `plan`.

        Raises:
            NotRetryable: as `plan`. Then there is no new run.
        """
        if self._spec is None:
            yield from self.plan()
        spec = self._spec
        assert spec is not None
        yield from self._copy_definitions(spec)
        yield from self._copy_values(self._needed)
        self._check_at_most_once()
        yield from self._copy_document()
        for dag in self._dags.values():
            yield from self._offer_elements(dag)
        yield from self._offer_calls()
        yield from self._mark_definitions()
        others = [value for dag in self._dags.values() for value in dag.past.other_blobs]
        given = (dag.started.data for dag in self._dags.values() if dag.ended is not None)
        yield from self._copy([value for value in given if value is not None and value.blob])  # for the next retry
        yield from self._copy([value for value in others if is_persistent(value.blob) or not spec.clear_data_store])
        for dag in self._dags.values():
            yield from self._write_dag(dag)
        for seq, batch in enumerate(self._inbox):
            yield from self._ask(Append(replace(batch, run=inbox_of(self._new), seq=seq)))
        yield from self._write_run()
        return (yield from self._create())

    def _ask(self, *requests: Request) -> Steps[Sequence[Answer]]:
        answers = (yield requests) if requests else ()
        for answer in answers:
            if isinstance(answer, Refused):
                raise self._refusal(answer.reason)
        return answers

    def _refusal(self, why: str) -> NotRetryable:
        return _refusal(self._old, why)

    # --- what there was ---

    def _read_log(self, run: RunId, since: int) -> Steps[list[Batch]]:
        (answer,) = yield from self._ask(ReadLog(run, since))
        return [batch for batch in answer if isinstance(batch, Batch)] if isinstance(answer, tuple) else []

    def _select_sent_values(self) -> Steps[list[str]]:
        """Decide on the inbox of the new run. Returns the warnings about dropped values."""
        inbox: list[Batch] = []
        while batches := (yield from self._read_log(inbox_of(self._old.run), len(inbox))):
            inbox += batches
        unused, dropped = unused_values(inbox, self._dags.values())
        asks_again = self._is_forcing or any(offers.has_fresh_start for _, offers in self._call_offers())
        repeated = [] if asks_again else repeated_values(inbox, self._dags.values())
        self._inbox = [*repeated, *used_keys(inbox, self._dags.values()), *unused]
        return dropped

    def _read_run(self) -> Steps[tuple[list[DagStarted], dict[str, DagEnded], dict[RunId, list[int]]]]:
        """The dag runs of the old run, their ends, and the tasks of each that were refused a dag run. The log is read
        because the record may not contain the end of the run yet."""
        started: list[DagStarted] = []
        refused: dict[RunId, list[int]] = {}
        ends: dict[str, DagEnded] = {}
        state, since = self._old.state, 0
        is_stopping = False
        while batches := (yield from self._read_log(self._old.run, since)):
            for entry, at in ((entry, batch.at) for batch in batches for entry in batch.entries):
                match entry:
                    case DagStarted():
                        started.append(entry)
                        self._note_request(entry, at)
                    case DagEnded(name=name):
                        ends[name] = entry
                        if entry.state is State.FAILED:
                            self._failed_dags[name] = None
                        if not is_stopping and entry.state in (State.COMPLETED, State.STOPPED):
                            self._ended_as_planned[name] = None
                    case StopAsked():
                        is_stopping = True
                    case DagRefused(key=key):
                        task = task_of(key)
                        refused.setdefault(run_of(key), []).extend(() if task is None else (task,))
                    case RunEnded():
                        state = entry.state
                    case _:
                        pass
            since = batches[-1].seq + 1
        if not state.is_final:
            raise _still_open(self._old)
        self._has_completed = state is State.COMPLETED
        has_failed_calls = any(note.topic is Topic.FAILED_CALLS for note in read_outcome(self._old).notes)
        if self._has_completed and not (self._revision or self._inspector or self._is_forcing or has_failed_calls):
            raise self._refusal(
                f"it has completed, so there is nothing to retry; to run it again, {restart_advice(self._old)}"
            )
        return started, ends, refused

    def _note_request(self, started: DagStarted, at: float) -> None:
        if started.dependencies and (task := task_of(started.key)) is not None:
            requester, record = dag_run_name(run_of(started.key)), dependencies.decode(started.dependencies)
            self._ledger.attempts.append(
                RecordedAttempt(requester, task, "", 0.0, at, record, True, started=started.name)
            )

    def _read_definitions(self, started: Sequence[DagStarted], ends: dict[str, DagEnded]) -> Steps[WorkflowSpec]:
        spec = yield from self._definition(self._old.run, "workflow")
        assert isinstance(spec, WorkflowSpec)
        self._started += started
        dags: dict[str, DagSpec] = {}
        for each in started:
            if each.dag not in dags:
                definition = yield from self._definition(dag_run_id(self._old.run, each.name), f"dag/{each.dag}")
                assert isinstance(definition, DagDefinition)
                dags[each.dag] = definition.spec
            end = ends.get(each.name)
            ended = end if end is not None and end.state is State.COMPLETED else None
            now = dags[each.dag] if self._revision is None else self._spec_now(each, self._revision)
            history = History(each.name, dags[each.dag])
            yield from self._read_into(each.name, history)
            self._ledger.attempts += history.attempts()
            self._is_observed &= history.is_observed
            if now is not None:
                self._has_other_result |= now.result != dags[each.dag].result
                self._dags[each.name] = OldDag(each, dags[each.dag], now, PreviousDag(now), history, ended)
        return spec if self._revision is None else self._revision.spec

    def _spec_now(self, started: DagStarted, revision: Revision) -> DagSpec | None:
        """The current version of the dag of a dag run; None if the dag no longer exists, or no longer starts
        automatically."""
        is_wanted = started.dag in revision.spec.autostart or started.key != f"autostart/{started.dag}"
        return revision.dags[started.dag].spec if is_wanted and started.dag in revision.dags else None

    def _definition(self, run: RunId, key: str) -> Steps[WorkflowSpec | DagDefinition]:
        (data,) = yield from self._ask(GetBlob(self._old.run, key))
        try:
            return definition_of(run, data if isinstance(data, bytes) else None, self._definitions)
        except PeerError as problem:
            raise self._refusal(f"{problem}; {restart_advice(self._old)}") from problem

    def _read_calls(self, dag: OldDag, refused: Sequence[int]) -> Steps[None]:
        """`refused` are the tasks that were refused a dag run."""
        name, has_archive = dag.started.name, CALLS in dag.old_spec.reusing
        if not has_archive and not dag.history.table.called:
            return
        archive, page = CallArchive(self._old.run, dag.history), 0
        while has_archive:
            (data,) = yield from self._ask(GetBlob(self._old.run, archive_key(name, page)))
            if not isinstance(data, bytes):
                break
            archive.load(wire.decode(EarlierCalls, data))
            page += 1
        yield from self._read_into(name, archive)
        archive.close((*refused, *self._selection.requesters_in(name)))
        self._offers[name] = CallOffers(dag, archive)

    def _read_into(self, dag_run: str, reader: History | InstanceResults | CallArchive) -> Steps[None]:
        since = 0
        while batches := (yield from self._read_log(dag_run_id(self._old.run, dag_run), since)):
            reader.read(entry for batch in batches for entry in batch.entries)
            since = batches[-1].seq + 1

    def _reruns(self) -> Iterator[Rerun]:
        """Every task that has not ended at the start of the new run."""
        for name, dag in self._dags.items():
            stale = {dag.translation.number(task): why for task, why in dag.stale.items()} if dag.translation else {}
            for task in range(dag.past.total_count) if dag.ended is None else ():
                if task not in dag.past.kept:
                    why = dag.rerun.get(task) or stale.get(task)
                    why = why or _why_open(dag.past, task)
                    yield Rerun(name, dag.past.name(task), why, task in dag.edited)
        for name, offers in self._call_offers():
            yield from (Rerun(name, task, why) for task, why in offers.reruns())
        if self._revision is not None:
            present = {started.key for started in self._started if started.name in self._dags}
            for dag_name in self._revision.spec.autostart:
                if f"autostart/{dag_name}" not in present:
                    yield from (Rerun(dag_name, task.name, NEW) for task in self._revision.dags[dag_name].spec.tasks)

    def _notices(self) -> tuple[str, ...]:
        sentences = [*spared_triggers(self._selection)]
        for name, dag in self._dags.items():
            offers = self._offers.get(name)
            sentences += [] if offers is None else offers.notices()
            sentences += reused_answer(dag, [] if offers is None else offers.unanswered_waits())
            sentences += kept_setup(dag, [] if offers is None else offers.cleaning_roots())
        return tuple(sentences[:_MAX_WARNINGS])

    def _warnings(self) -> tuple[str, ...]:
        doubts = {text: None for _, offers in self._call_offers() for text in offers.doubts()}
        doubts |= {
            f"{reader} uses what {writer} writes, but has no edge from it, and so may start too early; add one.": None
            for reader, writer in self._ledger.unordered
        }
        for past in (dag.past for dag in self._dags.values()):
            for task in dict.fromkeys(past.place(each)[0] for each in past.unstored):
                for user in past.kept_users(task)[:1]:
                    name = past.name(task)
                    doubts[
                        f"{past.name(user)} keeps a result that was made from the earlier result of {name}. If "
                        f"{name} gives another one each time, add --again {name}."
                    ] = None
        stopped = {(each.dag_run, each.task): None for each in self._ledger.returned_for_stop()}
        return (*trigger_doubts(self._selection, stopped, self._failed_dags), *doubts)[:_MAX_WARNINGS]

    def _check_at_most_once(self) -> None:
        found = [
            f"{name!r} of {dag.started.name}"
            for dag in self._dags.values()
            for name in (*dag.past.ran_at_most_once, *(dag.translation.ran if dag.translation else ()))
        ]
        found += [f"{task!r} of {name}" for name, offers in self._call_offers() for task in offers.ran_at_most_once()]
        if found and not self._rerun_at_most_once:
            raise self._refusal(
                f"tasks with at_most_once would run again, and may have run already: task {', task '.join(found)}; "
                "to run them again, use --rerun-at-most-once (in Python rerun_at_most_once=True)"
            )

    # --- the data store ---

    @property
    def _changed_arguments(self) -> Collection[str]:
        if self._revision is None:
            return ()
        return [
            *self._revision.changed,
            *(name for name in self._old.arguments if name not in self._revision.arguments),
        ]

    def _data(self) -> Steps[tuple[Tree | None, dict[RecordedAttempt, str]]]:
        """The data store of the new run, or None if it is a copy of the old one; and the attempts whose values are
        missing for it."""
        revision = self._revision
        is_gone = revision is not None and revision.is_document_gone
        if revision is None and self._has_completed and self._is_observed:
            is_gone = isinstance((yield (GetField(self._old.run, "meta", ""),))[0], Refused)
        if revision is not None and not any(dag.past.kept for dag in self._dags.values()):
            return dict(revision.arguments), {}
        names = None if is_gone else self._ledger.tainted(self._selection.is_kept, self._changed_arguments)
        if not is_gone and (not self._is_observed or (names is not None and not names)):
            return None, {}
        if self._old_data is None:
            match (True, {}) if is_gone else (yield (GetField(self._old.run, "data", ""),))[0]:
                case (True, dict() as data):
                    self._old_data = data
                case _:
                    return None, {}
        old, arguments = self._old_data, dict(self._old.arguments if revision is None else revision.arguments)
        if revision is None:  # Of a large argument, the record has only the size.
            arguments |= {name: old[name] for name in arguments if name in old and not self._ledger.has_written(name)}
            if lost := [
                name for name, value in arguments.items() if is_left_out(value) and (names is None or name in names)
            ]:
                raise self._refusal(f"its argument {lost[0]!r} is gone; {restart_advice(self._old)}")
        names = None if names is None else [*names, *self._changed_arguments]
        return self._ledger.replay(self._selection.is_kept, arguments, old, names)

    # --- what is copied ---

    def _copy_definitions(self, spec: WorkflowSpec) -> Steps[None]:
        if self._revision is not None:
            for request in self._revision.requests:
                yield from self._ask(request)
            if self._revision.needs_old_data:
                yield from self._copy_data()
            return
        for key in ("workflow", *(f"dag/{name}" for name in spec.dags)):
            (exists,) = yield from self._ask(CopyBlob(self._new, self._old.run, key))
            if not exists and not spec.loader:  # A loader that has failed has stored nothing.
                raise self._refusal(f"its definition lacks {key!r}; {restart_advice(self._old)}")
        yield from self._copy_data()

    def _copy_data(self) -> Steps[None]:
        (listed,) = yield from self._ask(GetBlob(self._old.run, DATA_KEYS))
        for key in (*listed.decode().split(), DATA_KEYS) if isinstance(listed, bytes) else ():
            if (yield from self._ask(CopyBlob(self._new, self._old.run, key)))[0] is not True:
                raise self._refusal(f"the data {key!r} of its tasks is gone; {restart_advice(self._old)}")

    def _copy_document(self) -> Steps[None]:
        meta = {"name": self._old.name, "queue": self._old.queue, "start_time": instant(self._wall_at)}
        revision = self._revision
        data, missing = yield from self._data()
        if missing:
            raise self._refusal(f"values of task {next(iter(missing)).name!r} are gone; {restart_advice(self._old)}")
        if data is not None:
            self._document = {"meta": meta, "data": data}
            return
        exists, _ = yield from self._ask(CopyDocument(self._new, self._old.run), SetFields(self._new, "meta", meta))
        if exists and revision is not None and revision.changed:
            yield from self._ask(SetFields(self._new, "data", dict(revision.changed)))
        if not exists:
            raise self._refusal(
                "its data store no longer exists, with the data that its tasks have stored "
                f"(it was removed); {restart_advice(self._old)}"
            )

    def _offer_elements(self, dag: OldDag) -> Steps[None]:
        if not dag.reusing or self._inspector is None:
            return
        excluded = [task for task, why in dag.stale.items() if why == FORCED]
        excluded += map(dag.history.root, self._selection.requesters_in(dag.started.name))
        elements = InstanceResults(dag.history, dag.reusing, dict.fromkeys(excluded))
        yield from self._read_into(dag.started.name, elements)
        offers = list(elements.reusable())
        digests = self._inspector.row_digests([(each.row, each.element) for each in offers])
        yield from self._copy([each.end.value for each in offers if each.end.value.blob])
        requests = [
            PutBlob(
                self._new,
                reuse_key(dag.started.name, dag.old_spec.tasks[each.mapped].name, digest),
                wire.encode(with_outcome(each.end.entry, Outcome(Cause.REUSED, f"kept: from run {self._old.run}"))),
            )
            for each, digest in zip(offers, digests, strict=True)
            if digest
        ]
        for start in range(0, len(requests), _OFFERED_COUNT):
            yield from self._ask(*requests[start : start + _OFFERED_COUNT])

    def _offer_calls(self) -> Steps[None]:
        for _, offers in self._call_offers():
            existing = yield from self._copy(blobs := offers.blobs())
            gone = {value.blob: None for value, exists in zip(blobs, existing, strict=True) if not exists}
            for requests in offers.requests(self._new, gone, may_repeat=self._rerun_at_most_once):
                yield from self._ask(*requests)

    def _mark_definitions(self) -> Steps[None]:
        """Tell the nodes which instances may have a result, and which tasks must not use the cache."""
        reusing: dict[str, dict[str, None]] = {}
        for dag in self._dags.values():
            names = reusing.setdefault(dag.spec.name, {})
            names.update((dag.old_spec.tasks[task].name, None) for task in dag.reusing)
            if dag.started.name in self._offers:
                names[CALLS] = None
        for name, names in reusing.items():
            if names or self._is_forcing:
                (data,) = yield from self._ask(GetBlob(self._new, f"dag/{name}"))
                assert isinstance(data, bytes), data
                definition = self._definitions.dag(data)
                earlier = definition.spec.directives
                directives = replace(earlier, again=tuple(self._forced), needs_same_versions=self._remake)
                spec = replace(definition.spec.with_directives(directives), reusing=tuple(names))
                yield from self._ask(PutBlob(self._new, f"dag/{name}", wire.encode(replace(definition, spec=spec))))

    def _copy(self, values: Sequence[Value], to: RunId | None = None) -> Steps[list[bool]]:
        """Copy these values to the new run, or `to` another one. Returns for each whether it existed."""
        existing: list[bool] = []
        while len(existing) < len(values):
            rest, size_bytes, requests = values[len(existing) :], 0, list[Request]()
            for value in rest[:_COPIED_COUNT]:
                requests.append(CopyBlob(to or self._new, self._old.run, value.blob))
                size_bytes += value.size_bytes
                if size_bytes >= _COPIED_BYTES:
                    break
            answers = yield from self._ask(*requests)
            for value, answer in zip(rest, answers, strict=False):
                existing.append(answer is True and (yield from self._copy_parts(value, to or self._new)))
        return existing

    def _copy_parts(self, value: Value, to: RunId) -> Steps[bool]:
        """Copy the parts of a value, if it has any. Returns whether all existed."""
        if value.size_bytes > MAX_WHOLE_BYTES:
            for part, _, _ in Head(value.blob, value.size_bytes).parts():
                (existed,) = yield from self._ask(CopyBlob(to, self._old.run, part))
                if not existed:
                    return False
        return True

    def _find_values(self, dag: OldDag, values: Needed, to: RunId) -> Steps[Needed]:
        """Copy the values that open tasks need; `to` the old run, this only looks for them. A task whose value no
        longer exists runs again, and may need further values. Returns those that exist."""
        found: Needed = {}
        while values:
            existing = yield from self._copy([value for _, value in values.values()], to)
            found |= {key: values[key] for key, existed in zip(values, existing, strict=True) if existed}
            values = dag.past.open([task for key, (task, _) in values.items() if key not in found])
        return found

    def _copy_values(self, needed: dict[str, Needed]) -> Steps[None]:
        for name, values in needed.items():
            dag = self._dags[name]
            yield from self._find_values(dag, values, self._new)
            data = dag.started.data
            if data is not None and data.blob:
                (existed,) = yield from self._copy([data])
                if not existed and dag.past.has_open_root:
                    raise self._refusal(f"the data that were given to {name} are gone; {restart_advice(self._old)}")

    # --- what is written ---

    def _write_dag(self, dag: OldDag) -> Steps[None]:
        """Write the log of a dag run with the kept ends of its tasks. If the dag run completed, also write its end and
        its record."""
        name, since, position = dag.started.name, 0, -1
        log = _NewLog(dag_run_id(self._new, name), self._wall_at)
        fold = dag.fold = DagRun(dag.spec, keeps_ends=False)
        while batches := (yield from self._read_log(dag_run_id(self._old.run, name), since)):
            for row in attempt_rows(entry for batch in batches for entry in batch.entries):
                position += 1
                keepable = dag.history.keepable_end(row.task)
                if keepable is None or keepable.position != position or not dag.keeps(row.task):
                    continue
                number = dag.number(row.task)
                if row.state is State.SKIPPED or number is None or fold.states[number].is_final:
                    continue
                end = _without_notes(
                    replace(dag.history.entry_of(row), task=number, value=replace(row.value, holder=NO_NODE))
                )
                if end.temporary is not None:  # They may have been removed since.
                    end = replace(end, temporary=replace(end.temporary, absent=end.temporary.names))
                # Tasks that are skipped as a consequence may have another state in the old run, which was stopping.
                for each in (end, *fold.apply(_without_values(end)).ended):
                    yield from self._ask(*log.add(each, (each.value, *(each.rows or ()))))
            since = batches[-1].seq + 1
        dag.reused_count = fold.counts.done
        if fold.done_count < len(dag.past.kept):
            raise self._refusal(f"the log of {name} was cut short while it was read; was the run removed meanwhile?")
        if dag.ended is None:
            yield from self._ask(*log.rest())
        else:
            yield from self._ask(*log.add(RunEnded(State.COMPLETED)), *log.rest(), self._creation_of(dag))

    def _creation_of(self, dag: OldDag) -> CreateRun:
        """The record of a completed dag run. It is needed for the counts of the workflow run."""
        record = RunRecord(
            run=dag_run_id(self._new, dag.started.name),
            name=dag.started.name,
            workflow=self._old.workflow,
            queue=dag.spec.queue,
            parent=self._new,
            state=State.COMPLETED,
            created_at=self._wall_at,
            ended_at=self._wall_at,
            total=dag.reused_count,
            done=dag.reused_count,
        )
        return CreateRun(record, {})

    def _write_run(self) -> Steps[None]:
        """Write the log of the workflow run with its dag runs. So they keep their names, and a task that requests one
        of them again gets the existing one."""
        log = _NewLog(self._new, self._wall_at)
        kept = [started.dag for started in self._started if started.name in self._dags]
        for each in self._started:
            dag = self._dags.get(each.name)
            if dag is None:
                if each.dag in kept:  # The next dag runs must keep their numbers.
                    yield from self._ask(*log.add(DagStarted(each.name, each.dag, f"gone/{each.name}")))
                    yield from self._ask(
                        *log.add(
                            DagEnded(
                                each.name,
                                State.SKIPPED,
                                "the task that started it runs again",
                                facts=OutcomeFacts(Cause.NONE),
                            )
                        )
                    )
                continue
            kept.remove(each.dag)
            started = replace(each, key=self._new_key(each.key))
            yield from self._ask(*log.add(started, () if started.data is None else (started.data,)))
            if dag.ended is not None:
                ended = replace(dag.ended, total=dag.reused_count, done=dag.reused_count)
                yield from self._ask(*log.add(_without_notes(ended)))
        yield from self._ask(*log.rest())

    def _new_key(self, key: str) -> str:
        """The key for the same request in the new run. `key` is its key in the old run."""
        run, task = run_of(key), task_of(key)
        requester = self._dags.get(dag_run_name(run)) if workflow_of(run) == self._old.run else None
        if requester is None or task is None:
            return key
        number = requester.number(root := requester.history.root(task))
        if root != task:  # The kept root stands for the called task.
            key = f"{key}.{task}"
        # If the list is split again, the instance gets another number, so this dag run is not requested again.
        place = f"{task}.gone" if number is None else number
        return f"{dag_run_id(self._new, dag_run_name(run))}/{place}/{key.split('/', run.count('/') + 2)[-1]}"

    def _create(self) -> Steps[RunRecord]:
        (old,) = yield from self._ask(LoadRun(self._old.run))
        if old is None:
            raise self._refusal("it was removed meanwhile")
        source = self._old if self._revision is None else self._revision.record
        record = RunRecord(
            run=self._new,
            name=source.name,
            workflow=source.workflow,
            queue=source.queue,
            created_at=self._wall_at,
            arguments=source.arguments,
            retry_of=self._old.run,
            reused=sum(dag.reused_count for dag in self._dags.values()),
            part_of=self._part_of,
            has_parts=source.has_parts,
            snapshot=source.snapshot,
            source=source.source,
            trace="" if self._revision is None else source.trace,
            keep_going=self._old.keep_going,
            user=self._user,
            folders=self._old.folders or source.folders,
        )
        yield from self._ask(CreateRun(record, {}, self._document))
        return record


def _why_open(past: PreviousDag, task: int) -> str:
    """Why a task runs again although nothing has changed."""
    if task in past.unstored:
        return _ROWS_UNSTORED if task in past.instances else _UNSTORED
    if task in past.discarded:
        return _ROWS_UNSTORED
    return "its result was lost" if task in past.lost else NOT_COMPLETED


def restart_advice(run: RunRecord) -> str:
    """How to start a run anew. The user of `meshflow run` may have no node."""
    return "start it anew with `meshflow run`" if run.foreground else "submit it again"


def is_left_out(argument: object) -> bool:
    """Whether the record of a run has only the size of this argument."""
    return isinstance(argument, str) and argument.startswith("<") and argument.endswith(" bytes>")


def _without_values(end: TaskEnded) -> TaskEnded:
    """The end of a task without its values, but with the same number of rows. This is sufficient for a fold."""
    return replace(end, value=Value(), rows=None if end.rows is None else (Value(),) * len(end.rows))


def _without_notes(entry: C) -> C:
    """The notes of an earlier run are not told again."""
    outcome = read_outcome(entry)
    return with_outcome(entry, replace(outcome, notes=())) if outcome.notes else entry


def require_end(old: RunRecord) -> Steps[None]:
    """The requests that make sure that a run has ended. Its record may not contain the end yet.

    Raises:
        NotRetryable: the run goes on.
    """
    since = 0
    while not old.state.is_final:
        (answer,) = yield (ReadLog(old.run, since),)
        if isinstance(answer, Refused):
            raise _refusal(old, answer.reason)
        batches = [batch for batch in answer if isinstance(batch, Batch)] if isinstance(answer, tuple) else []
        if not batches:
            raise _still_open(old)
        if any(isinstance(entry, RunEnded) for batch in batches for entry in batch.entries):
            return
        since = batches[-1].seq + 1


def _still_open(old: RunRecord) -> NotRetryable:
    return _refusal(old, f"it is {old.state.value}; wait for its end, or end it first: meshflow cancel {old.run}")


def _refusal(old: RunRecord, why: str) -> NotRetryable:
    return NotRetryable(f"run {old.run} ({old.name}) cannot be retried: {why}")
