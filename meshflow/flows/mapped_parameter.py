"""A parameter of one flow that gets its value, or a file, from a task of another flow."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Literal, Self, get_args

from meshflow.flows.errors import FlowInvalid, SelectionFailed
from meshflow.flows.fields import check_keys, optional_text, text
from meshflow.volumes import FileRef
from meshflow.volumes.output_files import OUTPUTS_KEY, outputs_by_name

MapType = Literal["raw", "file", "db"]
MAP_TYPES: tuple[MapType, ...] = get_args(MapType)

Path = tuple[str | int, ...]
"""Keys, attributes and positions, from the outside to the inside."""

_KEYS = ("parent_flow_name", "parent_task_name", "map_type", "attribute", "attribute_index", "parent_project_name")


@dataclass(frozen=True, slots=True)
class MappedParameter:
    """The source of a value."""

    parent_flow_name: str
    parent_task_name: str
    map_type: MapType = "raw"
    """`raw`: the unchanged result of the task. `file`: a `FileRef`, which the flow opens with `load_file` or uses as an
    input of a step; outputs of a step are found by their names. `db`: the value is or contains the reference of a saved
    result, and `attribute_index` selects a part of this result."""
    attribute_index: Path = ()
    """The path to the selected part; empty: the whole value. All kinds of mappings can have one."""
    parent_project_name: str | None = None
    """The project of the parent flow, which must match; None: any project."""

    def __post_init__(self) -> None:
        """Raises:
        FlowInvalid: a field has an invalid value.
        """
        given = {key: getattr(self, key) for key in self.__slots__}
        for key, value in _validate_fields(given, type(self).__name__).items():
            object.__setattr__(self, key, value)

    @classmethod
    def read(cls, given: object, place: str) -> Self:
        """The mapping that a dictionary describes; a `MappedParameter` is returned as it is. `place` is for error
        messages.

        Raises:
            FlowInvalid: a key is missing, unknown, or has a value of the wrong form.
        """
        if isinstance(given, cls):
            return given
        if not isinstance(given, Mapping):
            raise FlowInvalid(
                f"{place} is {given!r:.80}, but must be a mapping with parent_flow_name, parent_task_name"
            )
        check_keys(given, _KEYS, place)
        return cls(**_validate_fields(given, place))

    def as_dict(self) -> dict[str, Any]:
        """The dictionary from which `read` creates this mapping."""
        found: dict[str, Any] = {
            "parent_flow_name": self.parent_flow_name,
            "parent_task_name": self.parent_task_name,
            "map_type": self.map_type,
        }
        if self.attribute_index:
            found["attribute_index"] = list(self.attribute_index)
        if self.parent_project_name is not None:
            found["parent_project_name"] = self.parent_project_name
        return found

    def select(self, value: Any, opened: Callable[[Any], Any] = lambda part: part) -> Any:
        """The selected part of `value`. `opened` replaces references on the way by their values.

        Raises:
            SelectionFailed: there is no value at that path, or it is not a file although it should be one; the message
                names the path.
        """
        found = opened(with_files(value, self.parent_task_name) if self.map_type == "file" else value)
        for depth, step in enumerate(self.attribute_index):
            try:
                found = _select_item(found, step)
            except (LookupError, TypeError, AttributeError):
                path = "".join(f"[{each!r}]" for each in self.attribute_index[: depth + 1])
                raise SelectionFailed(
                    f"the result of task {self.parent_task_name!r} of flow {self.parent_flow_name!r} "
                    f"has nothing at {path}; {_describe_content(found)}"
                ) from None
            found = opened(found)
        if self.map_type == "file":
            check_file(found, self.parent_task_name, self.parent_flow_name)
        return found


def with_files(value: Any, task: str) -> Any:
    """The result of a task, together with the files that it has saved on a volume, under their declared names. If the
    result is a single file and nothing else, return this file."""
    if not isinstance(value, Mapping) or OUTPUTS_KEY not in value:
        return value
    files = outputs_by_name(value[OUTPUTS_KEY], task)
    others = {key: each for key, each in value.items() if key != OUTPUTS_KEY}
    return next(iter(files.values())) if len(files) == 1 and not others else {**others, **files}


def check_file(found: Any, task: str, flow: str) -> None:
    """Refuse a value that is neither a file on a volume nor a list of such files.

    Raises:
        SelectionFailed: the message explains the solution.
    """
    listed = found if isinstance(found, list | tuple) else [found]
    if listed and all(isinstance(each, FileRef) for each in listed):
        return
    names = f", of which the parts are {', '.join(map(repr, found))}" if isinstance(found, Mapping) else ""
    raise SelectionFailed(
        f"task {task!r} of flow {flow!r} should return a file, but returned a value of type "
        f"{type(found).__name__}{names}; return the result of save_file, or select the file with attribute_index"
    )


def _validate_fields(given: Mapping[Any, Any], place: str) -> dict[str, Any]:
    map_type = given.get("map_type", "raw")
    if map_type not in MAP_TYPES:
        raise FlowInvalid(f"{place}.map_type is {map_type!r:.80}, but must be one of {', '.join(MAP_TYPES)}")
    return {
        "parent_flow_name": text(given, "parent_flow_name", place),
        "parent_task_name": text(given, "parent_task_name", place),
        "map_type": map_type,
        "attribute_index": _path(given, place),
        "parent_project_name": optional_text(given, "parent_project_name", place),
    }


def _path(given: Mapping[Any, Any], place: str) -> Path:
    """The path in either form of LUME-services: complete in `attribute_index`, or with the first step in
    `attribute`."""
    first = optional_text(given, "attribute", place)
    index = given.get("attribute_index")
    if index is None:
        index = ()
    if isinstance(index, str) or not isinstance(index, Sequence) or not all(map(_is_step, index)):
        raise FlowInvalid(f"{place}.attribute_index is {index!r:.80}, but must be a list of texts and whole numbers")
    return (*(() if first is None else (first,)), *index)


def _is_step(step: object) -> bool:
    return isinstance(step, str | int) and not isinstance(step, bool)


def _select_item(value: Any, step: str | int) -> Any:
    """The item at this step. If the step is a text and the value has no items, the public attribute of this name."""
    if isinstance(step, str) and not hasattr(type(value), "__getitem__"):
        if step.startswith("_"):
            raise AttributeError(step)
        return getattr(value, step)
    if isinstance(value, str | bytes):
        raise TypeError("a text has no parts")
    return value[step]


def _describe_content(value: Any) -> str:
    if isinstance(value, Mapping):
        return f"there is {', '.join(map(repr, value)) or 'nothing'}"[:200]
    if isinstance(value, Sequence) and not isinstance(value, str | bytes):
        return f"there is a list of {len(value)}"
    if names := [*getattr(type(value), "__slots__", ()), *getattr(value, "__dict__", ())]:
        return f"there is {', '.join(map(repr, names))}"[:200]
    return f"there is a value of type {type(value).__name__}"
