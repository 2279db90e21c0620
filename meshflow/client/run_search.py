"""Finds workflow runs by their arguments, by the rows of their maps, and by the files that they have read or made."""

import hashlib
import math
import os
import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from datetime import datetime
from fnmatch import fnmatchcase
from functools import cached_property, partial
from itertools import chain, islice
from typing import TYPE_CHECKING, NamedTuple

from meshflow.ids import RunId, matches_user, workflow_of
from meshflow.labels import ELLIPSIS, without_secrets
from meshflow.passwords import hide_passwords
from meshflow.protocol import wire
from meshflow.protocol.dependencies import ABSENT, FOLDER, Dependency, Kind, brief_state, decode
from meshflow.protocol.graph import MANY, DagDefinition, DagSpec, Tasks
from meshflow.protocol.records import RowInputs, RunRecord, State
from meshflow.protocol.requests import GetBlob, GetField, ListRuns, Pickled
from meshflow.protocol.row_inputs import inputs_in_labels, unpack_column
from meshflow.session.runs.durable import CALLS_DAG
from meshflow.session.runs.logs import read_attempts
from meshflow.session.runs.pages import run_pages
from meshflow.session.runs.summary import Summaries
from meshflow.system.node_paths import with_slashes
from meshflow.tasks.calls_task import calls_of
from meshflow.views.references import LAST, NotFound
from meshflow.views.work import KEPT

if TYPE_CHECKING:
    from meshflow.session.runs.session import Session
    from meshflow.views.nodes import NodeReport

_LARGE_ARGUMENT = re.compile(r"<\w+, \d+ bytes>")
"""Stands for a large argument in a record (`session/runs/creation.py`)."""

_USES = {Kind.WROTE: "made", Kind.SAVED: "made", Kind.READ: "read", Kind.INPUT: "read"}
_FINAL = {state.value for state in State if state.is_final}
_STEP_FILES = b"meshflow.files"


class FileUse(NamedTuple):
    """What a run has done with a file."""

    action: str
    """`made`, `read`; `kept` if the run has kept the result of an earlier run that made it; `given` if an argument
    names it; `folder` if the run has used a folder around it that has too many files to note each."""
    path: str
    """A path, or a key on a volume."""
    is_same: bool | None = None
    """Whether it had the content of the file that was searched for; None: this is unknown."""


class Match(NamedTuple):
    """A run that was found."""

    record: RunRecord
    files: tuple[FileUse, ...] = ()


def all_runs(client: "Session", workflow: str | None = None, before: float | None = None) -> Iterator[list[RunRecord]]:
    """The workflow runs that were created before a time, newest first, a page at a time."""
    return run_pages(client, ListRuns(workflows_only=True, workflow=workflow, before=before))


def find_run_of_user(client: "Session", reference: str, user: str) -> RunRecord:
    """As `Client.run`, but `@last` and the name of a workflow mean the newest run of this user.

    Raises:
        NotFound: the user has no such run.
        Ambiguous: several runs match.
    """
    for record in chain.from_iterable(all_runs(client, None if reference == LAST else reference)):
        if matches_user(record.user, user) and (reference != LAST or record.part_of is None):
            return record
    if not matches_user((record := client._run_anywhere(reference).record).user, user):
        whose = f"belongs to {record.user}" if record.user else "has no user"
        raise NotFound(f"{user} has no run {reference!r}; run {record.run} {whose}")
    return record


def full_arguments(client: "Session", record: RunRecord, names: Collection[str] | None = None) -> dict[str, object]:
    """The arguments of a run by their dotted names. Large ones are `...` if the document of the run is gone. `names`:
    only these must be whole."""
    arguments = dict(record.arguments)
    for name, value in arguments.items():
        is_wanted = names is None or any(each.partition(".")[0] == name for each in names)
        if is_wanted and isinstance(value, str) and _LARGE_ARGUMENT.fullmatch(value):
            answer = client.ask(GetField(record.run, "data", name))
            arguments[name] = answer[1] if isinstance(answer, tuple) and answer[0] else ...
    return dict(_flatten(arguments, ""))


