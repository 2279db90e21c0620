"""Writes outcomes into messages, log entries and run records, and reads them back. No other module takes a `reason`
apart.

Up to stored format 13 (in run records: 18), an outcome was only the text `reason` and a few flags. The text is still
there, and the typed part travels beside it, as `OutcomeFacts`:

    reason      the summary, the lines of the details, and one line for each note
    facts       cause, error, notes and task; None: the outcome is `PLAIN`, or the writer is older

Invariants:
1. With facts, no word of the text influences the outcome.
2. Without facts, they are inferred from the phrases of version 0.3.0. The phrases in this module are a stored format:
   they do not change when a message is reworded.
3. A line of the details that looks like a note is escaped. So the notes are unambiguous even after an older node
   has dropped the facts.
"""

import re
import zlib
from typing import TYPE_CHECKING, TypeAlias, TypeVar

from meshflow.ids import RunId
from meshflow.protocol.client_messages import StoreAnswers, StoreFailure
from meshflow.protocol.outcomes import (
    MAX_LINE_CHARS,
    PLAIN,
    Cause,
    ErrorInfo,
    ErrorKind,
    Note,
    Outcome,
    OutcomeFacts,
    RecordedFacts,
    Topic,
)
from meshflow.protocol.records import DagEnded, RunEnded, RunRecord, State, Stop, StopAsked, TaskEnded
from meshflow.protocol.requests import AskStop, UpdateRun
from meshflow.protocol.structs import from_line, replace, to_line

if TYPE_CHECKING:
    from meshflow.protocol.messages import Finished  # Task processes do not need the messages of nodes.

Carrier: TypeAlias = "Finished | TaskEnded | StopAsked | DagEnded | RunEnded"
C = TypeVar("C", bound=Carrier)
R = TypeVar("R", RunRecord, UpdateRun)

