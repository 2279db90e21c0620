"""Translates between the typed fields of jobs and the text that stores and nodes of version 0.4.0 have for them.

No other module knows this text. `Directives` are words in `forced` of `DagSpec` and `FlatJob`: the names of tasks, and
words that begin with a slash.
"""

from collections.abc import Sequence
from typing import Any

from meshflow.protocol.directives import NO_DIRECTIVES, Directives
from meshflow.protocol.inbox import ValueWait
from meshflow.protocol.structs import msgspec

_FLAGS = {
    "/other versions": "needs_same_versions",
    "/trace": "is_traced",
    "/probe": "is_probe",
    "/remake": "must_run",
    "/last": "is_last",
    "/may lend": "may_lend",
    "/unbuilt": "is_unbuilt",
}
_ONLY = "/only "
_FIRST_ATTEMPT = "/first attempt "
_WAIT = "/wait "


def read_directives(words: Sequence[str]) -> Directives:
    """The directives in `forced`.

    Raises:
        ValueError: a word has an invalid value.
    """
    if not words:
        return NO_DIRECTIVES
    fields: dict[str, Any] = {}
    again = []
    only = []
    for word in words:
        if word in _FLAGS:
            fields[_FLAGS[word]] = True
        elif word.startswith(_ONLY):
            only.append(word.removeprefix(_ONLY))
        elif word.startswith(_FIRST_ATTEMPT):
            fields["first_attempt"] = int(word.removeprefix(_FIRST_ATTEMPT))
        elif word.startswith(_WAIT):
            fields["wait"] = msgspec.json.decode(word.removeprefix(_WAIT), type=ValueWait)
        else:
            again.append(word)
    return Directives(tuple(again), tuple(only), **fields)


def write_directives(directives: Directives) -> tuple[str, ...]:
    """The words for `forced`."""
    if directives == NO_DIRECTIVES:
        return ()
    words = [*directives.again]
    words += [_ONLY + each for each in directives.only]
    words += [word for word, field in _FLAGS.items() if getattr(directives, field)]
    if directives.first_attempt:
        words.append(f"{_FIRST_ATTEMPT}{directives.first_attempt}")
    if directives.wait is not None:
        words.append(_WAIT + msgspec.json.encode(directives.wait).decode())
    return tuple(words)