def _flatten(arguments: Mapping[str, object], prefix: str) -> Iterator[tuple[str, object]]:
    for name, value in arguments.items():
        if isinstance(value, dict) and value:
            yield from _flatten(value, f"{prefix}{name}.")
        else:
            yield f"{prefix}{name}", value


def value_matches(pattern: str, value: object) -> bool:
    """Whether an argument, or an element of it, is what a user has typed: the same text, number or time, the end of a
    path, or a pattern with `*`."""
    if isinstance(value, Pickled):
        from meshflow.pickling.pickler import load_restricted

        with suppress(ValueError):
            value = load_restricted(value.data)
    match value:
        case list() | tuple() | set() | frozenset():
            given = [each.strip(" '\"") for each in pattern.strip("[]()").split(",")]
            is_equal = len(given) == len(value) and all(map(value_matches, given, value))
            return is_equal or pattern in ("*", str(value)) or any(value_matches(pattern, each) for each in value)
        case bool() | None:
            return pattern.lower() in ("*", str(value).lower(), "null" if value is None else "yes" if value else "no")
        case int() | float():
            with suppress(ValueError):
                return value == (int(pattern) if pattern.lstrip("-").isdecimal() else float(pattern)) or (
                    value != value and math.isnan(float(pattern))
                )
        case datetime():
            with suppress(ValueError):
                return value.isoformat().startswith(pattern) or value == datetime.fromisoformat(pattern)
    return path_matches(pattern, hide_passwords(str(value)))


def path_matches(pattern: str, path: str) -> bool:
    """Whether a path is the pattern, or ends with it after a slash."""
    if path == pattern or path.endswith(f"/{pattern}"):
        return True
    is_pattern = any(sign in pattern for sign in "*?[")
    return is_pattern and (fnmatchcase(path, pattern) or fnmatchcase(path, f"*/{pattern}"))


def _has_row(patterns: Mapping[str, str], inputs: RowInputs, count: int) -> bool | None:
    """Whether one of these rows has all these values. None: it may, but a part of one was not kept."""
    if not patterns.keys() <= inputs.keys():
        return False
    columns = (map(partial(_cell_fits, each), unpack_column(inputs[name], count)) for name, each in patterns.items())
    found: bool | None = False
    for row in zip(*columns, strict=True):
        if all(row):
            return True
        if False not in row:
            found = None
    return found


def _cell_fits(pattern: str, cell: object) -> bool | None:
    """Also as a label shows it. None: it may fit, but it is shortened."""
    if value_matches(pattern, cell):
        return True
    if isinstance(cell, float):
        return value_matches(pattern, float(f"{cell:.15g}"))
    if not isinstance(cell, str):
        return False
    pieces = cell.split(ELLIPSIS)
    if len(pieces) > 1 and (pieces[-1] == "]" or all(piece in pattern for piece in pieces)):
        return None
    return _is_same_number(pattern, cell)


def _is_same_number(pattern: str, text: str) -> bool:
    """Only a float has other spellings. `007` is a name."""
    try:
        return repr(float(text)) == text and float(pattern) == float(text)
    except ValueError:
        return False