_NOTE_STARTS = {
    Topic.FAILED_CALLS: "note: some calls have raised ",
    Topic.PARTIAL: "note: --only has left out tasks of ",
    Topic.REPEATED_DAGS: (
        "note: a repeated task gave start_dag other data than its earlier "
        "attempt, so the sub-dags of both attempts ran: "
    ),
    Topic.EXCLUDED: "note: tasks have run although an Action has excluded them: ",
    Topic.REPEATED: "note: a value has reached a command once for each row of its group, from ",
    Topic.OVERRIDDEN: "note: values of rows were used in place of arguments of the workflow: ",
    Topic.TWICE: "note: sheets have the same row twice: ",
    Topic.ONE_ARGUMENT: "note: several options have reached a program as one argument, from ",
    Topic.MISSING_VALUE: "note: None or NaN has reached a command as a word, from ",
    Topic.FOLDER: "note: tasks have used relative paths in ",
    Topic.PROJECT_FILES: "note: tasks have run only on hosts that see the project folder, because they use its files: ",
    Topic.PROJECT_COPY: "note: hosts have another folder at the project's path: ",
    Topic.CHANGED_COPY: "note: files on other hosts have changed during discarded attempts: ",
    Topic.MISSED_FILE: "note: steps have not got files that the project has: ",
    Topic.SUPPLIED_FILE: "note: steps have run again with undeclared files that they had looked for: ",
    Topic.OLD_SCRATCH: "note: steps have got the project's copies of files that other steps discard as scratch: ",
    Topic.APPENDED_OUTPUT: "note: steps may have expected the old content of outputs, which start empty: ",
    Topic.SHELL_VARIABLE: "note: tasks have read variables that only the submitter's shell has: ",
    Topic.SHELL_SETTING: "note: tasks have run with other settings than the submitter's shell: ",
    Topic.OUTDATED_CODE: "note: a schedule has run with outdated code: ",
    Topic.OWN_COPY: "note: tasks have used the project's path on the own disks of other hosts: ",
    Topic.OWN_DISK: "note: tasks have used files on the own disks of other hosts: ",
    Topic.REPLACED_HOST: "note: tasks have used the folder of a renamed or replaced host: ",
    Topic.VERSIONS: "note: kept results were made with ",
    Topic.UNDECLARED: "note: traced commands have read undeclared files, such as ",
    Topic.UNTRACED: "note: some results cannot be kept, because ",
    Topic.OTHER_NOTEBOOK: "note: notebooks had other code than was submitted: ",
    Topic.DROPPED: "note: steps have written files that were not kept: ",
    Topic.CHANGED_INPUTS: "note: steps have changed copies of inputs, which were not kept: ",
    Topic.REMOVED_INPUTS: "note: steps have removed or moved only their copies of ",
    Topic.LOST_PATHS: "note: outputs have paths into working folders, which were removed: ",
    Topic.UNWRITTEN: ("note: optional outputs were not written, but the volume has older files of their names: "),
    Topic.EDITED: "note: outputs were replaced that had been edited since their steps wrote them: ",
    Topic.OLD_VERSIONS: "note: replaced files take room in ",
    Topic.DIVERGED: "note: a restarted task has left its recorded path, so side effects may be repeated: ",
    Topic.REPLAYED_FILES: "note: a restarted task shares files with its finished calls, so its result may be wrong: ",
    Topic.OLD_REPLAY: "note: callers have restarted on nodes of version 0.4.0: ",
    Topic.REPEATED_CALLS: "note: the retry has repeated finished calls that write files: ",
    Topic.OUT_OF_ORDER: "note: a retry has repeated calls after the calls that had followed their failures: ",
    Topic.IGNORED_VALUE: "note: a task has cancelled or left a wait whose value had arrived: ",
    Topic.OVERTAKEN_VALUE: "note: a task has got values in another order than they were sent: ",
    Topic.UNFINISHED_CLEANUP: "note: the run has not waited for the clean-up of ",
    Topic.LOST_INSTRUMENT: (
        "note: interrupted tasks have made all their calls again, because another run may have used their instruments: "
    ),
    Topic.DEAD_CALLER: "note: tasks have died, and may not have cleaned up: ",
    Topic.RECOMPUTED: "note: finished tasks have run again, because their large results were lost with a node: ",
    Topic.SECOND_START: "note: tasks have also started elsewhere while their nodes were absent: ",
    Topic.NO_CLEANUP: (
        "note: interrupted tasks may not have cleaned up, because another run may have used their instruments: "
    ),
    Topic.REFUSED_CALL: "note: calls were refused, because their caller had to end: ",
    Topic.SKIPPED_CALL: "note: a retry has taken another path than the failed attempt, which had called ",
    Topic.FAILED_CLEANUP: "note: a clean-up has failed: ",
    Topic.EARLY_CLEANUP: "note: a clean-up has not waited for calls of its block: ",
    Topic.OVERLAPPING_CLEANUP: "note: a clean-up may have begun before these cancelled tasks had ended: ",
    Topic.KILLED_CLEANUP: (
        "note: called tasks were killed, because they have not ended in time after a cancellation or timeout: "
    ),
    Topic.OWN_CLEANUP: "note: a task may have cleaned up in its own code, at ",
    Topic.OWN_SETUP: "note: a retry may have repeated a set-up without its clean-up, at ",
    Topic.KEPT_APPROVAL: "note: a retry has kept an approval beside a new result of ",
    Topic.KEPT_AFTER_CHANGE: "note: a retry has kept calls, although earlier ones have changed: ",
    Topic.BLOCKED_CLEANUP: "note: a deadlock has kept these tasks from cleaning up: ",
    Topic.RELOADED: "note: each task has filled its own copy of ",
    Topic.REPLACED_PROCESS: "note: processes were replaced after tasks, and have lost the results of ",
    Topic.LOADED_AGAIN: "note: cached functions have loaded changed files again: ",
    Topic.LOADED_PER_FOLDER: "note: cached functions have loaded again in each working folder: ",
    Topic.OLD_VALUES: "note: variables may have kept old values from changed files: ",
    Topic.NOT_PIPELINED: "note: all large results of a map have waited for the next map: ",
    Topic.OWN_PACKAGE: "note: tasks may have imported another version of a package than was submitted: ",
    Topic.PACKAGE_COPY: "note: steps have imported copies of packages that use __file__: ",
    Topic.HIDDEN_RELEASE: "note: programs have imported the code of the run instead of their own installation of ",
    Topic.UNSENT_SETTING: "note: called tasks do not get the changes that their callers have made to ",
    Topic.REUSED_DAGS: "note: a repeated task got its earlier sub-dags instead of new ones: ",
    Topic.UNDECLARED_USE: "note: steps wrote files that other steps may have read in an older version: ",
}
_ANY_NOTE_START = tuple(_NOTE_STARTS.values())
_TOPICS_BY_STEP = (
    Topic.TWICE,
    Topic.OWN_COPY,
    Topic.OWN_DISK,
    Topic.CHANGED_COPY,
    Topic.DROPPED,
    Topic.CHANGED_INPUTS,
    Topic.REMOVED_INPUTS,
    Topic.LOST_PATHS,
    Topic.UNWRITTEN,
    Topic.EDITED,
    Topic.OLD_VERSIONS,
)
_CALL_STARTS = {Cause.UNLOADABLE: "the function cannot be loaded: ", Cause.MISSING_PACKAGE: "a package is missing: "}


