"""Settings of a flow for all its tasks: environment variables, and the image for containers that name none."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, Self

from meshflow.flows.errors import FlowInvalid
from meshflow.flows.fields import optional_text
from meshflow.models.task import BaseTask
from meshflow.moved import former_names

_EXPECTED = "must be a list of NAME=value, or a mapping from names to texts or whole numbers"


@former_names(give_to="apply_to")
@dataclass(frozen=True, slots=True)
class FlowConfig:
    """Defaults for the tasks of a flow, with the names of LUME-services."""

    image: str | None = None
    """The image for each `ContainerTask` without one."""
    env: Mapping[str, str] = field(default_factory=dict)
    """Environment variables, also accepted as a list of `NAME=value`. The variables of an executor take precedence over
    them, and those of a task over both."""

    def __post_init__(self) -> None:
        """Raises:
        FlowInvalid: a field has an invalid value.
        """
        if self.image is not None and (not isinstance(self.image, str) or not self.image):
            raise FlowInvalid(f"image is {self.image!r:.80}, but must be the name of one")
        object.__setattr__(self, "env", _variables(self.env))

    @classmethod
    def read(cls, given: Mapping[str, Any], place: str) -> Self:
        """The configuration from the keys `image` and `env` of a dictionary.

        Raises:
            FlowInvalid: a value has a wrong form.
        """
        try:
            return cls(optional_text(given, "image", place), given.get("env") or {})
        except FlowInvalid as problem:
            raise FlowInvalid(f"{place}: {problem}") from None

    def as_dict(self) -> dict[str, Any]:
        """The dictionary from which `read` creates this object; empty if nothing is set."""
        return {key: value for key, value in (("image", self.image), ("env", dict(self.env))) if value}

    def over(self, other: "FlowConfig") -> "FlowConfig":
        """Combine both configurations. The values of this one take precedence over those of `other`.

        Raises:
            FlowInvalid: `other` is not a `FlowConfig`.
        """
        if not isinstance(other, FlowConfig):
            raise FlowInvalid(f"flow_config is {other!r:.80}, but must be a FlowConfig")
        return FlowConfig(self.image or other.image, {**other.env, **self.env})

    def apply_to(self, task: BaseTask) -> None:
        """Store this configuration in a task, so that it is available where the task runs."""
        task.flow_env, task.flow_image = self.env, self.image


def _variables(given: object) -> dict[str, str]:
    if isinstance(given, Mapping):
        pairs = list(given.items())
    elif isinstance(given, list | tuple) and all(isinstance(each, str) and "=" in each for each in given):
        pairs = [each.split("=", 1) for each in given]
    else:
        raise FlowInvalid(f"env is {given!r:.80}, but {_EXPECTED}")
    found: dict[str, str] = {}
    for name, value in pairs:
        if not isinstance(name, str) or not name or "=" in name or "\0" in f"{name}{value}":
            raise FlowInvalid(f"env has {name!r:.80}, which is no name of a variable; it {_EXPECTED}")
        if not isinstance(value, str | int) or isinstance(value, bool):
            raise FlowInvalid(f"env has {name!r}: {value!r:.80}, but {_EXPECTED}; put it in quotes")
        if name in found:
            raise FlowInvalid(f"env has {name!r} twice")
        found[name] = str(value)
    return found
