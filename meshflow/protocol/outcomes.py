"""`Outcome`: why an attempt, a call or a run has ended (`docs/internals/outcomes.md`).

Invariants:
1. Code decides by `cause`, `error`, `task` and the topics of `notes`. All text is for people.
2. A value of an enumeration that a later release has added is read as a neutral value, and is no decoding error.
3. A task that completes with nothing to report has the shared outcome `PLAIN`, which is neither sent nor stored.
"""

from collections.abc import Iterable
from enum import Enum
from typing import Any

from meshflow.protocol.structs import Struct, msgspec, replace


class Cause(Enum):
    """What has ended an attempt, a call or a run. The `State` beside the cause says what follows from it."""

    NONE = "none"
    """The work has completed normally, or has not ended yet."""
    UNKNOWN = "unknown"
    """No other cause applies, the cause is from a later release, or an earlier release has not recorded it."""

    # An earlier result was used.
    CACHED = "cached"
    """The result is from the cache, or from the receipt of a step."""
    REUSED = "reused"
    """The result is from the run that this run retries."""
    FORWARDED = "forwarded"
    """Only in a report: the task has returned the handle of its call with the key `Outcome.task`."""

    # The task has not started, and will not start.
    LEFT_OUT = "left_out"
    """`--only` does not ask for the task, or for a task before it."""
    NOT_SELECTED = "not_selected"
    UPSTREAM_FAILED = "upstream_failed"
    RUN_STOPPED = "run_stopped"
    """The run ends early: on request, or because `Outcome.task` has failed."""
    RUN_ABORTED = "run_aborted"
    """The run ends early, because `Outcome.task` has aborted it."""

    # The job has come back, and does not count as an attempt.
    RETURNED = "returned"
    DECLINED = "declined"
    """A probe has found no result, or a split needs all rows of its parents. With `State.ABORTED`, a called task
    refuses to run again in a retry."""
    SUSPENDED = "suspended"
    """A caller has given up its process while it waits for its calls."""
    FOLDER_UNAVAILABLE = "folder_unavailable"
    """The node does not see the folder of the step, and the host that serves the folder is down."""
    NEEDS_PROJECT = "needs_project"
    """The node does not see the project folder. The summary names what a discarded attempt has used of it."""
    CLIENT_UNREACHABLE = "client_unreachable"
    """The process of a lease cannot connect to the socket of its client."""

    # The attempt has ended on its node.
    RAISED = "raised"
    """The user's code has raised an exception, which may be `StopTask` or `AbortWorkflow`."""
    COMMAND_FAILED = "command_failed"
    CRASHED = "crashed"
    """The task process has died, has broken the protocol, or could not be started."""
    TIMEOUT = "timeout"
    OUT_OF_MEMORY = "out_of_memory"
    KILLED = "killed"
    """The node has ended the attempt, because the attempt was cancelled or the node stops."""
    UNLOADABLE = "unloadable"
    """The node lacks the packages or the environment of the job, and another node may run it."""
    MISSING_PACKAGE = "missing_package"
    """The same for a call whose function had already begun. Only the caller knows whether the call may be repeated."""
    VALUE_UNAVAILABLE = "value_unavailable"
    """An input cannot be read or made again, or a result cannot be kept."""

    # The owner has given the attempt up.
    NODE_LOST = "node_lost"
    """The node is gone or does not know the attempt, or the owner has taken the attempt back."""
    PREEMPTED = "preempted"
    """The lifetime of the node has ended, and the next attempt asks for more time."""
    INTERRUPTED = "interrupted"
    """A task with `resumes` was preempted, and can continue from its checkpoint."""
    ABANDONED = "abandoned"
    """The caller of the task has cancelled its call, or has ended."""
    DEADLOCK = "deadlock"
    """The task and others have waited for limits or instruments that they held themselves."""

    # A run has ended.
    TASK_FAILED = "task_failed"
    TASK_ABORTED = "task_aborted"
    STOP_REQUESTED = "stop_requested"

    @classmethod
    def _missing_(cls, value: object) -> "Cause":
        return cls.UNKNOWN


class ErrorKind(Enum):
    """What an error says about the host on which it has happened."""

    HOST = "host"
    """The host has refused or lacked something: a file, a permission, disk space, a program, an instruction."""
    PROGRAM = "program"
    """An external program has failed for an unknown reason, or the task process has crashed."""
    OTHER = "other"

    @classmethod
    def _missing_(cls, value: object) -> "ErrorKind":
        return cls.OTHER