# --- reports and log entries ---


def with_outcome(carrier: C, outcome: Outcome) -> C:
    """The report or log entry with this outcome in place of its own."""
    facts = None if outcome == PLAIN else _facts(outcome)
    if outcome.cause is Cause.SUSPENDED and isinstance(carrier, TaskEnded) and _entry_flags(carrier) is outcome.cause:
        facts = None  # Version 0.4.0 takes this for a returned job, but cannot show a queued end with another cause.
    return replace(carrier, reason=encode_reason(outcome), facts=facts)


def read_outcome(carrier: "Carrier | RunRecord") -> Outcome:
    """The outcome in a report, a log entry or a record of any version."""
    facts = _facts_for(carrier.reason, carrier._facts) if isinstance(carrier, RunRecord) else carrier.facts
    if facts is not None:
        return _join(facts, _decode_reason(carrier.reason)[0])
    if not carrier.reason and carrier.state is State.COMPLETED:
        return PLAIN
    if not isinstance(carrier, StopAsked | DagEnded | RunEnded | RunRecord):
        return _infer_attempt(carrier)
    outcome = _infer_run(carrier.state, carrier.reason)
    if isinstance(carrier, RunRecord) and carrier.parent is None and carrier.state in (State.STOPPED, State.CANCELLED):
        return replace(outcome, cause=Cause.STOP_REQUESTED, task="")  # The text is the user's.
    return outcome


def encode_reason(outcome: Outcome) -> str:
    """The field `reason` for an outcome."""
    if not outcome.details and not outcome.notes:
        return outcome.summary
    summary, *details = outcome.text.split("\n")
    escaped = [f" {line}" if _resembles_note(line) else line for line in details]
    known = [note for note in outcome.notes if note.topic in _NOTE_STARTS]
    return "\n".join(
        [summary, *escaped, *(_NOTE_STARTS[note.topic] + note.detail.replace("\n", " ") for note in known)]
    )


def _decode_reason(reason: str) -> tuple[str, tuple[Note, ...]]:
    """The text and the notes that `encode_reason` has joined."""
    if "note: " not in reason:
        return reason, ()
    summary, *lines = reason.split("\n")
    details = [line[1:] if _resembles_note(line) else line for line in lines if not line.startswith(_ANY_NOTE_START)]
    notes = [_decode_note(line) for line in lines if line.startswith(_ANY_NOTE_START)]
    return "\n".join([summary, *details]), tuple(notes)


def _resembles_note(line: str) -> bool:
    return line.lstrip(" ").startswith(_ANY_NOTE_START)


def _decode_note(line: str) -> Note:
    topic = next(topic for topic, start in _NOTE_STARTS.items() if line.startswith(start))
    detail = line.removeprefix(_NOTE_STARTS[topic])
    return Note(topic, detail, detail.partition(" (")[0] if topic in _TOPICS_BY_STEP else "")


def _facts(outcome: Outcome) -> OutcomeFacts:
    return OutcomeFacts(outcome.cause, outcome.error, outcome.notes, outcome.task, outcome.input_digest)


def _join(facts: OutcomeFacts, text: str, details: str = "") -> Outcome:
    return Outcome(facts.cause, text, details, facts.error, facts.notes, facts.task, facts.input_digest)


# --- run records ---


def with_end(target: R, end: RunEnded) -> R:
    """The record, or the update of a record, with the state and the outcome of this end."""
    facts = None if end.facts is None else RecordedFacts(end.facts, _checksum(end.reason))
    if isinstance(target, RunRecord):
        return replace(target, state=end.state, reason=end.reason, _facts=facts)
    return replace(target, state=end.state, reason=end.reason, facts=facts)


def stop_request(dag_run: RunId, stop: Stop, outcome: Outcome) -> AskStop:
    """The request by which a workflow run ends one of its dag runs early."""
    reason = encode_reason(outcome)
    return AskStop(dag_run, stop, reason, facts=RecordedFacts(_facts(outcome), _checksum(reason)))


