"""The words of scripts and their settings from which they may compute paths (`possible_inputs.py`)."""

import os
import re
from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from itertools import islice

from meshflow.dependencies import states
from meshflow.dependencies.commands import _QUOTED
from meshflow.dependencies.named_files import WORD, NamedFiles, names_in, read_text
from meshflow.dependencies.paths import with_parents
from meshflow.dependencies.recording import ScriptUse
from meshflow.dependencies.scripts import _COMMENT

MAX_SETTINGS = 20
COMPILED = (".c", ".cc", ".cpp", ".h", ".f", ".f90", ".F90")

_MAX_SETTINGS_BYTES = 32 * 1024
_MAX_WORDS = 5000
_MAX_WITH_PREFIX = 10
_WITH_QUOTED_PATHS = (".py", ".R", ".r", ".jl", ".m", ".pl", ".pm", ".rb", ".js", ".sql", *COMPILED)
"""In shells, makefiles and settings, any word may be a path."""

_JOIN = re.compile(r"""(["'][\w/ -]+)["']\)?\s*[/,]\s*f?["']""")
"""The gap between two parts of a path, as in `"data" / "x.csv"`."""
_HOME = re.compile(r"""(?:\bPath[.]home\(\)|\bexpanduser\(["']~["']\)|["']HOME["'][])])\)?\s*[/,]\s*f?(["'])""")
"""The home folder before the next part of a path, with the quote that begins this part."""
_HOME_VARIABLE = re.compile(r"\$(?:HOME|[{(]HOME[})])(?=/)")
_FOLDER_OPTION = re.compile(r"^-[IL](?=[~/]|\.\./)")
_DEFAULT_PATH = re.compile(r"""\$\{\w+:?[-=]"?(?:[/~]|\$\{?HOME\b)""")
_SPACED_PATH = re.compile(r"[:=] *(~?/[^\n#]* [^\n#]*[^\s#])")
"""A setting without quotes."""
_SUFFIX = re.compile(r"\.\]?([A-Za-z]\w*)\$?$")
"""The end of a name, also in a regular expression."""
_PREFIX = re.compile(r"(?<![^/^])([^\W_][\w-]*?)(?:[*?[{%$]|(?<=[_-])$)")
_OPEN_PART = re.compile(r"[*?[{%$]")
_ITEM = re.compile(r"^\[?([^][]+)\]?$")
"""A word at the start or the end of a list."""
_SETTING = re.compile(r"""\s*"?(\w+)"? *[=:][^;]*""")
_CONSTANT = re.compile(r"([A-Z][A-Z\d_]*) *(?:=|<-)[^;]*")
_LETTER = re.compile(r"[^\W\d]")
_IDENTIFIER = re.compile(r"\w+")
_LISTING = re.compile(r"""\b(?:walk|listdir|scandir|iterdir|rglob|list[.](?:files|dirs)|readdir)\(|["']\*\*?/""")
_START_FOLDER = re.compile(
    r"""["']\./?["']|\b(?:cwd|getcwd|getwd|pwd|Path|listdir|files|dirs)\(\)|files\(pattern|["']\*\*?/"""
)
_SEARCH_IN_SHELL = re.compile(r"""\bfind +\./? |\s(?:\./)?\*\*?/""")


@dataclass(slots=True)
class PathWords:
    """For one `ScriptUse`."""

    names: set[str] = field(default_factory=set)
    """The parts of all texts that are no existing files."""
    prefixes: set[str] = field(default_factory=set)
    """The fixed starts of computed names, as in `sub-*`."""
    in_sheets: set[str] = field(default_factory=set)
    """The parts of the cells in tables. As with prefixes, a row may use only its own."""
    suffixes: set[str] = field(default_factory=set)
    files: set[str] = field(default_factory=set)
    absolute: set[str] = field(default_factory=set)
    """Paths that may be folders."""
    searches_start: bool = False
    """Whether the code may list the folders in its working directory."""

    def add(self, texts: Iterable[str], known: NamedFiles) -> None:
        """Add texts that may be paths from the folders of `known`, or parts of such paths."""
        for text in islice(dict.fromkeys(texts), _MAX_WORDS):
            if files := known.files(text):
                self.files.update(files)
                continue
            self.names.update(text.split("/"))
            self.prefixes.update(_PREFIX.findall(text))
            if suffix := _SUFFIX.search(text):
                self.suffixes.add(f".{suffix[1]}")
            if text.startswith(("/", "~/", "../")) and text.strip("/").count("/"):
                for path in known.resolve(text):
                    self._add_absolute(path)

    def _add_absolute(self, path: str) -> None:
        """It may also be a pattern, a template, or the common start of some files, as for an index."""
        if _OPEN_PART.search(path):
            folders = (each for each in with_parents(path) if not _OPEN_PART.search(each) and each.count("/") > 1)
            self.absolute.update(islice(folders, 1))
            return
        self.absolute.add(path)
        if states.status_of(path) is None:
            folder, start = os.path.split(path)
            names = (name for name in names_in(folder) if name.startswith(start))
            self.files.update(f"{folder}/{name}" for name in islice(names, _MAX_WITH_PREFIX))


