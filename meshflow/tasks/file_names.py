"""The names of a step's files, in which `$name` may stand for a value of the run."""

from collections.abc import Collection, Mapping, Sequence
from string import Template
from typing import Any

from meshflow.errors import UsageError
from meshflow.tasks.variables import UnresolvedName, Variables
from meshflow.volumes.file_ref import FileRef
from meshflow.volumes.keys import ALL, validate_key


class FileName:
    """A file name with placeholders, as the user has written it. `$$` is a dollar sign."""

    def __init__(self, text: str) -> None:
        """Raises:
        UsageError: it has a dollar sign that is neither doubled nor followed by a name.
        """
        self.text = text
        self._template = Template(text)
        if not self._template.is_valid():
            raise UsageError(f"the file name {text!r} has a dollar that is no placeholder; write $$")

    @property
    def placeholders(self) -> list[str]:
        """The names of the values that it needs."""
        return self._template.get_identifiers()

    def check(self, task: str, names: Collection[str]) -> None:
        """Refuse placeholders that are not among `names`.

        Raises:
            UnresolvedName: the message names the file and the placeholder.
        """
        for name in self._template.get_identifiers():
            if name not in names:
                raise self._unresolved(task, name)

    def values(self, task: str, variables: Variables) -> dict[str, Any]:
        """The values of its placeholders.

        Raises:
            UnresolvedName: a placeholder has no value.
        """
        found = {}
        for name in self._template.get_identifiers():
            try:
                found[name] = variables[name]
            except KeyError:
                raise self._unresolved(task, name) from None
        return found

    def render(self, task: str, variables: Variables) -> str:
        """The name with its values filled in. Raises the exceptions of `values`."""
        return self._template.substitute(self.values(task, variables))

    def static_keys(self, values: Mapping[str, Any]) -> list[str]:
        """The keys for which it stands, as far as `values` tell. Other placeholders stay, as `${name}`."""
        substitutes = {name: values.get(name, f"${{{name}}}") for name in self.placeholders}
        for name, value in substitutes.items():
            if self.text in (f"${name}", f"${{{name}}}"):  # A reference to a file needs no order.
                listed = value if isinstance(value, list | tuple) else [value]
                return [str(each) for each in listed if not isinstance(each, FileRef)]
        return [self._template.substitute(substitutes)]

    def _unresolved(self, task: str, name: str) -> UnresolvedName:
        return UnresolvedName(
            f"file {self.text!r} of task {task!r} has the placeholder {name!r}, for which neither the executor nor the "
            "run has a value"
        )


class FileNames:
    """Names of files on a volume."""

    def __init__(self, names: Sequence[str]) -> None:
        """Raises:
        UsageError: a name is invalid, or has a dollar sign that is neither doubled nor followed by a name.
        """
        if isinstance(names, str):
            raise UsageError(f"files are declared by a list of names, not by the text {names!r:.80}")
        self._names = tuple(FileName(validate_key(name)) for name in names)

    @property
    def placeholders(self) -> tuple[str, ...]:
        """The names of the values that they need."""
        return tuple(name for each in self._names for name in each.placeholders)

    def __bool__(self) -> bool:
        return bool(self._names)

    def check(self, task: str, names: Collection[str]) -> None:
        """Check each name like `FileName.check`."""
        for each in self._names:
            each.check(task, names)

    def static_keys(self, values: Mapping[str, Any], without: Collection[str] = ()) -> list[str]:
        """The keys of `FileName.static_keys`, except `./` and the names in `without`."""
        return [
            key for each in self._names if each.text not in without for key in each.static_keys(values) if key != ALL
        ]

    def render(self, task: str, variables: Variables) -> dict[str, list[str | FileRef]]:
        """The files by the names as they are written. A name that consists only of a placeholder may represent a file,
        or a list of files.

        Raises:
            UnresolvedName: there is no value for a placeholder.
            BadKey: the name with its values is not a valid file name.
        """
        found: dict[str, list[str | FileRef]] = {}
        for each in self._names:
            rendered: object = each.render(task, variables)
            for name, value in each.values(task, variables).items():
                if each.text in (f"${name}", f"${{{name}}}"):
                    rendered = value
            listed = rendered if isinstance(rendered, list | tuple) else [rendered]
            found[each.text] = [file if isinstance(file, FileRef) else validate_key(str(file)) for file in listed]
        return found