def read_stop(record: RunRecord) -> Outcome:
    """Why the run was asked to end early. Only users ask this of a workflow run, and the text is theirs."""
    if record.parent is None:
        return Outcome(Cause.STOP_REQUESTED, record.stop_reason)
    facts = _facts_for(record.stop_reason, record._stop_facts)
    return read_outcome(StopAsked(record.stop, State.STOPPED, record.stop_reason, facts=facts))


def _facts_for(text: str, recorded: RecordedFacts | None) -> OutcomeFacts | None:
    return recorded.facts if recorded is not None and recorded.text_checksum == _checksum(text) else None


def _checksum(text: str) -> int:
    """Of the text as stores keep it, with lone surrogates escaped."""
    return zlib.crc32(text.encode("utf-8", "backslashreplace"))


# --- signals from a dag run to its workflow run ---


def signal_arguments(end: RunEnded) -> dict[str, object]:
    """The end of a dag run as native values."""
    facts = {} if end.facts is None else {"facts": to_line(end.facts)}
    return {"state": end.state.value, "reason": end.reason, **facts}


def read_signal_outcome(state: State, arguments: dict[str, object]) -> Outcome:
    """The outcome in `signal_arguments`. Damaged facts count as missing."""
    try:
        facts = from_line(str(arguments["facts"]), OutcomeFacts)
    except (KeyError, ValueError, RecursionError):
        facts = None
    return read_outcome(RunEnded(state, str(arguments.get("reason", "")), facts))


# --- failed calls ---

_FACTS_MARK = b"\0facts"
"""Stands before and after the facts of a failed call. JSON has no zero byte, and a pickle ends with a full stop."""


def call_error(pickled: bytes, facts: OutcomeFacts, message: str, traceback: str) -> list[bytes | str]:
    """The result of a failed call. Clients expect exactly three elements, so the facts follow the end
    of the pickled exception, where unpickling ignores them."""
    data = pickled + _FACTS_MARK + to_line(facts).encode() + _FACTS_MARK
    return [data, _CALL_STARTS.get(facts.cause, "") + message, traceback]


def read_call_outcome(data: bytes, message: str, traceback: str) -> Outcome:
    """The outcome in the elements of a `call_error` of any version. Nothing is unpickled.

    Raises:
        ValueError: the facts are damaged.
    """
    if data.endswith(_FACTS_MARK):
        return _join(from_line(data.rsplit(_FACTS_MARK, 2)[-2], OutcomeFacts), message, traceback)
    cause, error = _infer_failure(f"{message}\n{traceback}")
    cause = next((marked for marked, start in _CALL_STARTS.items() if message.startswith(start)), cause)
    return Outcome(cause, message, traceback, error)


# --- failed requests to the store ---

NO_PRIMARY = "its replica set may be electing a primary"
ANSWERS_TOO_LARGE = "the answers are larger than a message may be"
"""Version 0.4.0 recognizes these two failures by their text."""


def read_store_failure(reply: StoreAnswers) -> StoreFailure | None:
    """The failure that a node of any version reports; None: there is none."""
    if reply.failure is not None or not reply.error:
        return reply.failure
    if reply.error == ANSWERS_TOO_LARGE:
        return StoreFailure.TOO_LARGE
    return StoreFailure.NO_PRIMARY if NO_PRIMARY in reply.error else StoreFailure.OTHER


# --- text without facts ---

_CULPRIT = r"""(?:not started: )?task (['"])(.*?)\1 (failed|aborted)(:?)"""
_EXCEPTION = r"(?:ran out of memory: )?([A-Za-z_]\w*)(?::|$| \()"
_FAILURES = (
    (r"ran longer than its timeout", Cause.TIMEOUT),
    (r"(the task process |it )?ran out of memory", Cause.OUT_OF_MEMORY),
    (r"NotThere: ", Cause.CLIENT_UNREACHABLE),
    (r"the task process ", Cause.CRASHED),
    (r"(cancelled|interrupted|the node was stopped)$", Cause.KILLED),
    (r"attempt \d+ on node .* was lost: .*; the next one gets", Cause.PREEMPTED),
    (r"attempt \d+ on node .* was lost: ", Cause.NODE_LOST),
    (r"attempt \d+ was interrupted", Cause.INTERRUPTED),
    (r"its (input|result|rows|lists) |the result of task |a row of its list ", Cause.VALUE_UNAVAILABLE),
    (r"StepFailed: |CalledProcessError: |WorkflowError: the command of task ", Cause.COMMAND_FAILED),
    (_EXCEPTION, Cause.RAISED),
)
_REFUSAL = (
    r"No such file or directory|Permission denied|No space left on device|Disk quota exceeded|Read-only file system"
    r"|Input/output error|Stale file handle|Transport endpoint is not connected|Network is unreachable"
    r"|No route to host|Illegal instruction|SIGILL|: \d+: \S+: not found|command not found|(status|code) 12[67]\b"
    r"|FileNotFoundError|PermissionError|VolumeFailed|no file on volume|there is no file|unable to open database file"
    r"|a notebook needs the extra|this node has no kernel"
)


