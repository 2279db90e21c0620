"""`temp` and `optional`: what the name of an output says about its file. A step keeps them apart from its names."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import PurePath

from meshflow.errors import UsageError

TEMP, OPTIONAL = "temp", "optional"


class MarkedName(str):
    """The name of an output, with the functions through which it has come."""

    marks: frozenset[str] = frozenset()


@dataclass(frozen=True, slots=True)
class OptionalOutputs:
    """The places of the optional ones among the outputs of a step. Nodes that lack this class refuse the step."""

    places: tuple[int, ...]


def temp(name: str) -> str:
    """An output that is removed when the steps that read it are done. With `cache=True`, it is not made again as long
    as their results hold."""
    return _marked(name, TEMP)


def optional(name: str) -> str:
    """An output that the step need not write. Then its label stands for an empty list."""
    return _marked(name, OPTIONAL)


def _marked(name: str, mark: str) -> MarkedName:
    if not isinstance(name, str | PurePath):
        raise UsageError(f"{mark}() takes the name of one output as a text, not {name!r:.80}")
    marked = MarkedName(name)
    marked.marks = frozenset([mark, *getattr(name, "marks", ())])
    return marked


def optional_outputs(names: Sequence[str] | Mapping[str, str]) -> OptionalOutputs | None:
    """Those of the `outputs` of a step; None: it has none."""
    listed = names.values() if isinstance(names, Mapping) else names
    places = tuple([at for at, name in enumerate(listed) if OPTIONAL in getattr(name, "marks", ())])
    return OptionalOutputs(places) if places else None


def refuse_marks(task: str, names: Sequence[str] | Mapping[str, str]) -> None:
    """Raises:
    UsageError: one of these inputs or logs has a mark.
    """
    for mark in (TEMP, OPTIONAL):
        for name in names_marked(names, mark):
            raise UsageError(
                f"task {task!r} has {mark}({name!r}) as an input or log, but only outputs can be marked; read such an "
                "output by its label, as in inputs=['$label']"
            )


def names_marked(names: Sequence[str] | Mapping[str, str], mark: str) -> tuple[str, ...]:
    """Those of the `inputs` or `outputs` of a step that have this mark."""
    listed = names.values() if isinstance(names, Mapping) else names
    return tuple([str(name) for name in listed if mark in getattr(name, "marks", ())])
