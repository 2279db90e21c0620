"""Records which arguments of a run are from parameter files, and gives a retry the current values of these files.

Invariants:
1. Later sources override single values of earlier sources. Each command adds its files, and then its typed arguments.
2. An argument is built again only if a file has changed a part of it. Typed values, and those of files that are gone,
   are taken from the old run.
3. A relative path starts at the folder of the command that has named its file.
"""

import hashlib
import os
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from enum import Enum
from typing import Any

from meshflow.config.parameter_files import CommandArguments, read_files
from meshflow.config.spelling import FileValue, unspelled
from meshflow.errors import UsageError
from meshflow.models.mapping_keys import KeyIndex
from meshflow.models.nested_arguments import ChangedDefault, ConvertedValue, flattened, named_parts
from meshflow.packing.submission import Submission
from meshflow.protocol.graph import EMPTY_SECTION, ArgumentSource, Submitted
from meshflow.sources.script import current_folder

_Keys = tuple[str, ...]
Layer = tuple[ArgumentSource, Mapping[str, Any] | None]
"""A source with its current content; None: the old run has its values."""

_MAX_LISTED = 8
_OLD_RUN = "the old run"


def with_sources(submission: Submission, layers: Sequence[Layer]) -> Submission:
    """The submission with the sources of its arguments, if one of them is a file.

    Raises:
        UsageError: a step reads such a file, and would miss a value that overrides it.
    """
    submitted = submission.spec.submitted
    if submitted is None or not any(source.path for source, _ in layers):
        return submission
    sources = [
        source if content is None else source._replace(digests=tuple(_digests(content, submitted.given)))
        for source, content in layers
    ]
    for index, (source, (_, content)) in enumerate(zip(sources, layers, strict=True)):
        if source.path and (overrides := source.overrides(sources[index + 1 :])):
            from meshflow.client.missed_overrides import check_overrides  # Few submissions need it.

            check_overrides(submission, source.path, content, overrides)
    return submission.with_spec(argument_sources=tuple(sources))


def is_edited(source: ArgumentSource, known: Collection[str]) -> bool:
    """Whether the source is a file that has other values now. `known` has the names of the arguments of its run."""
    try:
        content = read_files([(source.name, source.path)]) if os.path.isfile(source.path) else None
    except UsageError:
        return True
    return content is not None and dict(_digests(content, known)) != dict(source.digests)


def layers_of(arguments: Mapping[str, Any]) -> list[Layer]:
    """The sources of the arguments of one command or call."""
    if not isinstance(arguments, CommandArguments):
        return [(ArgumentSource(), arguments)] if arguments else []
    files = [(ArgumentSource(path, name, current_folder()), content) for name, path, content in arguments.files]
    return [*files, *layers_of(arguments.typed)]


class RetryArguments:
    """The arguments of a retry. `recorded` returns an argument of the old run, and `changes` are given now.

    Raises:
        UsageError: a parameter file exists, but cannot be read.
    """

    def __init__(
        self,
        submitted: Submitted,
        sources: Sequence[ArgumentSource],
        recorded: Callable[[str], Any],
        changes: Mapping[str, Any],
    ) -> None:
        self._known, self._recorded = submitted.given, recorded
        self._folder = submitted.folder or current_folder()
        self.notes: list[str] = []
        """Sentences for the plan."""
        self.layers = [(each, self._read(each)) for each in sources] or layers_of(dict.fromkeys(self._known))
        edited = self._edited() if sources else set()
        self.given: dict[str, Any] = self._rebuild(edited) if edited else {}
        self.new: dict[str, Any] = {}
        """The changes that were not merged into an argument of the old run."""
        self.changed = [*edited, *changes]
        for key, section in changes.items():
            for name, value in [*flattened(key, section, self._known)] or [(key, section)]:
                if _is_section(value) and (name in self.given if name in edited else name in self._known):
                    old = self.given[name] if name in edited else _file_value(recorded(name))
                    self.given[name] = _merged(old, self._located(value, current_folder()))
                else:
                    self.new[name] = value
        replaced = {*edited, *self.given, *self.new}
        self.given = {name: recorded(name) for name in self._known if name not in replaced} | self.given | self.new
        self.layers += layers_of(changes)

    def _read(self, source: ArgumentSource) -> Mapping[str, Any] | None:
        if os.path.isfile(source.path):
            return read_files([(source.name, source.path)])
        if source.path:
            self.notes.append(f"{source.path} is gone, so its values are those of the old run.")
        return None

    def _edited(self) -> set[str]:
        """The names of the arguments of which a file has changed a value. Adds a note for each changed file."""
        edited, later = set[str](), set[str]()
        for source, content in reversed(self.layers):
            before = dict(source.digests)
            now = before if content is None else dict(_digests(content, self._known))
            labels = []
            for keys in before | now:
                if before.get(keys) != now.get(keys):
                    is_overridden = any(".".join(keys[: end + 1]) in later for end in range(len(keys)))
                    labels.append(".".join(keys) + " (but it is overridden)" * is_overridden)
                    if not is_overridden:
                        edited.add(keys[0])
            if labels:
                more = ", ..." * (len(labels) > _MAX_LISTED)
                self.notes.append(f"{source.path} has changed: {', '.join(labels[:_MAX_LISTED])}{more}.")
            later.update(".".join(keys) for keys, digest in now.items() if digest != EMPTY_SECTION)
        return edited

    def _rebuild(self, names: Collection[str]) -> dict[str, FileValue]:
        """These arguments from all sources, except the arguments that no source sets any more."""
        result = FileValue({}, "")
        for source, content in self.layers:
            if content is None:
                layer = self._recorded_part(source, names)
            else:
                pairs = (pair for name, value in content.items() for pair in flattened(name, value, self._known))
                wanted = FileValue({name: value for name, value in pairs if name in names}, "")
                layer = self._located(wanted, source.folder)
            result = _merged(result, layer)
        return dict(result.content)

    def _recorded_part(self, source: ArgumentSource, names: Collection[str]) -> FileValue:
        """The values that the old run has at the keys of a source."""
        digests = {keys: digest for keys, digest in source.digests if keys[0] in names and digest != EMPTY_SECTION}
        used = {keys[0] for keys in digests}
        return _selected({name: self._recorded(name) for name in self._known if name in used}, digests)

    def _located(self, value: FileValue, folder: str) -> FileValue:
        """The value of a file that was named in `folder`."""
        if folder == self._folder:
            return value
        content = value.content
        if isinstance(content, dict):
            content = {key: self._located(each, folder) for key, each in content.items()}
        elif isinstance(content, list):
            content = [self._located(each, folder) for each in content]
        return FileValue(content, value.place, folder)