def words_of(use: ScriptUse, settings: Sequence[str], sheets: Sequence[str], starts: Sequence[str]) -> PathWords:
    """Relative paths may begin at any of these folders."""
    found = PathWords()
    known = NamedFiles(dict.fromkeys(starts))
    files = {path: _COMMENT.sub("", read_text(path)) for path in (*use.scripts, *settings)}
    counts = Counter(_IDENTIFIER.findall(" ".join([*files.values(), *use.inline_code])))
    for path, whole in files.items():
        text = _without_unused(whole, _SETTING if path in settings else _CONSTANT, counts)
        if path in settings:
            text = os.path.expandvars(text)
            found.add([each for each in _SPACED_PATH.findall(text) if os.path.exists(os.path.expanduser(each))], known)
        found.add(_strings_in(text), known)
        if not path.endswith(_WITH_QUOTED_PATHS):
            found.add(_shell_words_in(_HOME_VARIABLE.sub("~", text)), known)
    for text in use.inline_code:
        found.add(_strings_in(text), known)
        found.add([word for word in _shell_words_in(text) if "/" in word and not known.files(word)], known)
    found.add(use.values, known)
    found.in_sheets = {part for path in sheets for word in WORD.findall(read_text(path)) for part in word.split("/")}
    code = [*map(files.__getitem__, use.scripts), *use.inline_code]
    found.searches_start = any(map(_searches_start, code))
    return found


def is_small(path: str) -> bool:
    """Whether this file exists, and may be one with settings rather than data."""
    found = states.status_of(path)
    return found is not None and found.st_size <= _MAX_SETTINGS_BYTES


def names_home(code: str) -> bool:
    """Whether it joins a path to the home folder."""
    return any(word in code for word in ("home()", "expanduser", "HOME")) and bool(_HOME.search(code))


def has_default_path(code: str) -> bool:
    """Whether it has a variable of the shell with an absolute default, as in `${DATA:-$HOME/data}`."""
    return "${" in code and bool(_DEFAULT_PATH.search(code))


def whole_word_pattern(values: Iterable[str]) -> re.Pattern[str]:
    """Finds any of these values where no letter or digit is next to it."""
    return re.compile(rf"(?<![^\W_])(?:{'|'.join(map(re.escape, values))})(?![^\W_])")


def _searches_start(code: str) -> bool:
    return bool(_SEARCH_IN_SHELL.search(code) or (_LISTING.search(code) and _START_FOLDER.search(code)))


def _without_unused(text: str, definition: re.Pattern[str], counts: Counter[str]) -> str:
    """A shared file of paths also has those of other scripts. If no name of a block is used, a loop may use all,
    unless the name of the block is unused too."""
    lines = [*filter(str.strip, text.splitlines())]
    parents = _parents_of(lines)
    uses = {at: counts[found[1]] > 1 for at, line in enumerate(lines) if (found := definition.fullmatch(line))}
    used_blocks = {parents[at] for at, is_used in uses.items() if is_used}
    dropped: set[int] = set()
    for at, is_used in uses.items():
        if not is_used and (parents[at] in used_blocks or parents[at] in dropped):
            dropped.add(at)
    return "\n".join(line for at, line in enumerate(lines) if at not in dropped)


def _parents_of(lines: Sequence[str]) -> list[int]:
    """For each line, the number of the last one before it with less indentation; -1: there is none."""
    indents = [len(line) - len(line.lstrip()) for line in lines]
    parents: list[int] = []
    for at, indent in enumerate(indents):
        parent = at - 1
        while parent >= 0 and indents[parent] >= indent:
            parent = parents[parent]
        parents.append(parent)
    return parents


def _strings_in(code: str) -> list[str]:
    code = _HOME.sub(r"\1~/", code)
    join_count = 1
    while join_count:
        code, join_count = _JOIN.subn(r"\1/", code)
    return [double or single for double, single in _QUOTED.findall(code)]


def _shell_words_in(text: str) -> list[str]:
    words = filter(_LETTER.search, WORD.findall(text))
    items = (_ITEM.sub(r"\1", _FOLDER_OPTION.sub("", word)) for word in words)
    return [word.removeprefix("-") for word in items]  # As in `${DATA:-data}`.
