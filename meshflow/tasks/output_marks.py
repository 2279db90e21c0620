"""`temp` and `optional`: what the name of an output says about its file. A step keeps them apart from its names."""

from collections.abc import Mapping, Sequence

from meshflow.errors import UsageError

TEMP, OPTIONAL = "temp", "optional"


class MarkedName(str):
    """The name of an output, with the functions through which it has come."""

    marks: frozenset[str] = frozenset()


def temp(name: str) -> str:
    """An output that is removed when the steps that read it are done. With `cache=True`, it is not made again as long
    as their results hold."""
    return _marked(name, TEMP)


def optional(name: str) -> str:
    """An output that the step need not write."""
    return _marked(name, OPTIONAL)


def _marked(name: str, mark: str) -> MarkedName:
    if not isinstance(name, str):
        raise UsageError(f"{mark}() takes the name of one output as a text, not {name!r:.80}")
    marked = MarkedName(name)
    marked.marks = frozenset([mark, *getattr(name, "marks", ())])
    return marked


def names_marked(names: Sequence[str] | Mapping[str, str], mark: str) -> tuple[str, ...]:
    """Those of the `inputs` or `outputs` of a step that have this mark."""
    listed = names.values() if isinstance(names, Mapping) else names
    return tuple([str(name) for name in listed if mark in getattr(name, "marks", ())])
