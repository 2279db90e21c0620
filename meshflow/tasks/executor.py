"""A declared executor: where and how steps run, and its form in documents.

It is a plain immutable dataclass with manual checks, because a validation library would be too large for five fields.
`meshflow/executors/schema.py` contains the same rules as a JSON Schema, and a test compares the two.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, Self

from meshflow.errors import UsageError

KINDS = ("code", "subprocess", "docker", "notebook", "nbdocker")

ALIASES = {"id": "name", "variables": "vars"}
"""The keys in documents of flowserv, and our names for them."""


class BadExecutor(UsageError):
    """The declaration of an executor, or of a pool of executors, is wrong."""


@dataclass(frozen=True, slots=True)
class StepExecutor:
    """Where and how steps run. It is immutable."""

    name: str
    """Unique within its pool."""
    kind: str
    """One of `KINDS`."""
    env: Mapping[str, Any] = field(default_factory=dict)
    """Environment variables, texts or whole numbers; all are texts afterwards."""
    vars: Mapping[str, str | int] = field(default_factory=dict)
    """Values by name, which are texts or whole numbers. No variable of a run replaces them."""
    volume: str | None = None
    """The name of the volume that its steps see; None is the default one."""

    def __post_init__(self) -> None:
        """Raises:
        BadExecutor: a field has an invalid value.
        """
        if not isinstance(self.name, str) or not self.name:
            raise BadExecutor(f"the name of an executor must be a text that is not empty, not {self.name!r:.80}")
        if self.kind not in KINDS:
            raise BadExecutor(f"executor {self.name!r} is of the type {self.kind!r:.80}; there are {', '.join(KINDS)}")
        if self.volume is not None and (not isinstance(self.volume, str) or not self.volume):
            raise BadExecutor(f"the volume of executor {self.name!r} is {self.volume!r:.80}, but must be a name")
        env = {key: str(value) for key, value in self._settings("env").items()}
        object.__setattr__(self, "env", env)
        object.__setattr__(self, "vars", self._settings("vars"))

    @classmethod
    def from_document(cls, document: Mapping[str, Any]) -> Self:
        """The executor that an entry of a file declares. `env` and `vars` are mappings, or lists of `{key, value}`.

        Raises:
            BadExecutor: a key is missing, unknown or there twice, or a value is invalid.
        """
        from meshflow.config.document import read_entry  # Task processes do not need it.

        fields = read_entry(document, "an executor", ("name", "type"), ("env", "vars", "volume"), ALIASES, BadExecutor)
        if "volume" in fields and fields["volume"] is None:
            raise BadExecutor(f"the volume of executor {fields['name']!r:.80} is empty; leave it out for the default")
        env, variables = (_mapping(fields, key) for key in ("env", "vars"))
        return cls(fields["name"], fields["type"], env, variables, fields.get("volume"))

    def _settings(self, field: str) -> dict[str, Any]:
        given = getattr(self, field)
        if not isinstance(given, Mapping):
            raise BadExecutor(f"{field} of executor {self.name!r} is {given!r:.80}, but must be a mapping")
        for key, value in given.items():
            if not isinstance(key, str) or not key:
                raise BadExecutor(f"{field} of executor {self.name!r} has the key {key!r:.80}, which is no name")
            if not isinstance(value, str | int) or isinstance(value, bool):
                raise BadExecutor(
                    f"{field} of executor {self.name!r} has {key!r}: {value!r:.80}, but values must be texts or whole "
                    "numbers; put it in quotes"
                )
        return dict(given)


def _mapping(fields: Mapping[str, Any], field: str) -> Any:
    """The mapping under `field` of a document. A list of `{key, value}` is also accepted."""
    given = fields.get(field, {})
    if not isinstance(given, list):
        return given
    pairs: dict[Any, Any] = {}
    for each in given:
        if not isinstance(each, Mapping) or each.keys() != {"key", "value"} or not isinstance(each["key"], str):
            raise BadExecutor(
                f"{field} of executor {fields['name']!r:.80} has {each!r:.80}, but must be a list of {{key, value}}"
            )
        if each["key"] in pairs:
            raise BadExecutor(f"{field} of executor {fields['name']!r:.80} has the key {each['key']!r} twice")
        pairs[each["key"]] = each["value"]
    return pairs


Executor = StepExecutor
"""Its name in the programs and pickles of version 0.1.0."""