def _selected(value: Any, digests: Mapping[_Keys, str]) -> FileValue:
    """The parts of a recorded value at these keys. Typed values have no digests."""
    parts = named_parts(value)
    if () in digests or parts is None:
        return _file_value(value)
    index = KeyIndex(parts, is_recorded=True)
    inner: dict[Any, dict[_Keys, str]] = {}
    for keys, digest in digests.items():
        path = keys[:1] if digest else keys  # Only typed names are split at their dots.
        if found := index.split(path):
            key, rest = found
            inner.setdefault(key, {})[rest + keys[len(path) :]] = digest
    content = {key: _selected(parts[key], inner[key]) for key in parts if key in inner}
    return FileValue(content, _OLD_RUN) if any(digests.values()) else ChangedDefault(content, _OLD_RUN)


def _is_section(value: object) -> bool:
    return type(value) in (FileValue, ChangedDefault) and isinstance(getattr(value, "content", None), dict)


class _WholeValue(FileValue):
    """A recorded dictionary, which replaces an earlier value as a whole."""


def _file_value(value: Any) -> FileValue:
    """A recorded value. Its form for documents is converted like the content of a JSON file."""
    if not _is_plain(value):
        return ConvertedValue(value, _OLD_RUN)
    return _WholeValue(FileValue.of(value, _OLD_RUN).content, _OLD_RUN)


def _is_plain(value: Any) -> bool:
    if type(value) in (dict, list):
        return all(map(_is_plain, value.values() if isinstance(value, dict) else value))
    return value is None or type(value) in (str, int, float, bool)


def _merged(earlier: FileValue | None, later: FileValue) -> FileValue:
    """Merge a section key by key, and replace any other value."""
    if earlier is None or not _is_section(later) or (parts := named_parts(earlier.content)) is None:
        return later
    if isinstance(earlier, ConvertedValue):
        parts = {key: _file_value(each) for key, each in parts.items()}
    index = KeyIndex(parts)
    for key, value in later.content.items():
        (own,) = [key] if key in parts else index.find(_key_text(key)) or [key]
        parts[own] = _merged(parts.get(own), value)
    place = earlier.place if later.place == _OLD_RUN else later.place
    return ChangedDefault(parts, place) if isinstance(earlier, ChangedDefault) else FileValue(parts, place)


def _key_text(key: object) -> str:
    return str(key.value if isinstance(key, Enum) else key)


def _digests(arguments: Mapping[str, Any], known: Collection[str]) -> Iterator[tuple[_Keys, str]]:
    """See `ArgumentSource.digests`. `known` has the names of the arguments of the run."""
    for name, value in arguments.items():
        if isinstance(value, FileValue):
            for parameter, part in flattened(name, value, known):
                yield from _file_digests((parameter,), part)
        else:
            owner = max((each for each in known if f"{name}.".startswith(f"{each}.")), key=len, default=name)
            yield (owner, *name[len(owner) :].split(".")[1:]), ""


def _file_digests(keys: _Keys, value: FileValue, unquoted: str = "") -> Iterator[tuple[_Keys, str]]:
    """`unquoted` has those of the keys that are no texts."""
    if not isinstance(value.content, dict):
        text = ascii(unspelled(value.spelled(), pick=lambda each: (str(each),)))  # `1` differs from `"1"`.
        yield keys, hashlib.blake2b((unquoted + text).encode(), digest_size=8).hexdigest()
    elif not value.content:
        yield keys, EMPTY_SECTION
    else:
        for key, each in value.content.items():
            yield from _file_digests((*keys, str(key)), each, unquoted if type(key) is str else f"{unquoted}{key}:")