MAX_LINE_CHARS = 300


class ErrorInfo(Struct, tag=160):
    """An error, as the executing node has classified it (`system/error_analysis.py`). Unknown numbers are 0."""

    kind: ErrorKind = ErrorKind.OTHER
    type_name: str = ""
    """The class of the exception; empty: there was no exception."""
    errno: int = 0
    exit_status: int = 0
    signal: int = 0
    line: str = ""
    """For `ErrorKind.HOST`: the line that says what was refused; empty: the summary says so."""
    folder: str = ""
    """Where the relative paths of the task have started, if that may explain the error."""
    is_permanent: bool = False
    """Whether the option `retry_on` excludes the exception from retries."""
    is_in_node_folder: bool = False
    """Whether the folder of the node has the file that the task has looked for."""


class Topic(Enum):
    """What a note is about. `core/run/notes.py` has the sentence for each topic of tasks."""

    FAILED_CALLS = "failed_calls"
    PARTIAL = "partial"
    REPEATED_DAGS = "repeated_dags"
    DIVERGED = "diverged"
    REPLAYED_FILES = "replayed_files"
    OLD_REPLAY = "old_replay"
    REPEATED_CALLS = "repeated_writes"
    OUT_OF_ORDER = "out_of_order"
    IGNORED_VALUE = "ignored_value"
    OVERTAKEN_VALUE = "overtaken_value"
    UNFINISHED_CLEANUP = "unfinished_cleanup"
    LOST_INSTRUMENT = "lost_instrument"
    NO_CLEANUP = "no_cleanup"
    DEAD_CALLER = "dead_caller"
    SECOND_START = "second_start"
    RECOMPUTED = "recomputed"
    BLOCKED_CLEANUP = "blocked_cleanup"
    REFUSED_CALL = "refused_call"
    SKIPPED_CALL = "skipped_call"
    FAILED_CLEANUP = "failed_cleanup"
    EARLY_CLEANUP = "early_cleanup"
    OVERLAPPING_CLEANUP = "overlapping_cleanup"
    KILLED_CLEANUP = "killed_cleanup"
    OWN_CLEANUP = "own_cleanup"
    OWN_SETUP = "own_setup"
    KEPT_APPROVAL = "kept_approval"
    KEPT_AFTER_CHANGE = "kept_after_change"
    REPEATED = "repeated"
    OVERRIDDEN = "overridden"
    TWICE = "twice"
    ONE_ARGUMENT = "one_argument"
    MISSING_VALUE = "missing_value"
    FOLDER = "folder"
    PROJECT_FILES = "project_files"
    PROJECT_COPY = "project_copy"
    """With NEEDS_PROJECT: only the host's copy is the reason, which any process of the host may have used."""
    CHANGED_COPY = "changed_copy"
    MISSED_FILE = "missed_file"
    SUPPLIED_FILE = "supplied_file"
    OLD_SCRATCH = "old_scratch"
    APPENDED_OUTPUT = "appended_output"
    SHELL_VARIABLE = "shell_variable"
    SHELL_SETTING = "shell_setting"
    OUTDATED_CODE = "outdated_code"
    VERSIONS = "versions"
    UNDECLARED = "undeclared"
    UNTRACED = "untraced"
    OTHER_NOTEBOOK = "other_notebook"
    DROPPED = "dropped"
    CHANGED_INPUTS = "changed_inputs"
    REMOVED_INPUTS = "removed_inputs"
    LOST_PATHS = "lost_paths"
    UNWRITTEN = "unwritten"
    EDITED = "edited"
    OLD_VERSIONS = "old_versions"
    OWN_COPY = "own_copy"
    OWN_DISK = "own_disk"
    EXCLUDED = "excluded"
    REPLACED_HOST = "replaced_host"
    RELOADED = "reloaded"
    REPLACED_PROCESS = "replaced_process"
    LOADED_AGAIN = "loaded_again"
    LOADED_PER_FOLDER = "loaded_per_folder"
    OLD_VALUES = "old_values"
    NOT_PIPELINED = "not_pipelined"
    OWN_PACKAGE = "own_package"
    PACKAGE_COPY = "package_copy"
    UNSENT_SETTING = "unsent_setting"
    REUSED_DAGS = "reused_dags"
    UNDECLARED_USE = "undeclared_use"
    HIDDEN_RELEASE = "hidden_release"
    PACKAGES = "packages"
    """From an owner: the packages of a node differ from the submitter's."""
    HOSTS = "hosts"
    """From an owner: a node fails tasks that other nodes complete."""
    UNKNOWN = "unknown"

    @classmethod
    def _missing_(cls, value: object) -> "Topic":
        return cls.UNKNOWN


