"""How rows and files pass between the steps that a workflow function has called so far."""

from collections.abc import Container, Iterator, Sequence
from typing import TYPE_CHECKING, cast

from meshflow.models.task_data import RETURNED
from meshflow.models.wiring import Wiring
from meshflow.tasks.mapping import Mappable
from meshflow.tasks.step_call import CallableStep
from meshflow.tasks.table_task import TableTask
from meshflow.volumes.keys import ALL
from meshflow.volumes.patterns import Pattern

if TYPE_CHECKING:
    from meshflow.tasks.step import Step


def step_of(wiring: Wiring, name: str) -> "Step | None":
    """The task, if it is a step or an operation on tables."""
    task = wiring.task(name)
    return cast("Step", task) if isinstance(task, CallableStep) else None


def is_table(task: object) -> bool:
    """Whether it is an operation on tables."""
    return isinstance(task, TableTask)


def is_map(wiring: Wiring, name: str) -> bool:
    """Whether the task is mapped."""
    return wiring.task(name).splits is not None


def followed_maps(wiring: Wiring, follows: Sequence[str]) -> list[str]:
    """The maps among these tasks."""
    return [name for name in follows if is_map(wiring, name)]


def map_chain(
    wiring: Wiring, follows: Sequence[str], *, by_position: bool = False, ends: Container[str] = ()
) -> list[str]:
    """The maps that a map follows, directly or not, up to those in `ends`. `by_position`: only as far as they have
    the same rows."""
    found = followed_maps(wiring, follows)
    for name in found:
        if name in ends or (by_position and is_table(wiring.task(name))):
            continue
        found += [each for each in followed_maps(wiring, wiring.task(name).follows) if each not in found]
    return found


def carried_steps(wiring: Wiring, name: str) -> Iterator["Step"]:
    """The steps whose files are in the result of a task."""
    names, seen = [name], {name}
    for each in names:
        if (step := step_of(wiring, each)) is not None and step._call is not None and each not in wiring.checkpoints:
            yield step
            new = [one for one in (*step._call.carried, *followed_maps(wiring, step.follows)) if one not in seen]
            names += new
            seen.update(new)


def source_steps(wiring: Wiring, step: "Step") -> list["Step"]:
    """The earlier steps whose outputs the step cannot simply read from its volume."""
    patterns = step._searched
    if step.volume not in wiring.volumes:
        wiring.volumes.append(step.volume)
    wiring.has_optional = wiring.has_optional or step._optional is not None
    is_simple = len(wiring.volumes) == 1 and not wiring.rivals and not wiring.has_optional
    if not patterns and (is_simple or not step._inputs):
        return []
    inputs = [Pattern(name.text) for name in step._inputs]
    before = [*wiring.before(step.name)]
    labels = {label for name in before if (each := step_of(wiring, name)) for label in each._outputs.labels}
    named = [
        Pattern(name.text) for name in step._inputs if name.text.strip("${}") not in labels or "$" not in name.text
    ]
    rivals = wiring.rivals.intersection(before)
    found = []
    for name in before:
        if (earlier := step_of(wiring, name)) is not None and not is_table(earlier):
            is_safe = earlier.volume == step.volume and (name not in rivals or len(rivals) == 1)
            wanted = patterns if is_safe else [*patterns, *inputs]
            if earlier._optional is not None:  # The volume may have a leftover. A label is empty in its place.
                optional = [name for at, name in enumerate(earlier._outputs) if at in earlier._optional.places]
                if any(each.may_overlap(Pattern(name.text)) for each in named for name in optional):
                    found.append(earlier)
                    continue
            texts = [*(name.text for name in earlier._outputs), *earlier._written]
            if any(ALL in (each.text, text) or each.may_overlap(Pattern(text)) for each in wanted for text in texts):
                found.append(earlier)
    return found


def pattern_columns(wiring: Wiring, name: str) -> list[str]:
    """The placeholders in the pattern of a `find_files`; none for other tasks."""
    step = step_of(wiring, wiring.checkpoints.get(name, name))
    patterns = step._searched if step is not None and step._job_role == "builtin" and not is_table(step) else []
    return [each for pattern in patterns for each in pattern.wildcards if each]


def declared_columns(wiring: Wiring, name: str) -> tuple[str, ...]:
    """The columns that the declarations of a task, and of the maps that it follows, give its rows."""
    found: list[str] = []
    for each in dict.fromkeys((name, *map_chain(wiring, [name]))):
        if (step := step_of(wiring, each)) is not None:
            found += [*step._outputs.labels, *step.result_names, *pattern_columns(wiring, each)]
    return tuple(each for each in dict.fromkeys(found) if each != RETURNED)


def foretell(wiring: Wiring, follows: Sequence[str]) -> None:
    """Let the maps among these tasks, and the maps that they follow, pass on their foreseen rows."""
    for task in map(wiring.task, map_chain(wiring, follows)):
        assert isinstance(task, Mappable)
        task._foretells = True