def _infer_run(state: State, reason: str) -> Outcome:
    """The outcome of a run of which only the text is known."""
    text, notes = _decode_reason(reason)
    if culprit := re.match(_CULPRIT, text):
        cause = Cause.TASK_FAILED if culprit[3] == "failed" else Cause.TASK_ABORTED
        return Outcome(cause, text, notes=notes, task=culprit[2])
    if state in (State.STOPPED, State.CANCELLED, State.ABORTED):
        return Outcome(Cause.STOP_REQUESTED, text, notes=notes)
    return Outcome(Cause.UNKNOWN if state is State.FAILED else Cause.NONE, text, notes=notes)


def _infer_attempt(end: "Finished | TaskEnded") -> Outcome:
    text, notes = _decode_reason(end.reason)
    if end.state is State.COMPLETED:
        cause = {"cached": Cause.CACHED, "kept": Cause.REUSED}.get(text.partition(":")[0], Cause.NONE)
        return Outcome(cause, text, notes=notes)
    if isinstance(end, TaskEnded) and not end.attempt and end.state in (State.STOPPED, State.CANCELLED):
        return _infer_unstarted(text).with_notes(notes)
    if end.state in (State.STOPPED, State.ABORTED):  # The text is the user's.
        return Outcome(Cause.RAISED, text, notes=notes)
    cause, error = _infer_failure(text)
    flagged = _entry_flags(end) if isinstance(end, TaskEnded) else _report_flags(end)
    return Outcome(flagged or cause, text, error=error, notes=notes)


def _report_flags(report: "Finished") -> Cause | None:
    if report.state is State.QUEUED and (report.temporary is not None or report.links is not None):
        return Cause.DECLINED
    if report.state is State.SKIPPED:
        return Cause.LEFT_OUT
    return None


def _entry_flags(entry: TaskEnded) -> Cause | None:
    if entry.state is State.QUEUED and entry.retry and entry.node:
        return Cause.SUSPENDED
    if entry.state is State.QUEUED or (entry.state is State.CANCELLED and entry.retry):
        return Cause.RETURNED if entry.links is None else Cause.DECLINED
    if entry.state is State.SKIPPED:
        return Cause.NOT_SELECTED
    if entry.is_interrupted:
        return Cause.INTERRUPTED
    if entry.retry and entry.needs:
        return Cause.PREEMPTED if entry.state is State.LOST else Cause.OUT_OF_MEMORY
    return None


def _infer_unstarted(text: str) -> Outcome:
    if text.startswith("not started: left out by --only"):
        return Outcome(Cause.LEFT_OUT, text)
    culprit = re.match(_CULPRIT, text)
    if culprit is None:
        return Outcome(Cause.RUN_STOPPED, text)
    if not culprit[4]:
        return Outcome(Cause.UPSTREAM_FAILED, text, task=culprit[2])
    return Outcome(Cause.RUN_STOPPED if culprit[3] == "failed" else Cause.RUN_ABORTED, text, task=culprit[2])


def _infer_failure(text: str) -> tuple[Cause, ErrorInfo | None]:
    lines = text.split("\n")
    cause = next((cause for pattern, cause in _FAILURES if re.match(pattern, lines[0])), Cause.UNKNOWN)
    exception = None if cause is Cause.KILLED else re.match(_EXCEPTION, lines[0])
    folder = re.search(r"\(relative paths start at (.*?)\)", lines[0])
    error = ErrorInfo(type_name=exception[1] if exception else "", folder=folder[1] if folder else "")
    if refusal := next((line for line in reversed(lines) if re.search(_REFUSAL, line)), ""):
        return cause, replace(error, kind=ErrorKind.HOST, line=refusal.strip()[:MAX_LINE_CHARS])
    if cause in (Cause.COMMAND_FAILED, Cause.CRASHED):
        return cause, replace(error, kind=ErrorKind.PROGRAM)
    return cause, error if exception else None
