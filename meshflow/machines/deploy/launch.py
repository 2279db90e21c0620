"""How the node of a printed file is started."""

import os
import sys
from collections.abc import Mapping

from meshflow.config.redaction import redact
from meshflow.errors import UsageError
from meshflow.machines.node_process import INHERITED
from meshflow.protocol.structs import Struct, replace

Options = tuple[tuple[str, str | None], ...]
"""Options of `meshflow node` as they were typed, with their values; None for a flag."""


class Launch(Struct):
    """The options of a node, and what it takes over from the command that prints the file."""

    options: Options
    python: str = sys.executable
    variables: tuple[tuple[str, str], ...] = ()

    def __post_init__(self) -> None:
        if (url := self.value("--store")) != redact(url):
            raise UsageError(
                "--store has a password, which would be printed; use the settings store.url and store.password_file, "
                "or with Kubernetes the entry store-url of the Secret"
            )

    def values(self, name: str) -> list[str]:
        """All values of an option."""
        return [value or "" for each, value in self.options if each == name]

    def value(self, name: str, default: str = "") -> str:
        """The value of an option."""
        return [default, *self.values(name)][-1]

    def only(self, *names: str) -> "Launch":
        """The same with these options alone."""
        return replace(self, options=tuple(each for each in self.options if each[0] in names))

    def without(self, *names: str) -> "Launch":
        """The same without these options."""
        return replace(self, options=tuple(each for each in self.options if each[0] not in names))

    def refuse(self, reasons: Mapping[str, str]) -> None:
        """Raises:
        UsageError: one of these options was given.
        """
        for name, _ in self.options:
            if name in reasons:
                raise UsageError(f"{name} cannot be used here: {reasons[name]}")

    def words(self) -> list[str]:
        """The options for a command line."""
        return [name if value is None else f"{name}={value}" for name, value in self.options]


def inherited_variables(environ: Mapping[str, str] = os.environ) -> tuple[dict[str, str], list[str]]:
    """The variables that a node should have as this command has them, and the names of those that are too secret."""
    wanted = {name: value for name, value in environ.items() if name in INHERITED or name.startswith("MESHFLOW_")}
    secret = [name for name, value in wanted.items() if redact(value, name) != value or "WEBHOOK" in name]
    return {name: wanted[name] for name in sorted(wanted) if name not in secret}, secret
