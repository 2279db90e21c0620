"""Finds the statements with which a script changes objects that it has imported: `config.camera.gain = 3`."""

from collections.abc import Iterator, Mapping
from inspect import getattr_static
from typing import NamedTuple

from meshflow.interpreter import user_code


class Statement(NamedTuple):
    """An assignment to an attribute or item, a call whose result is dropped, or a decorator."""

    line: int
    text: str
    """What is assigned to or called, as dotted names."""
    is_call: bool
    objects: tuple[object, ...]
    """The values of these names, as far as they exist. The attribute that is assigned to is left out."""


def of_script(names: Mapping[str, object]) -> Iterator[Statement]:
    """Those outside the functions of the script, except `main`. `names` are its globals."""
    for kind, (path, then), line, _ in user_code.outline_of(user_code.main_file()).summary.effects:
        if not path or path[0] not in names or then == "(":
            continue
        owners = path[:-1] if kind == "assignment" and not then else path
        objects = [names[path[0]]]
        for name in owners[1:]:
            if (found := getattr_static(objects[-1], name, None)) is None:
                break
            objects.append(found)
        yield Statement(line, ".".join(path), kind != "assignment", tuple(objects))
