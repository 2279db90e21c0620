"""At a submission: how the code of a step uses the values that only the run has (`volumes/path_values.py`).

The code is read once more, with a mark in place of each value. A path that starts with a mark becomes a template, and
so does a pattern that has one.
"""

import glob
import inspect
import posixpath
import re
from collections.abc import Collection, Iterable, Mapping, Sequence
from types import FunctionType
from typing import TYPE_CHECKING, NamedTuple

from meshflow.dependencies import python_mentions
from meshflow.dependencies.mentions import CommandMentions, Mentions
from meshflow.dependencies.scripts import UNKNOWN
from meshflow.tasks.signatures import injected_of, signature_of
from meshflow.volumes.keys import ALL, is_tree
from meshflow.volumes.patterns import Pattern

if TYPE_CHECKING:
    from meshflow.tasks.file_names import FileName
    from meshflow.tasks.step import Step

_MARK = "meshflow_value_{}_"
_MARKED = re.compile(_MARK.format(r"(\d+)"))
_MAX_OUTPUTS = 200
"""Each step with templates stores the outputs of all steps."""


class ValueUses(NamedTuple):
    """The fields of `Wanted` with these names."""

    templates: tuple[str, ...] = ()
    columns: tuple[str, ...] = ()


def value_uses(step: "Step", known: Mapping[str, object], mentions: Mentions) -> ValueUses:
    """`known` are the values that the `mentions` of the step include."""
    function = getattr(step, "_function", None)
    if function is None:
        names = sorted({*(step.value_names or ())} - {*step._path_names, *known})
    else:
        names = sorted({*signature_of(function).parameters} - {*step._path_names, *injected_of(function)})
    if not names:
        return ValueUses()
    marks = {name: _MARK.format(index) for index, name in enumerate(names)}
    plain = inspect.unwrap(function) if function is not None else None
    columns: set[str] = set()
    if type(plain) is FunctionType:
        found = python_mentions.of_code(plain.__code__, marks)
        columns = {*filter(str.isidentifier, mentions.names), *python_mentions.attributes_in(plain.__code__)}
    elif step._job_role == "command":
        found = CommandMentions().read(step._foreseen_commands({**known, **marks}))
    else:
        found = step._located_mentions(Mentions(names={*marks.values()}))
    wholes = {f"{mark}/" for mark in marks.values()}
    paths = {*found.names, *found.patterns, *(found.guesses - wholes)}
    paths = {path for path in paths if path.rstrip("/") not in found.written and path not in found.made_folders}
    return ValueUses(_templates(paths, names), tuple(sorted(columns)))


def continued_outputs(
    step: "Step", known: Mapping[str, object], mentions: Mentions, scripts: Iterable[Mentions]
) -> set[str]:
    """Patterns for the files whose old content a step may use. Its own code is read again with its output paths."""
    history = mentions.history
    if not (history.appended or history.updated) and not any(UNKNOWN in path for path in history.replaced):
        return set()

    def path_of(name: "FileName") -> str:
        return name.render(step.name, {each: known.get(each, UNKNOWN) for each in name.placeholders})

    labelled = {label: path_of(name) for label, name in zip(step._outputs.labels, step._outputs, strict=False)}
    labelled.update({"log": path_of(step._log.name)} if step._log else {})
    function = getattr(step, "_function", None)
    plain = inspect.unwrap(function) if function is not None else None
    own = history
    if type(plain) is FunctionType:
        own = python_mentions.of_code(plain.__code__, labelled).history
    elif step._job_role == "command":
        own = CommandMentions().read(step._foreseen_commands({**known, **labelled})).history
    paths = {*history.appended, *history.updated} - {UNKNOWN} - own.replaced | own.appended | own.updated
    paths.discard(UNKNOWN)
    if any(UNKNOWN in each.appended | each.updated for each in (own, *(script.history for script in scripts))):
        outputs = {path.removeprefix(ALL) + UNKNOWN * is_tree(path) for path in map(path_of, step._outputs)}
        paths |= outputs - ((own.replaced | history.replaced) - {UNKNOWN})
    return {glob.escape(path).replace(UNKNOWN, "*") for path in paths}


def _templates(paths: Iterable[str], names: Sequence[str]) -> tuple[str, ...]:
    marked = (path for path in paths if _MARKED.match(path) or ("*" in path and _MARKED.search(path)))
    return tuple(sorted(_MARKED.sub(lambda mark: f"${{{names[int(mark[1])]}}}", path) for path in marked))


def condensed(outputs: Collection[str]) -> Iterable[str]:
    """Few patterns that cover these outputs. If they are many, the patterns cover similar files too."""
    for widen in (_with_any_name, _top_folder):
        if len(outputs) > _MAX_OUTPUTS:
            outputs = {*map(widen, outputs)}
    return outputs


def _with_any_name(text: str) -> str:
    suffix = posixpath.splitext(text)[1]
    if is_tree(text) or Pattern(suffix).wildcards:
        return text
    return posixpath.join(posixpath.dirname(text), f"*{suffix}")


def _top_folder(text: str) -> str:
    top, slash, _ = text.partition("/")
    return re.sub(r"(?<![\w{$])([A-Za-z_-]*)\d+", r"\1*", top) + slash