class _FileQuery:
    """The file that is searched for. If it exists here, its content identifies it too."""

    def __init__(self, given: str) -> None:
        from meshflow.dependencies import states

        self._pattern = with_slashes(os.path.normpath(given))
        self._paths = {os.path.abspath(given), os.path.realpath(given)}
        self._states: dict[Kind, Collection[str]] = {}
        with suppress(OSError):
            if os.path.isfile(given) and os.path.getsize(given):
                own = states.file_state(given), states.file_state(given, -1)
                self._states = dict.fromkeys((Kind.READ, Kind.WROTE), own)
                if os.path.getsize(given) <= 1024 * states.SMALL_BYTES:
                    with open(given, "rb") as file:
                        checksum = hashlib.file_digest(file, "sha256").hexdigest()
                    self._states |= dict.fromkeys((Kind.INPUT, Kind.SAVED), (checksum,))

    def matches_path(self, path: str) -> bool:
        is_key = not path.startswith("/") and "/" in self._pattern  # The typed path may lead into its volume.
        is_inside = is_key and any(each.endswith(f"/{path}") for each in self._paths)
        return path in self._paths or is_inside or path_matches(self._pattern, path)

    def use_in(self, dependency: Dependency, *, is_kept: bool = False) -> FileUse | None:
        kind, path, state = dependency.kind, path_of(dependency), dependency.state
        if kind is Kind.TREE and any(each.startswith(f"{path}/") for each in self._paths):
            return FileUse("folder", path)
        if kind not in _USES or state in (ABSENT, FOLDER):
            return None
        is_same = brief_state(state) in self._states[kind] if kind in self._states else None
        if is_same is False and " " in state:  # Only its size and time are known, and a copy has another time.
            is_same = None if state.split()[0] == [*self._states[kind]][-1].split()[0] else False
        action = "kept" if is_kept and _USES[kind] == "made" else _USES[kind]
        return FileUse(action, path, is_same) if is_same or self.matches_path(path) else None


def path_of(dependency: Dependency) -> str:
    """The path or key of a file in a record, as its user knows it."""
    is_in_snapshot = dependency.kind not in (Kind.INPUT, Kind.SAVED) and not dependency.name.startswith("/")
    return dependency.name.partition("/")[2] if is_in_snapshot else dependency.name


