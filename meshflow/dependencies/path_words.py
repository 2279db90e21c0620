"""The words of scripts and their settings from which they may compute paths (`possible_inputs.py`)."""

import re
from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from itertools import groupby, islice

from meshflow.dependencies.named_files import WORD, NamedFiles, read_text
from meshflow.dependencies.recording import ScriptUse

_MAX_WORDS = 5000
_WITH_QUOTED_PATHS = (".py", ".R", ".r", ".jl", ".m", ".pl", ".pm", ".rb", ".js", ".sql")
"""In shells, makefiles and settings, any word may be a path."""

_QUOTED = re.compile(r""""([^"\n]+)"|'([^'\n]+)'""")
_JOIN = re.compile(r"""(["'][\w/ -]+)["']\)?\s*[/,]\s*f?["']""")
"""The gap between two parts of a path, as in `"data" / "x.csv"`."""
_SUFFIX = re.compile(r"\.\]?([A-Za-z]\w*)\$?$")
"""The end of a name, also in a regular expression."""
_SETTING = re.compile(r"""\s*"?(\w+)"? *[=:][^;]*""")
_CONSTANT = re.compile(r"([A-Z][A-Z\d_]*) *(?:=|<-)[^;]*")
_IDENTIFIER = re.compile(r"\w+")
_COMMENT = re.compile(r"^[ \t]*#.*", re.MULTILINE)
_LISTING = re.compile(r"""\b(?:walk|listdir|scandir|iterdir|rglob|list[.](?:files|dirs)|readdir)\(|["']\*\*?/""")
_START_FOLDER = re.compile(r"""["']\./?["']|\b(?:cwd|getcwd|getwd|pwd|Path|listdir|files|dirs)\(\)|["']\*\*?/""")


@dataclass(slots=True)
class PathWords:
    """For one `ScriptUse`."""

    names: set[str] = field(default_factory=set)
    """The parts of all texts that are no existing files."""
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
            if suffix := _SUFFIX.search(text):
                self.suffixes.add(f".{suffix[1]}")
            if text.startswith(("/", "~/")) and text.strip("/").count("/"):
                self.absolute.update(known.resolve(text))


def words_of(use: ScriptUse, starts: Sequence[str]) -> PathWords:
    """Relative paths may begin at any of these folders."""
    found = PathWords()
    known = NamedFiles(dict.fromkeys(starts))
    files = {path: _COMMENT.sub("", read_text(path)) for path in (*use.scripts, *use.settings)}
    counts = Counter(_IDENTIFIER.findall(" ".join([*files.values(), *use.inline_code])))
    for path, whole in files.items():
        text = _without_unused(whole, _SETTING if path in use.settings else _CONSTANT, counts)
        found.add(_strings_in(text), known)
        if not path.endswith(_WITH_QUOTED_PATHS):
            found.add(_shell_words_in(text), known)
    for text in use.inline_code:
        found.add(_strings_in(text), known)
        found.add([word for word in _shell_words_in(text) if "/" in word and not known.files(word)], known)
    found.add(use.values, known)
    code = [*map(files.__getitem__, use.scripts), *use.inline_code]
    found.searches_start = any(_LISTING.search(text) and _START_FOLDER.search(text) for text in code)
    return found


def _without_unused(text: str, definition: re.Pattern[str], counts: Counter[str]) -> str:
    """A shared file of paths also has those of other scripts. If no name of a block is used, a loop may use all."""
    kept: list[str] = []
    for _, block in groupby(text.splitlines(), lambda line: len(line) - len(line.lstrip())):
        lines = [*block]
        uses = {line: counts[found[1]] > 1 for line in lines if (found := definition.fullmatch(line))}
        kept += [line for line in lines if uses.get(line, True)] if any(uses.values()) else lines
    return "\n".join(kept)


def _strings_in(code: str) -> list[str]:
    join_count = 1
    while join_count:
        code, join_count = _JOIN.subn(r"\1/", code)
    return [double or single for double, single in _QUOTED.findall(code)]


def _shell_words_in(text: str) -> list[str]:
    return [word.removeprefix("-") for word in WORD.findall(text)]  # As in `${DATA:-data}`.
