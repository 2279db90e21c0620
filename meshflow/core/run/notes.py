"""What the tasks of a run want its user to know. It is said once, however many tasks say it.

The outcome of a run has the notes of all its tasks, so whoever waits for a run gets them with its end. People are shown
one sentence for each topic.
"""

from collections.abc import Iterable, Iterator, Sequence
from typing import NamedTuple

from meshflow.protocol.outcomes import Note, Topic

_MAX_NOTES = 40


class Wording(NamedTuple):
    """The words before and after the details of a sentence."""

    start: str
    advice: str

    def sentence(self, details: Iterable[str]) -> str:
        """The sentence that lists these details."""
        *others, last = sorted({detail.replace("\n", " ") for detail in details})
        return f"{self.start}{', '.join(others)}{' and ' if others else ''}{last}; {self.advice}"


WORDINGS = {
    Topic.FAILED_CALLS: Wording("some calls raised ", "`meshflow result RUN` shows them with their inputs"),
    Topic.PARTIAL: Wording(
        "--only left out tasks of ", "their outputs may be missing or outdated until you run the whole workflow"
    ),
    Topic.REPEATED_DAGS: Wording(
        "a repeated task gave start_dag other data than its earlier attempt, so the sub-dags of both attempts ran: ",
        "unless these are new events, keep times and random values out of the data",
    ),
    Topic.REUSED_DAGS: Wording(
        "a repeated task passed the same data as before, and got its earlier sub-dags instead of new ones: ",
        "if these were new events, they were not processed; put the time of each event into its data",
    ),
    Topic.DIVERGED: Wording(
        "a restarted task took a different path than before, so side effects may be repeated: ",
        "get times, IDs and other changing values from a called task, seed samplers, sort sets, and move the "
        "work of each thread or coroutine into a task",
    ),
    Topic.REPLAYED_FILES: Wording(
        "a restarted task shares files with its finished calls, so its result may be wrong: ",
        "read and write such files only in called tasks",
    ),
    Topic.OLD_REPLAY: Wording(
        "callers restarted on nodes of version 0.4.0: ",
        "these may repeat calls and forget timeouts, so check the side effects, and upgrade the nodes",
    ),
    Topic.REPEATED_CALLS: Wording(
        "the retry repeated finished calls: ", "if their side effects must not repeat, give them at_most_once"
    ),
    Topic.OUT_OF_ORDER: Wording(
        "a retry repeated calls after their own clean-up, or after the calls that followed their failures: ",
        "check the kept calls and side effects; to repeat all calls in order, clean up in a `finally` of their caller",
    ),
    Topic.IGNORED_VALUE: Wording(
        "a task cancelled or abandoned a wait whose value had already arrived: ",
        "the sender may think that it was used",
    ),
    Topic.OVERTAKEN_VALUE: Wording(
        "a task received values in a different order than they were sent: ",
        "check its result; values with one name always keep their order",
    ),
    Topic.UNFINISHED_CLEANUP: Wording("the run did not wait for the clean-up of ", "check it, and finish it by hand"),
    Topic.LOST_INSTRUMENT: Wording(
        "interrupted tasks repeated all their calls, because another run may have used their instruments: ",
        "to fail instead, give one of the calls at_most_once=True",
    ),
    Topic.DEAD_CALLER: Wording(
        "tasks died, and may not have cleaned up: ", "retry the run, or check what they left behind"
    ),
    Topic.RECOMPUTED: Wording(
        "finished tasks ran again, because their large results were lost with a node: ",
        "if they have side effects or varying results, give them persist=True",
    ),
    Topic.SECOND_START: Wording(
        "tasks also started elsewhere while their nodes were unreachable: ",
        "the first attempts continued, so if these tasks change shared data, such as a database, check it",
    ),
    Topic.NO_CLEANUP: Wording(
        "interrupted tasks may not have cleaned up, because another run may have used their instruments: ",
        "check what they left behind",
    ),
    Topic.REFUSED_CALL: Wording(
        "calls were refused, because their caller had to end: ",
        "if they clean up, do their work by hand, and move them into `finally`",
    ),
    Topic.SKIPPED_CALL: Wording(
        "a retry took a different path than the earlier attempt, which had called ",
        "its effects remain, and may have undone a kept call; to repeat all calls, clean up in `finally`",
    ),
    Topic.FAILED_CLEANUP: Wording(
        "a clean-up failed: ", "finish it by hand before a retry, which repeats the calls that it should have undone"
    ),
    Topic.EARLY_CLEANUP: Wording(
        "a clean-up did not wait for calls of its block: ",
        "read their .result() in the `try` or `with` block, or if they do not need it, start them outside",
    ),
    Topic.OVERLAPPING_CLEANUP: Wording(
        "a clean-up may have begun before these cancelled tasks had ended: ", "check the order of their side effects"
    ),
    Topic.KILLED_CLEANUP: Wording(
        "called tasks were killed, because they did not end in time after a cancellation or timeout: ",
        "if they clean up, finish that by hand, and raise the setting node.cleanup_s",
    ),
    Topic.OWN_CLEANUP: Wording(
        "a task may have cleaned up in its own code, at ",
        "retries and restarts keep its finished calls, so if this undoes one of them, move it into a called task",
    ),
    Topic.OWN_SETUP: Wording(
        "a retry kept a finished clean-up, but may have repeated a set-up in the task's own code, at ",
        "if so, clean up by hand, and move the set-up into a called task",
    ),
    Topic.KEPT_APPROVAL: Wording(
        "a retry kept an approval despite a new result or different arguments of ",
        "if the approval was about these, check what followed, and give the wait after= or about=",
    ),
    Topic.KEPT_AFTER_CHANGE: Wording(
        "a retry kept calls, although earlier ones were repeated, added, moved or removed: ",
        "if they depend on such side effects, results may be wrong, so start a new run",
    ),
    Topic.BLOCKED_CLEANUP: Wording("a deadlock kept these tasks from cleaning up: ", "do their work by hand"),
    Topic.EXCLUDED: Wording(
        "tasks ran although an Action excluded them: ",
        "any other parent or instance allows a task, so to choose a branch, call the tasks in a task with `if`",
    ),
    Topic.REPEATED: Wording(
        "a command received a value once for each row of its group, from ",
        "to get it once, make it a key of group()",
    ),
    Topic.OVERRIDDEN: Wording(
        "values of rows were used in place of arguments of the workflow: ",
        "to use the argument, give it to the step as a keyword argument",
    ),
    Topic.TWICE: Wording(
        "sheets have the same row twice: ", "if this is not intended, remove one, or its files count twice"
    ),
    Topic.ONE_ARGUMENT: Wording(
        "a program received several options as one argument, from ",
        'write ${*name} to pass the words of a value, or "$name" if one argument is meant',
    ),
    Topic.MISSING_VALUE: Wording(
        "a command received None or NaN as a word, from ", "give it a value, or write ${*name} to leave it out"
    ),
    Topic.FOLDER: Wording(
        "tasks used relative paths in ",
        "declare such files in inputs= and outputs=, or run these tasks on a host that sees your folder",
    ),
    Topic.PROJECT_FILES: Wording(
        "tasks were moved to hosts that see the project folder, because they use its files: ",
        "those that had started elsewhere ran again, so check their side effects (at_most_once=True prevents this); "
        "to use all hosts, declare these files in inputs= and outputs=, or in place of a .venv, use environment=",
    ),
    Topic.PROJECT_COPY: Wording(
        "hosts have another folder at the project's path: ",
        "tasks avoid such a host if they use that folder, or if it cannot be watched; remove or rename the copy",
    ),
    Topic.CHANGED_COPY: Wording(
        "files on other hosts changed during discarded attempts: ",
        "the results belong in your folder; check whether the task or another program wrote these files",
    ),
    Topic.MISSED_FILE: Wording("steps looked for project files that they did not get: ", "declare them in inputs="),
    Topic.SUPPLIED_FILE: Wording(
        "steps ran again with undeclared files that they had looked for: ",
        "to run them only once, declare these files in inputs=",
    ),
    Topic.UNDECLARED_USE: Wording(
        "steps wrote files that other steps may have read in an older version: ",
        "name these files in the outputs= of the writer, and in the inputs= of the readers",
    ),
    Topic.OLD_SCRATCH: Wording(
        "steps got the project's copies of files that other steps discard as scratch: ",
        "declare them in inputs=, and if a step writes them, in its outputs=",
    ),
    Topic.APPENDED_OUTPUT: Wording(
        "steps may have expected the old content of outputs, which start empty: ",
        "to extend or keep a file, use a task without declared files; to replace it, let the step remove it first",
    ),
    Topic.UNSENT_SETTING: Wording(
        "called tasks do not get the changes that their callers made to ",
        "they run in other processes, so pass the values as arguments",
    ),
    Topic.SHELL_VARIABLE: Wording(
        "tasks read environment variables that are set only in the submitter's shell: ",
        "pass them as arguments or in env=, read them at the top of the script, or set them for the nodes",
    ),
    Topic.SHELL_SETTING: Wording(
        "tasks ran with different settings than the submitter's shell: ",
        "set such variables at the top of the script, name programs by their paths, or start the nodes in that shell",
    ),
    Topic.OUTDATED_CODE: Wording("a schedule ran with outdated code: ", "update it with meshflow schedule update"),
    Topic.OWN_COPY: Wording(
        "tasks used another host's own copy of the project, which may be outdated, instead of your files: ",
        "to use your files, declare them in inputs= and outputs=, and use their labels or relative paths",
    ),
    Topic.OWN_DISK: Wording(
        "tasks used files on the local disks of other hosts: ",
        "if this is not intended, move or link their folder into the project folder, or use a shared disk",
    ),
    Topic.OWN_PACKAGE: Wording(
        "tasks may have imported a different version of a package than you submitted: ",
        "if this is not intended, submit again after an edit, or update or uninstall the package on that host",
    ),
    Topic.HIDDEN_RELEASE: Wording(
        "programs imported the code of the run instead of their own installation of ",
        "to use the installed version, start the program with a ShellTask",
    ),
    Topic.PACKAGE_COPY: Wording(
        "steps imported copies of packages that use __file__: ",
        "files outside a package are not beside its copy, so check the results; give such steps declared files and "
        "the package's folder, as in env={'PYTHONPATH': 'src'}, or pass the paths as arguments",
    ),
    Topic.REPLACED_HOST: Wording(
        "tasks used the folder of a renamed or replaced host: ",
        "if the folder was restored from a copy, check that its files are current",
    ),
    Topic.VERSIONS: Wording("kept results were made with ", "to make them again, add --remake (remake=True)"),
    Topic.UNDECLARED: Wording(
        "traced commands read undeclared files, such as ",
        "without trace, only changes to declared inputs are sure to be noticed",
    ),
    Topic.UNTRACED: Wording(
        "some results cannot be kept, because ", "give such tasks trace=False, and declare their inputs"
    ),
    Topic.OTHER_NOTEBOOK: Wording(
        "notebooks changed after they were submitted: ",
        "they are read on the node when their task starts, so submit again for results of one version",
    ),
    Topic.DROPPED: Wording(
        "steps wrote files that were not kept: ", "declare them in outputs=, or if you do not need them, in scratch="
    ),
    Topic.CHANGED_INPUTS: Wording(
        "steps changed copies of inputs, which were not kept: ",
        "write the result to an output, or name them in scratch=",
    ),
    Topic.REMOVED_INPUTS: Wording(
        "steps removed or moved files only in their own working folders, so the originals remain: ",
        "mark an intermediate file as temp(), remove others after the run, or if they may stay, name them in scratch=",
    ),
    Topic.LOST_PATHS: Wording(
        "outputs contain paths into temporary working folders: ",
        "if these paths are needed, write them as the step gets them, and not as absolute ones",
    ),
    Topic.UNWRITTEN: Wording(
        "optional outputs were not written, but the volume has older files of their names: ",
        "later steps do not get these leftovers",
    ),
    Topic.EDITED: Wording(
        "steps replaced outputs that had been edited since the last run: ",
        "to keep an edit, give the file another name",
    ),
    Topic.RELOADED: Wording(
        "each task filled its own copy of ",
        "to load a model once per process, return it from a function with @functools.cache",
    ),
    Topic.REPLACED_PROCESS: Wording(
        "processes were replaced after tasks, and lost the results of ",
        "to load only once, let each task end or undo what it started",
    ),
    Topic.LOADED_AGAIN: Wording(
        "cached functions reloaded changed files: ",
        "to keep the first value, pass it as an argument",
    ),
    Topic.LOADED_PER_FOLDER: Wording(
        "cached functions loaded again in each working folder: ",
        "to load only once, give them relative paths, because absolute ones differ between steps",
    ),
    Topic.OLD_VALUES: Wording(
        "variables may have kept old values from changed files: ",
        "new processes get the new ones; to get them everywhere, load in a function with @functools.cache",
    ),
    Topic.NOT_PIPELINED: Wording(
        "all large results of a map were held until the next map started: ",
        "to limit memory, give both the same batch_size, or catch errors and return None instead of using skip_failed",
    ),
    Topic.OLD_VERSIONS: Wording("replaced files use disk space in ", "meshflow gc --old-files FOLDER removes them"),
}
"""In the order in which the sentences are shown."""