class RunSearch:
    """A search among the runs of a mesh. A run must meet all conditions that are given."""

    def __init__(
        self,
        client: "Session",
        arguments: Mapping[str, str] | None = None,
        *,
        file: str | None = None,
        workflow: str | None = None,
        states: Collection[str] = (),
        since: float = 0.0,
        before: float | None = None,
        user: str | None = None,
    ) -> None:
        self._user = user
        self._client, self._arguments = client, arguments or {}
        self._file = None if file is None else _FileQuery(file)
        self._workflow, self._states, self._since, self._before = workflow, states, since, before
        self.names: set[str] = set()
        """The names of the arguments and of the rows of the runs that were looked at."""
        self.undecided: list[RunId] = []
        """The runs that may fit, but whose large argument, or long value in a row, was not kept."""

    def first(self, count: int | None) -> list[Match]:
        """The newest runs that fit; None: all.

        Raises:
            NoMesh, StoreUnavailable: the mesh or its store did not answer.
        """
        return list(islice(self._matches(), count))

    def _matches(self) -> Iterator[Match]:
        for page in all_runs(self._client, self._workflow, self._before):
            records = self.fitting([record for record in page if record.created_at >= self._since])
            yield from map(Match, records) if self._file is None else self._with_file(records, self._file)
            if page and page[-1].created_at < self._since:
                return

    def fitting(self, records: Sequence[RunRecord]) -> list[RunRecord]:
        """Those with the states and values. A name that is no argument of a run is looked for in its rows."""
        fits: dict[RunId, bool | None] = {}
        of_rows: dict[RunId, dict[str, str]] = {}
        for record in records:
            if not matches_user(record.user, self._user):
                continue
            if self._states and self._state_of(record) not in self._states:
                continue
            own = full_arguments(self._client, record, self._arguments) if self._arguments else {}
            self.names.update(own)
            known = {name: each for name, each in self._arguments.items() if own.get(name.partition(".")[0]) is not ...}
            if all(
                value_matches(each, without_secrets(own[name], name)) for name, each in known.items() if name in own
            ):
                fits[record.run] = len(known) == len(self._arguments) or None
                if others := {name: each for name, each in known.items() if name not in own}:
                    of_rows[record.run] = others
        for run, has_row in self._have_rows(of_rows).items():
            fits[run] = has_row and fits[run]
        self.undecided += [run for run, fit in fits.items() if fit is None]
        return [record for record in records if fits.get(record.run)]

    def _have_rows(self, patterns: Mapping[RunId, Mapping[str, str]]) -> dict[RunId, bool | None]:
        """For each run, whether one of its rows fits, as in `_has_row`."""
        found: dict[RunId, bool | None] = dict.fromkeys(patterns, False)
        for run, inputs, count in self._maps(self._dag_runs(patterns)):
            self.names.update(inputs)
            if not found[run] and (fits := _has_row(patterns[run], inputs, count)) is not False:
                found[run] = fits
        return found

    def _maps(self, dags: Sequence[RunRecord]) -> Iterator[tuple[RunId, RowInputs, int]]:
        """The workflow run, the inputs and the number of rows of each map in these dag runs."""
        for dag in dags:
            if dag.name == CALLS_DAG and (spec := self._spec(dag)) and spec.call_inputs:
                yield workflow_of(dag.run), spec.call_inputs, calls_of(spec.tasks[-1].name).stop
        unsplit = {dag.run: self._map_count(dag) for dag in dags}
        wanted = [dag_run for dag_run, count in unsplit.items() if count]
        for dag_run, end in read_attempts(
            self._client, wanted, with_values=False, is_enough=lambda run: not unsplit[run]
        ):
            if (split := end.split) is not None:
                unsplit[dag_run] -= 1
                yield workflow_of(dag_run), split.inputs or inputs_in_labels(split.labels.split("\n")), len(split.rows)

    def _map_count(self, dag: RunRecord) -> float:
        """The number of mapped tasks, after whose splits a log has no rows. Infinity: it is read to its end."""
        if dag.total < MANY or (spec := self._spec(dag)) is None:
            return math.inf
        return sum(each.splits is not None for each in Tasks.of(spec.tasks).shapes)

    def _spec(self, dag: RunRecord) -> DagSpec | None:
        blob = self._client.ask(GetBlob(workflow_of(dag.run), f"dag/{dag.name.rpartition(':')[0]}"))
        return wire.decode(DagDefinition, blob).spec if isinstance(blob, bytes) else None

    def _dag_runs(self, runs: Collection[RunId]) -> list[RunRecord]:
        answers = self._client.mesh.perform([ListRuns(parent=run) for run in runs]) if runs else ()
        return [dag for dags in answers if isinstance(dags, tuple) for dag in dags]

    def _state_of(self, record: RunRecord) -> str:
        """The word that lists show, such as `waiting`."""
        if record.state.is_final or all(each in _FINAL for each in self._states):
            return record.state.value
        return Summaries(self._client).of_records([record], self._reports)[record.run].state

    @cached_property
    def _reports(self) -> "list[NodeReport]":
        return self._client.nodes()

    def _with_file(self, records: Sequence[RunRecord], file: _FileQuery) -> Iterator[Match]:
        uses: dict[RunId, dict[FileUse | None, None]] = {record.run: {} for record in records}
        unobserved: set[RunId] = set()
        for run, end in read_attempts(self._client, [dag.run for dag in self._dag_runs(uses)], marks_reused=True):
            if end.dependencies:
                use_in = partial(file.use_in, is_kept=end.outcome.cause in KEPT)
                uses[workflow_of(run)].update(dict.fromkeys(map(use_in, decode(end.dependencies).dependencies)))
            elif _STEP_FILES in end.value.inline:
                unobserved.add(workflow_of(run))
        for record in records:
            found = [use for use in uses[record.run] if use is not None]
            made = {use.path for use in found if use.action == "made"}  # A kept step may run later, for `temp` files.
            found = [use for use in found if use.action != "kept" or use.path not in made]
            if not found and record.run in unobserved:  # Stores of format 1 and 2 have the outputs only in the results.
                outputs = (each.file for each in self._client.run(record.run).files())
                found = [use for each in outputs if (use := file.use_in(Dependency(Kind.SAVED, each.key, each.sha256)))]
            values = (each for _, value in _flatten(record.arguments, "") for each in _elements(value))
            found = found or [
                FileUse("given", each) for each in values if isinstance(each, str) and file.matches_path(each)
            ]
            if found:
                yield Match(
                    record, tuple(sorted(found, key=lambda use: (use.action not in ("made", "kept"), not use.is_same)))
                )


def _elements(value: object) -> Sequence[object]:
    return value if isinstance(value, list) else [value]
