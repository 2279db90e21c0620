"""Translates between the typed fields of jobs and the text that stores and nodes of version 0.4.0 have for them.

No other module knows this text. `Directives` are words in `forced` of `DagSpec` and `FlatJob`: the names of tasks, and
words that begin with a slash. `Needs` have the form of a node's resources, such as `cpus=4 detector=1`, and
`detector^KEY=1` is borrowed from the lender with this key.
"""

from collections.abc import Iterable, Sequence
from functools import lru_cache
from typing import Any

from meshflow.protocol.directives import NO_DIRECTIVES, Directives, Start
from meshflow.protocol.inbox import ValueWait
from meshflow.protocol.needs import NO_NEEDS, Loan, Needs
from meshflow.protocol.resources import amounts_of, to_text
from meshflow.protocol.structs import msgspec, replace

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
_SOLE_INPUT = "/sole input "
_START = "/start "

_BORROWED = "^"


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
        elif word.startswith(_SOLE_INPUT):
            fields["sole_input"] = word.removeprefix(_SOLE_INPUT)
        elif word.startswith(_START):
            fields["start"] = Start(word.removeprefix(_START))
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
    if directives.sole_input:
        words.append(_SOLE_INPUT + directives.sole_input)
    if directives.start is not Start.ANYWHERE:
        words.append(_START + directives.start.value)
    if directives.wait is not None:
        words.append(_WAIT + msgspec.json.encode(directives.wait).decode())
    return tuple(words)


@lru_cache(maxsize=4096)
def read_needs(text: str) -> Needs:
    """The needs in a text. Words that cannot be read are left out."""
    if not text:
        return NO_NEEDS
    own = {}
    borrowed = []
    for word, count in amounts_of(text).items():
        name, sign, lender = word.partition(_BORROWED)
        if not sign:
            own[name] = count
        elif count:
            borrowed.append(Loan(name, count, lender))
    return replace(Needs.of(own), borrowed=tuple(sorted(borrowed)))


@lru_cache(maxsize=4096)
def write_needs(needs: Needs) -> str:
    """The text of these needs. Equal needs have equal texts, and that of a plain task is empty."""
    borrowed = {f"{loan.name}{_BORROWED}{loan.lender}": loan.amount for loan in needs.borrowed}
    return to_text({**needs.amounts, **borrowed})


def read_loans(text: str) -> tuple[Loan, ...]:
    """The loans in `TaskCalled.lent`."""
    return read_needs(text).borrowed


def write_loans(loans: tuple[Loan, ...]) -> str:
    """The text for `TaskCalled.lent`."""
    return write_needs(Needs(borrowed=loans))


def read_row_needs(text: str) -> list[Needs]:
    """The needs of each row, from the `needs` that a split has reported."""
    return list(map(read_needs, text.split("\n"))) if text else []


def write_row_needs(rows: Iterable[Needs]) -> str:
    """A line for each row. No line is empty, so that one row without needs differs from no rows."""
    return "\n".join([write_needs(needs) or " " for needs in rows])