_MOVE_CALLS = "start a node for these calls on your host, or use a shared disk"

CALL_WORDINGS = {
    Topic.PROJECT_FILES: Wording(
        "calls run only on hosts that see your folder, because they use its files: ",
        "those that had started elsewhere run again, so check their side effects (at_most_once=True prevents this); "
        "to use all hosts, pass the data as arguments and results",
    ),
    Topic.PROJECT_COPY: WORDINGS[Topic.PROJECT_COPY],
    Topic.CHANGED_COPY: WORDINGS[Topic.CHANGED_COPY],
    Topic.SECOND_START: Wording(
        "calls also started elsewhere while their nodes were unreachable: ",
        "the first attempts continued, so if these calls change shared data, such as a database, check it",
    ),
    Topic.OWN_COPY: Wording("calls used a host's own files instead of yours, on ", _MOVE_CALLS),
    Topic.OWN_DISK: Wording(
        "calls used files on the local disks of other hosts: ",
        "if this is not intended, pass the data as arguments and results, or use a shared disk",
    ),
}
"""For the notes that a client has of its calls."""

CALL_FOLDER = Wording("calls used relative paths in ", f"to use your folder, {_MOVE_CALLS}")
"""Calls have no run. Their processes print the sentence, and the client leaves out the repetitions."""

