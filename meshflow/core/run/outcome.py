"""The final state of a run: if there are several reasons to end early, the most serious one counts.

For example, if a task fails while its run is being stopped, the run has failed. So a stop never hides an error.
"""

from meshflow.protocol.records import State

_SEVERITY = {State.COMPLETED: 0, State.STOPPED: 1, State.CANCELLED: 2, State.ABORTED: 3, State.FAILED: 4}


def is_outcome(state: State) -> bool:
    """Whether a run, or a task that ran, can end in `state`."""
    return state in _SEVERITY


def is_more_severe(state: State, known: State) -> bool:
    """Whether `state` replaces `known` as the outcome. If both are equally serious, the first one stays."""
    return _SEVERITY[state] > _SEVERITY[known]


def with_note(reason: str, note: str) -> str:
    """A reason with a note in brackets at the end of its first line, unless it has this already."""
    summary, newline, traceback = reason.partition("\n")
    return reason if not note or summary.endswith(f"({note})") else f"{summary} ({note}){newline}{traceback}"
