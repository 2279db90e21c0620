"""Makes a text for the shell end at its first failed line, in every POSIX shell.

`set -e` alone would go on after `a && b` if `a` fails, and after `echo $(a)`. So these are rewritten, unless the text
tests them, or `a` is a question such as `[ -f x ]`. Pipes are the matter of `pipes.py`.
"""

import re
from enum import Enum

from meshflow.system.shell_syntax import Span, Values, outline
from meshflow.tasks.pipes import END_ON_SIGNAL, QUERY_PROGRAMS, apply_edits, guard_pipes, is_within, tested_spans

_QUESTION = re.compile(rf"\s*(\(\(|<|(\[\[?|test|command -v|which|type|{QUERY_PROGRAMS.pattern})\s)")
_SETS_E = re.compile(r"set( \S+)*? ([-+])([a-zA-Z]*e|[a-zA-Z]*o errexit)")

_WATCH = (
    "_meshflow_watch() { set -e; "
    """trap '_code=$?; [ $_code = 0 ] || { echo "a \\$(...) ended with code $_code" >&2; kill -s URG $$; }' EXIT; }; """
)


class Shell(Enum):
    """How the texts of a step are run, if not plainly by `/bin/sh`. It is in the fingerprint, so nothing is kept that
    was made in another way. A node that would ignore it cannot load this class."""

    BASH = "bash"
    STRICT = "strict"


def is_changed_by_strict(text: str) -> bool:
    """Whether the text may go on after a failure."""
    return outline(text).is_block or bool(outline(text).captures)


def is_undecided_block(text: str) -> bool:
    """Whether it has several lines, and does not say itself what follows a failed one."""
    return outline(text).is_block and not _own_choices(text)


def guard_strictly(text: str, values: Values) -> str:
    """As `guard_pipes`, and the text ends at its first failed line."""
    if not is_changed_by_strict(text):
        return guard_pipes(text, values)
    found = outline(text)
    tested = tested_spans(found, values)

    def counts(span: Span) -> bool:
        return not is_within(span, tested) and not _QUESTION.match(text, span.start)

    edits = []
    if "+" not in _own_choices(text):  # With `set +e`, it looks at exit codes itself.
        for start, end in filter(counts, found.before_and):
            edits += [(Span(start, start), " { "), (Span(end, end), " || exit; } ")]
        edits += [(Span(start, start), "_meshflow_watch; ") for start, _ in filter(counts, found.captures)]
    return f"{_WATCH}{END_ON_SIGNAL} set -e; {guard_pipes(apply_edits(text, edits), values)}"


def _own_choices(text: str) -> list[str]:
    """The sign of each `set -e` and `set +e`."""
    found = outline(text)
    lines = (" ".join(text[slice(*word.span)] for word in call.words) for call in found.calls or found.loose_calls)
    return [choice[2] for choice in map(_SETS_E.match, lines) if choice]
