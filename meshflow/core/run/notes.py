"""What the tasks of a run want its user to know. It is said once, however many tasks say it.

A *note* is a line at the end of the reason of a task. The reason of a run has the notes of all its tasks, so whoever
waits for a run gets them with its end. People are shown one sentence for each topic.
"""

from collections.abc import Iterable, Iterator
from typing import NamedTuple

_MARK = "\nnote: "
_MAX_NOTES = 40


class Topic(NamedTuple):
    """The words before and after the details of a sentence."""

    start: str
    advice: str
    is_by_step: bool = False
    """Whether a detail is `step (example)`, of which one for each step is enough."""

    def note(self, detail: str) -> str:
        """The text to add to a reason."""
        return _MARK + self.start + detail.replace("\n", " ")

    def sentence(self, details: Iterable[str]) -> str:
        """The one for people."""
        *others, last = sorted(dict.fromkeys(details))
        return f"{self.start}{', '.join(others)}{' and ' if others else ''}{last}; {self.advice}"


FOLDER = Topic("tasks have used relative paths in ", "to start them in your folder, submit with --here (here=True)")
CALL_FOLDER = Topic("calls have used relative paths in ", "to make them in your folder, use options(here=True)")
"""Calls have no run. Their processes print the sentence, and the client leaves out the repetitions."""
VERSIONS = Topic("kept results were made with ", "to make them again, add --remake (remake=True)")
UNDECLARED = Topic(
    "traced commands have read undeclared files, such as ", "without trace, only inputs are sure to count"
)
UNTRACED = Topic("some results cannot be kept, because ", "give such tasks trace=False, and declare their inputs")
ONE_ARGUMENT = Topic(
    "several options have reached a program as one argument, from ",
    'write ${*name} to pass the words of a value, or "$name" if one argument is meant',
)
MISSING_VALUE = Topic(
    "None or NaN has reached a command as a word, from ", "give it a value, or write ${*name} to leave it out"
)
REPEATED = Topic(
    "a value has reached a command once for each row of its group, from ", "to get it once, make it a key of group()"
)
OVERRIDDEN = Topic(
    "values of rows were used in place of arguments of the workflow: ",
    "to use the argument, give it to the step as a keyword argument",
)
TWICE = Topic("sheets have the same row twice: ", "unless this is meant, remove one, or its files count twice", True)
PARTIAL = Topic("--only has left out tasks of ", "their outputs may be missing or outdated until a whole run")
DROPPED = Topic(
    "steps have written files that were not kept: ", "declare them in outputs=, or as needless in scratch=", True
)
CHANGED_INPUTS = Topic(
    "steps have changed copies of inputs, which were not kept: ",
    "write the result to an output, or name them in scratch=",
    True,
)
LOST_PATHS = Topic(
    "outputs have paths into working folders, which were removed: ",
    "if these paths are needed, write them as the step gets them, and not as absolute ones",
    True,
)
UNWRITTEN = Topic(
    "optional outputs were not written, but the volume has older files of their names: ",
    "later steps do not get these leftovers",
    True,
)
EDITED = Topic(
    "outputs were replaced that had been edited since their steps wrote them: ",
    "to keep an edit, give the file another name",
    True,
)
OTHER_NOTEBOOK = Topic(
    "notebooks had other code than was submitted: ",
    "they are read on the node when their task starts, so submit again for results of one version",
)
OLD_VERSIONS = Topic("replaced files take room in ", "meshflow gc --old-files FOLDER removes them", True)
FAILED_CALLS = Topic("some calls have raised ", "`meshflow result RUN` shows them with their inputs")
REPEATED_DAGS = Topic(
    "a repeated task gave start_dag other data than its earlier attempt, so the sub-dags of both attempts ran: ",
    "if that repeats work, keep times and random values out of the data",
)

_OF_RUNS = (FAILED_CALLS, PARTIAL, REPEATED_DAGS)
_OF_FILES = (DROPPED, CHANGED_INPUTS, LOST_PATHS, UNWRITTEN, EDITED, OLD_VERSIONS)
_OF_VALUES = (REPEATED, OVERRIDDEN, TWICE, ONE_ARGUMENT, MISSING_VALUE)
_TOPICS = (*_OF_RUNS, *_OF_VALUES, FOLDER, VERSIONS, UNDECLARED, UNTRACED, OTHER_NOTEBOOK, *_OF_FILES)
_STARTS = tuple(topic.note("") for topic in _TOPICS)
_STARTS_BY_STEP = tuple(topic.note("") for topic in _TOPICS if topic.is_by_step)


def _notes(text: str) -> list[str]:
    return [note for line in text.split("\n")[1:] if (note := f"\n{line}").startswith(_STARTS)]


def without_notes(reason: str) -> str:
    """The rest of a reason."""
    if _MARK not in reason:
        return reason
    return "\n".join(line for line in reason.split("\n") if not f"\n{line}".startswith(_STARTS))


def merged(notes: str, reason: str) -> str:
    """These notes, and those of the reason that are new."""
    if _MARK not in reason:
        return notes
    first: dict[str, str] = {}
    for note in _notes(notes) + _notes(reason):
        first.setdefault(note.partition(" (")[0] if note.startswith(_STARTS_BY_STEP) else note, note)
    return "".join([*first.values()][:_MAX_NOTES])


def with_notes(reason: str, notes: str) -> str:
    """The reason with its own notes and these."""
    return without_notes(reason) + merged(notes, reason) if notes else reason


def sentences(reason: str) -> Iterator[str]:
    """The notes of a reason, for people."""
    for topic, start in zip(_TOPICS, _STARTS, strict=True):
        if details := [note.removeprefix(start) for note in _notes(reason) if note.startswith(start)]:
            yield topic.sentence(details)


def without_repetitions(output: str, told: dict[str, None]) -> str:
    """The output of calls without the sentences that were `told`. The others are added to these."""
    kept = []
    for line in output.splitlines(keepends=True) if CALL_FOLDER.start in output else (output,):
        kept += [] if line in told else [line]
        if line.startswith(f"note: {CALL_FOLDER.start}"):
            told[line] = None
    return "".join(kept)
