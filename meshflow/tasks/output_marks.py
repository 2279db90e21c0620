"""`temp`, `optional` and `directory`: what the name of an input or output says about its files."""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import PurePath

from meshflow.errors import UsageError
from meshflow.system.node_paths import text_for_nodes
from meshflow.tasks.file_names import FileName, Values

TEMP, OPTIONAL, DIRECTORY = "temp", "optional", "directory"


class MarkedName(str):
    """The name of an output, with the functions through which it has come."""

    marks: frozenset[str] = frozenset()


@dataclass(frozen=True, slots=True)
class OptionalOutputs:
    """The places of the optional ones among the outputs of a step. Nodes that lack this class refuse the step."""

    places: tuple[int, ...]


@dataclass(frozen=True, slots=True)
class OwnedOutputs:
    """The places of the outputs with the mark `directory`, and likewise."""

    places: tuple[int, ...]


@dataclass(frozen=True, slots=True)
class OptionalInputs:
    """The placeholders of the optional inputs of a step, and likewise."""

    names: tuple[str, ...]

    def emptied(self, variables: Values) -> dict[str, list[object]]:
        """Those of their values that are empty or have empty elements, as lists without these."""
        found = {}
        for name in self.names:
            with suppress(KeyError):  # The name of the file will say so.
                value = variables[name]
                listed = value if isinstance(value, list | tuple) else [value]
                if len(filled := [each for each in listed if each not in ("", None)]) < len(listed):
                    found[name] = filled
        return found


def temp(name: str) -> str:
    """An output that is removed when the steps that read it are done. With `cache=True`, it is not made again as long
    as their results hold."""
    return _marked(name, TEMP)


def optional(name: str) -> str:
    """An output that the step need not write. Or an input whose placeholder may be empty, as a cell of a sheet. Either
    then stands for an empty list."""
    return _marked(name, OPTIONAL)


def directory(name: str) -> str:
    """An output folder that belongs to its step alone. The folder does not exist when the step starts. Afterwards the
    folder on the volume has only what the step has written; its other files move to the replaced files."""
    marked = _marked(name, DIRECTORY)
    if marked.rstrip("/") in ("", "."):
        raise UsageError("a step cannot own its whole volume; give directory() the name of a folder")
    tree = MarkedName(f"{marked.rstrip('/')}/")
    tree.marks = marked.marks
    return tree


def _marked(name: str, mark: str) -> MarkedName:
    if not isinstance(name, str | PurePath):
        raise UsageError(f"{mark}() takes the name of one output as a text, not {name!r:.80}")
    marked = MarkedName(text_for_nodes(name))
    marked.marks = frozenset([mark, *getattr(name, "marks", ())])
    return marked


def optional_outputs(names: Sequence[str] | Mapping[str, str]) -> OptionalOutputs | None:
    """Those of the `outputs` of a step; None: it has none."""
    return OptionalOutputs(places) if (places := _places_of(names, OPTIONAL)) else None


def owned_outputs(names: Sequence[str] | Mapping[str, str]) -> OwnedOutputs | None:
    """Those of the `outputs` of a step; None: it has none."""
    return OwnedOutputs(places) if (places := _places_of(names, DIRECTORY)) else None


def _places_of(names: Sequence[str] | Mapping[str, str], mark: str) -> tuple[int, ...]:
    listed = names.values() if isinstance(names, Mapping) else names
    return tuple([at for at, name in enumerate(listed) if mark in getattr(name, "marks", ())])


def optional_inputs(task: str, names: Sequence[str] | Mapping[str, str]) -> OptionalInputs | None:
    """Those of the `inputs` of a step; None: it has none.

    Raises:
        UsageError: a mark makes no sense there.
    """
    refuse_mark(task, names, TEMP)
    refuse_mark(task, names, DIRECTORY)
    placeholders = {name: FileName(name).placeholders for name in names_marked(names, OPTIONAL)}
    for name in (name for name, own in placeholders.items() if len(own) != 1):
        raise UsageError(
            f"task {task!r} has the input optional({name!r}), which needs one placeholder that may be empty, as in "
            "optional('$fastq_2'); read an optional output by its label, as in inputs=['$label']"
        )
    return OptionalInputs(tuple([name for (name,) in placeholders.values()])) if placeholders else None


def refuse_mark(task: str, names: Sequence[str] | Mapping[str, str], mark: str) -> None:
    """Raises:
    UsageError: one of these inputs or logs has this mark.
    """
    for name in names_marked(names, mark):
        raise UsageError(f"task {task!r} has {mark}({name!r}) as an input or log, but only outputs can have this mark")


def names_marked(names: Sequence[str] | Mapping[str, str], mark: str) -> tuple[str, ...]:
    """Those of the `inputs` or `outputs` of a step that have this mark."""
    listed = names.values() if isinstance(names, Mapping) else names
    return tuple([str(name) for name in listed if mark in getattr(name, "marks", ())])