PRINTED_TOPICS = (Topic.LOADED_AGAIN, Topic.OLD_VALUES, Topic.SHELL_VARIABLE)
"""The same holds for these."""

_PRINTED_STARTS = tuple(f"note: {each.start}" for each in (CALL_FOLDER, *map(WORDINGS.__getitem__, PRINTED_TOPICS)))


def merged(known: tuple[Note, ...], further: Iterable[Note]) -> tuple[Note, ...]:
    """The known notes, and the further notes that say something new."""
    first: dict[tuple[Topic, str], Note] = {}
    for note in (*known, *further):
        first.setdefault((note.topic, note.step or note.detail), note)
    return tuple(first.values())[:_MAX_NOTES]


def sentences(notes: Sequence[Note]) -> Iterator[str]:
    """One sentence for each topic of these notes."""
    for topic, wording in WORDINGS.items() if notes else ():
        if details := [note.detail for note in notes if note.topic is topic]:
            yield wording.sentence(details)


def without_repetitions(output: str, told: dict[str, None]) -> str:
    """The output of calls without the sentences that were `told`. The others are added to these."""
    kept = []
    for line in output.splitlines(keepends=True) if "note: " in output else (output,):
        kept += [] if line in told else [line]
        if line.startswith(_PRINTED_STARTS):
            told[line] = None
    return "".join(kept)
