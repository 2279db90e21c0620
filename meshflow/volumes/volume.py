"""A volume: storage for files that several nodes can reach."""

import os
import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, Self

from meshflow.errors import UsageError, WorkflowError
from meshflow.moved import former_names
from meshflow.protocol.older_fields import reads_older_fields
from meshflow.system.node_paths import folder_name

ALIASES = {"id": "name"}
"""Keys in documents of flowserv, and the names here."""

_VARIABLE = re.compile(r"\$([A-Za-z_]\w*)", re.ASCII)


_PASSWORD = re.compile(r"://[^/?#]*:[^/?#]*@")


class BadVolume(UsageError):
    """The declaration of a volume is wrong."""


@former_names(options_here="resolved_options")
@reads_older_fields()
@dataclass(frozen=True, slots=True)
class Volume:
    """A place for the files of tasks: a folder, a bucket or an SSH server.

    A folder only has to exist on one host with a node, which serves the files to the other hosts.
    """

    name: str
    """The name for users, and for executors that refer to it."""
    url: str
    """The URL for fsspec: `s3://bucket/prefix`, `sftp://host/folder`, or the absolute path of a folder, as a text or a
    Path."""
    options: Mapping[str, Any] = field(default_factory=dict, repr=False)
    """Further options of the filesystem, with the names of fsspec. A text `$NAME` is replaced by this environment
    variable of the node, so neither YAML files nor runs need to contain secrets. Options are never shown."""

    def __post_init__(self) -> None:
        """Raises:
        BadVolume: a field has an invalid value.
        """
        if not isinstance(self.name, str) or not self.name:
            raise BadVolume(f"the name of a volume must be a text that is not empty, not {self.name!r:.80}")
        if isinstance(self.url, str | os.PathLike):
            object.__setattr__(self, "url", folder_name(self.url))
        if not isinstance(self.url, str) or not (self.url.startswith("/") or "://" in self.url):
            raise BadVolume(
                f"the url of volume {self.name!r} must be like 's3://bucket/prefix', or the absolute path of a folder"
            )
        if _PASSWORD.search(self.url):
            raise BadVolume(
                f"the url of volume {self.name!r} has a password in it, which would be shown; write options: "
                "{password: $NAME}, and give the nodes the environment variable NAME"
            )
        if not isinstance(self.options, Mapping) or not all(isinstance(key, str) for key in self.options):
            raise BadVolume(f"the options of volume {self.name!r} must be a mapping from names to values")
        object.__setattr__(self, "options", dict(self.options))

    def __getstate__(self) -> list[object]:  # As for `FileRef`.
        return [self.name, self.url, self.options]

    @classmethod
    def from_document(cls, document: Mapping[str, Any]) -> Self:
        """The volume for an entry of a file.

        Raises:
            BadVolume: a key is missing, unknown or duplicate, or a value is invalid.
        """
        from meshflow.config.document import read_entry  # Task processes do not need it.

        return cls(**read_entry(document, "a volume", ("name", "url"), ("options",), ALIASES, BadVolume))

    def resolved_options(self) -> dict[str, Any]:
        """The options with the values of this node.

        Raises:
            WorkflowError: an option needs an environment variable that the node does not have.
        """
        found: dict[str, Any] = _expand_variables(self.options, self.name)
        return found


def _expand_variables(value: Any, volume: str) -> Any:
    """`value` with the environment variables of this process."""
    if isinstance(value, Mapping):
        return {key: _expand_variables(item, volume) for key, item in value.items()}
    if isinstance(value, list):
        return [_expand_variables(item, volume) for item in value]
    if not isinstance(value, str) or (name := _VARIABLE.fullmatch(value)) is None:
        return value
    if name[1] not in os.environ:
        raise WorkflowError(
            f"volume {volume!r} needs the environment variable {name[1]!r}, which this node does not have; start the "
            "node with it"
        )
    return os.environ[name[1]]