class Note(Struct, tag=161):
    """Something that the user should know, however the task has ended."""

    topic: Topic
    detail: str
    step: str = ""
    """If set, `detail` is only an example, and a run keeps one note of this topic for the step."""
    error: ErrorInfo | None = None
    """With FAILED_CALLS, if every call of the task has raised: the last error, by which the owner judges the host."""


class Outcome(Struct):
    """Why something has ended."""

    cause: Cause
    summary: str = ""
    """One line. If a message with several lines is given, the further lines become the beginning of `details`."""
    details: str = ""
    """Usually a traceback."""
    error: ErrorInfo | None = None
    """None: there was neither an exception nor a crash."""
    notes: tuple[Note, ...] = ()
    task: str = ""
    """The task whose failure or abort has ended this run, has blocked this task, or has failed this caller."""
    input_digest: str = ""
    """For the result of a called task with a row or parents: a digest of their values, which a retry compares."""

    def __post_init__(self: Any) -> None:
        if "\n" in self.summary:
            first, _, rest = self.text.partition("\n")
            msgspec.structs.force_setattr(self, "summary", first)
            msgspec.structs.force_setattr(self, "details", rest)

    @property
    def text(self) -> str:
        """Summary and details: the `reason` of the public API and of JSON output."""
        return f"{self.summary}\n{self.details}" if self.details else self.summary

    @property
    def error_kind(self) -> ErrorKind:
        """The kind of the error; OTHER if there is no error."""
        return ErrorKind.OTHER if self.error is None else self.error.kind

    @property
    def error_line(self) -> str:
        """The one line that shows a person best what has gone wrong."""
        return (self.error.line if self.error and self.error.line else self.summary)[:MAX_LINE_CHARS]

    @property
    def is_permanent(self) -> bool:
        """Whether the option `retry_on` allows no retry."""
        return self.error is not None and self.error.is_permanent

    def as_permanent(self) -> "Outcome":
        """The outcome of an exception that the option `retry_on` excludes."""
        return replace(self, error=replace(self.error or ErrorInfo(), is_permanent=True))

    def with_summary(self, summary: str) -> "Outcome":
        """The same outcome in other words."""
        return Outcome(self.cause, summary, self.details, self.error, self.notes, self.task, self.input_digest)

    def with_remark(self, remark: str) -> "Outcome":
        """The outcome with a remark in brackets after its summary. The same remark is not added twice in a row."""
        is_needless = not remark or self.summary.endswith(f"({remark})")
        return self if is_needless else self.with_summary(f"{self.summary} ({remark})")

    def with_notes(self, notes: Iterable[Note]) -> "Outcome":
        """The outcome with further notes."""
        added = tuple(notes)
        return replace(self, notes=self.notes + added) if added else self


PLAIN = Outcome(Cause.NONE)


def timed_out(timeout_s: float) -> Outcome:
    """The outcome of an attempt that has reached its option `timeout`."""
    return Outcome(Cause.TIMEOUT, f"ran longer than its timeout of {timeout_s:g} s")


def summary_of(text: str) -> str:
    """The summary in an `Outcome.text`, for readers of JSON output."""
    return text.partition("\n")[0]


class OutcomeFacts(Struct, tag=162, gc=False):
    """An outcome without its text. Messages and log entries have the text in `reason`,
    so a traceback is sent and stored only once. `outcome_adapter.py` joins the two parts."""

    cause: Cause
    error: ErrorInfo | None = None
    notes: tuple[Note, ...] = ()
    task: str = ""
    input_digest: str = ""


class RecordedFacts(Struct, tag=169, gc=False):
    """The facts for a text in a run record. Version 0.4.0 replaces the text and leaves the facts in the store, so they
    count only beside the text with this checksum."""

    facts: OutcomeFacts
    text_checksum: int
