"""Refuses two steps of a workflow function that write the same file in no order, because either might win.

If this depends on rows that come later, the steps are *rivals*, and the step that reads their files checks them.
If no step reads them all, a last task does.
"""

from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING, Any

from meshflow.errors import UsageError
from meshflow.models.wiring import ValueOf, Wiring
from meshflow.tasks.file_names import FileName
from meshflow.tasks.output_check import OutputCheck
from meshflow.volumes.keys import ALL, covering
from meshflow.volumes.patterns import Pattern

if TYPE_CHECKING:
    from meshflow.tasks.step import Step

_MAX_CHECKED_ROWS = 1000
"""Longer lists count as rows that come later, so that a submission stays quick."""


def record_writer(wiring: Wiring, step: "Step") -> None:
    """Note the outputs of a step that has its edges.

    Raises:
        UsageError: another step writes one of them, and is not before it.
    """
    is_before: dict[str, bool] = {step.name: True}

    def unordered(*output: object) -> str | None:
        assert step.volume is not None
        key = step.volume.url, *output
        other, wiring.writers[key] = wiring.writers.get(key, step.name), step.name
        if other not in is_before:
            is_before[other] = other in wiring.before(step.name)
        return None if is_before[other] else other

    _check_owned_folders(wiring, step)
    for name in (each for each in step._outputs if each.text != ALL):
        outputs = [*_outputs(step, name)]
        for text, origin in outputs:
            if origin is not None and (other := unordered(text, origin)):
                raise UsageError(
                    f"tasks {other!r} and {step.name!r} would both write {text!r}, in no order; put a placeholder for "
                    f"what tells them apart into {name.text!r}, or let one run after= the other"
                )
        if step._lists or any(origin != "" for _, origin in outputs):
            for text in name.patterns(_constants(step)):
                if other := unordered(tuple(Pattern(text).literals)):
                    wiring.rivals |= {other, step.name}
                    wiring.make_check = _final_check


def _check_owned_folders(wiring: Wiring, step: "Step") -> None:
    """Refuse a file of one step in the `directory()` of another, which would remove the file."""
    url = step.volume and step.volume.url
    for place, name in enumerate([*step._outputs, *([step._log.name] if step._log else [])]):
        for text in name.patterns(_constants(step)):
            own, *trees = covering("*".join(Pattern(text).literals))
            if step._owned and place in step._owned.places:
                wiring.writers["owns", url, own] = step.name
            for tree in trees:
                wiring.writers.setdefault(("writes below", url, tree), step.name)
            for tree in (own, *trees):
                owner = wiring.writers.get(("owns", url, tree))
                writer = wiring.writers.get(("writes below", url, tree)) if owner == step.name else step.name
                if owner and writer and writer != owner and (tree != own or owner == step.name):
                    raise UsageError(
                        f"task {writer!r} writes into {tree!r}, which is a directory() of task {owner!r} and has only "
                        "its files; write beside that folder"
                    )


def _final_check(wiring: Wiring) -> tuple[OutputCheck, list[str]] | None:
    rivals = wiring.ordered(wiring.rivals)
    if any(wiring.rivals <= {*each} for each in wiring.checked_rivals):
        return None
    earlier = {name: tuple(each for each in wiring.before(name) if each in wiring.rivals) for name in rivals}
    return OutputCheck(wiring.unique_name("check_outputs"), earlier, wiring.task(rivals[0]).queue), rivals


def _constants(step: "Step") -> dict[str, Any]:
    values = {**step._keywords, **step._vars}
    return {name: value for name, value in values.items() if isinstance(value, str | int | float)}


def _outputs(step: "Step", name: FileName) -> Iterator[tuple[str, object]]:
    """Its files as far as they are known, each with what its other values come from; None: unknown."""
    given = step._lists or step._arguments
    rows: Any = [{}]
    if len(given) == 1 and step._takes_values and isinstance(given[0], list if step._lists else dict):
        listed = given[0] if step._lists else given
        if len(listed) <= _MAX_CHECKED_ROWS and all(type(row) is dict for row in listed):
            rows, given = listed, ()
    for row in rows:
        values: Mapping[str, Any] = {**({} if given else step._workflow_values), **row, **step._keywords, **step._vars}
        known = {each: values[each] for each in name.placeholders if isinstance(values.get(each), str | int | float)}
        unknown = [each for each in name.placeholders if each not in known]
        sources = [values[each] for each in unknown if each in values]
        sources += given if len(sources) < len(unknown) else ()
        is_clear = all(isinstance(each, ValueOf) for each in sources) and not {*unknown} & {*step._inputs.labels}
        # A function may have defaults for them.
        inherited = [step._workflow_values.get(each) for each in unknown], getattr(step, "_function", None)
        for text in name.patterns(known):
            yield text, repr((sources, inherited)) if is_clear and unknown else None if unknown else ""
