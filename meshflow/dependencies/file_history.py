"""The files whose earlier content some code may use, from the order in which its text names them.

A step starts without its outputs and the other files that it writes, whereas a shell has them from earlier runs.
"""

import posixpath
import re
from dataclasses import dataclass, field

from meshflow.dependencies.scripts import UNKNOWN

EXTENDS_TABLE = re.compile(r"""(?i)\btable if not exists\b|\bif_exists=['"]append""")

_R_FILE = r"""("[^"\n]*"|'[^'\n]*'|[\w.$]+(?:\[\[?\w+\]\]?)?)(?=\s*[,)])"""
_R_ASSIGNMENT = re.compile(r"""\s*([\w.]+)\s*(?:<-|=)\s*(?:["']([^"']*)["']\s*$)?""")
_R_TEST = re.compile(rf"\bfile[._]exists\(\s*{_R_FILE}")
_R_REMOVAL = re.compile(rf"\b(?:unlink|file[._](?:remove|delete))\(\s*{_R_FILE}")
_R_WRITES = (
    re.compile(rf"\b(?:f?write[\w.]*|save\w*|cat|capture\.output)\(.*\b(?:file|con|path)\s*=\s*{_R_FILE}"),
    re.compile(rf"\b(?:f?write[\w.]*|saveRDS)\((?:[^,()]|\([^()]*\))+,\s*{_R_FILE}"),
    re.compile(rf"\b(?:sink|file[._]create)\(\s*{_R_FILE}"),
)
_R_APPEND = re.compile(r"\bappend\s*=\s*T")
_MAX_LINE = 2000
"""A longer one is data."""


@dataclass(slots=True)
class FileHistory:
    """Paths may have `UNKNOWN` parts. Where a method has an `expression`, it tells such paths apart."""

    appended: set[str] = field(default_factory=set)
    """What the code extends, without having written or removed it."""
    updated: set[str] = field(default_factory=set)
    """What it tests for or reads, and then writes."""
    replaced: set[str] = field(default_factory=set)
    """What it writes or removes before any other use."""
    _looked_for: set[str] = field(default_factory=set)
    _listed: set[str] = field(default_factory=set)
    _changed: set[str] = field(default_factory=set)

    def update(self, other: "FileHistory") -> None:
        """Add that of a script which the code starts now."""
        self.appended |= other.appended - self.replaced
        self.updated |= other.updated - self.replaced
        self.replaced |= other.replaced - {UNKNOWN}

    def look_for(self, path: str, expression: str = "") -> None:
        """The code tests for this file, or reads it."""
        self._looked_for.add(_identity(path, expression))

    def look_into(self, folder: str) -> None:
        """The code lists this folder. A name that it then computes there may depend on the old files."""
        self._listed.add(posixpath.normpath(folder))

    def write(self, path: str, expression: str = "") -> None:
        """The code writes this file from its start."""
        folder, name = posixpath.split(posixpath.normpath(path))
        is_update = _identity(path, expression) in self._looked_for or (UNKNOWN in name and folder in self._listed)
        self._change(self.updated if is_update else self.replaced, path, expression)

    def append(self, path: str, expression: str = "") -> None:
        """The code extends this file."""
        self._change(self.appended, path, expression)

    def remove(self, path: str, expression: str = "") -> None:
        """The code removes this file."""
        self._change(self.replaced, path, expression)

    def _change(self, kind: set[str], path: str, expression: str) -> None:
        if path and (identity := _identity(path, expression)) not in self._changed:
            self._changed.add(identity)
            kind.add(posixpath.normpath(path))

    def add_r_code(self, text: str) -> None:
        """Add the uses in R. Other languages rarely have these forms."""
        values: dict[str, str] = {}

        def file_of(expression: str) -> tuple[str, str]:
            is_literal = expression[0] in "\"'"
            return expression[1:-1] if is_literal else values.get(expression, UNKNOWN), expression

        for line in re.split(r"[\n;]", text):
            if len(line) > _MAX_LINE:
                continue
            if assignment := _R_ASSIGNMENT.match(line):
                values[assignment[1]] = assignment[2] or UNKNOWN
            for expression in _R_TEST.findall(line):
                self.look_for(*file_of(expression))
            for expression in _R_REMOVAL.findall(line):
                self.remove(*file_of(expression))
            written = next((match[1] for pattern in _R_WRITES if (match := pattern.search(line))), "")
            if _R_APPEND.search(line):
                self.append(*file_of(written or UNKNOWN))
            elif written:
                self.write(*file_of(written))


def _identity(path: str, expression: str) -> str:
    return expression if expression and UNKNOWN in path else posixpath.normpath(path)
