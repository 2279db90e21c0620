"""Finds the scripts of a project that a command uses, with the reader of `commands.py`.

The reader may name too many files, because a needless dependency does little harm. The files that are found here are
sent with the run and copied for a step, so only code counts.
"""

import os
import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import pairwise

from meshflow.dependencies import states
from meshflow.dependencies.commands import SHELLS, _Reader
from meshflow.dependencies.named_files import SCRIPTS, WORD, NamedFiles, is_file, read_text
from meshflow.dependencies.notebook_cells import cells_of, python_in
from meshflow.interpreter import outline as python
from meshflow.sources import importer
from meshflow.sources.project import key_in

SUFFIXES = (*SCRIPTS, ".Rmd", ".rmd", ".qmd", ".sed", ".jq", ".lua", ".zsh", ".gnuplot", ".groovy", ".ijm")

NOWHERE = "/dev/null/nowhere"
"""No relative path leads from this folder to a file."""

UNKNOWN = "meshflow_unknown_value"
"""Stands in a command for a value that only the run will have."""

_INTERPRETER = re.compile("|".join([*SHELLS, r"python[\d.]*|Rscript|perl|ruby|julia|node|lua|gnuplot|source"]))
_TAKES_PROGRAM_FILE = re.compile(r"[gmn]?awk|sed|jq|R")
_COMMENT = re.compile(r"^[ \t]*#.*", re.MULTILINE)
_NO_MODULE = re.compile(r"No module named '?([\w.]+)")
_HIDDEN_IMPORT = re.compile(
    r"pickle|joblib|torch|sys\.path.*(?:environ|getenv|argv|args|home|[(, ]\w+\)$)", re.MULTILINE
)
"""Such code may import modules that it does not name, or from a folder that only the run knows."""
_PARTS = re.compile(r"""["'][\w./-]+["'](?:\s*[,/]\s*["'][\w./-]+["'])+""")
_MAGIC = re.compile(r"^([ \t]*)[%!]+(.*)", re.MULTILINE)


def is_script(path: str) -> bool:
    """Whether the name or the first line of a file shows that the file is code."""
    if path.endswith(SUFFIXES):
        return is_file(path)
    return os.access(path, os.X_OK) and read_text(path).startswith("#!")


def missing_script_hint(error: str, folder: str) -> str:
    """What to declare, if the error of a step names a script or a module of the project that its folder lacks."""
    active = importer.active
    words = {*WORD.findall(error.replace(f"{folder}/", ""))}
    names = {word for word in words if word.endswith(SUFFIXES) and not word.startswith("/")}
    if active is not None:
        for module in _NO_MODULE.findall(error):
            ends = tuple(f"/{module.replace('.', '/')}{end}" for end in (".py", "/__init__.py"))
            names |= {key_in(root, x.path) for root in active.roots for x in states.walk(root) if x.path.endswith(ends)}
    present = {entry.name for entry in states.walk(folder)} if names else set()
    missing = sorted(name for name in names if name not in present and not os.path.lexists(f"{folder}/{name}"))
    if not missing:
        return ""
    return f"the working folder lacks {', '.join(missing[:3])}; if the step needs such a script, declare it in inputs="


def _joined_paths(text: str) -> list[str]:
    """The paths that are written in parts, as in `file.path("R", "util.R")` and `top / "src" / "lib"`."""
    return ["/".join(re.findall(r"[\w.-]+", parts)) for parts in _PARTS.findall(text)]


@dataclass(slots=True)
class _ProjectFiles(NamedFiles):
    """Looks up the absolute paths of a project in a copy of the project."""

    project: str = ""
    copy: str = ""
    also: str = NOWHERE
    of_project: set[str] = field(default_factory=set)
    """The paths in the copy that were spelled as absolute paths of the project."""

    @property
    def has_absolute_paths(self) -> bool:
        return bool(self.of_project)

    def is_read(self, path: str) -> bool:
        return f"{path}{os.sep}".startswith((self.copy + os.sep, self.also + os.sep))

    def folders_of(self, word: str) -> list[str]:
        if self.project and word.startswith(("/", "~")):
            path = os.path.normpath(os.path.expanduser(word))
            if f"{path}/".startswith(f"{self.project}/") and not self.is_read(path):
                self.of_project.add(in_copy := self.copy + path[len(self.project) :])
                return [in_copy]
        return [os.path.normpath(word)] if os.path.isabs(word) else NamedFiles.folders_of(self, word)


class ScriptReader(_Reader):
    """Reads commands that start in `folder`. `copy` has the scripts, also those with an absolute path in `project`."""

    found: _ProjectFiles

    def __init__(
        self, folder: str, environment: Mapping[str, str], copy: str, project: str = "", also: str = NOWHERE
    ) -> None:
        """The scripts in the folder `also` are read too, but are not among the results."""
        super().__init__(folder, {**environment, "PYTHONPATH": ""})
        self.found = _ProjectFiles({folder: None}, project=project, copy=copy, also=also)
        self.has_unknown_script = False
        """Whether the name of a script contains `UNKNOWN`."""
        self.notebook_roots: dict[str, None] = {}
        """The folders that notebooks add to `sys.path`, as seen from their own folders."""
        self._add_roots(environment.get("PYTHONPATH", "").split(":"))

    def read(self, commands: Iterable[str | Sequence[str]]) -> set[str]:
        """The relative paths of the scripts that these texts for the shell, or lists of arguments, use."""
        self.add_commands(commands)
        return self.keys_of(self.found.code)

    def keys_of(self, paths: Iterable[str]) -> set[str]:
        """The relative paths of those files that are in the project."""
        return {key for path in paths if (key := key_in(self.found.copy, path))}

    def _add_interpreted(self, words: Sequence[str]) -> str | None:
        text = super()._add_interpreted(words)
        plain = [word for word in words if not word.startswith("-") and word is not text]
        scripts = [word for before, word in pairwise(plain) if _INTERPRETER.fullmatch(os.path.basename(before))][:1]
        if _TAKES_PROGRAM_FILE.fullmatch(os.path.basename(words[0])):
            scripts += [word for before, word in pairwise(words) if before == "-f"]
        elif not _INTERPRETER.fullmatch(os.path.basename(words[0])) or "-" in words[:2]:
            scripts = [word for word in scripts if UNKNOWN in word]  # As in `grep perl notes`, the file may be data.
        self._add_scripts(*[word for word in scripts if "-f" in words or "." not in os.path.basename(word)])
        if any(UNKNOWN in word for word in (words[0], *scripts, *(each for each in words if each.endswith(SUFFIXES)))):
            self.has_unknown_script = True
        return text

    def _add_words(self, text: str, *, is_shell: bool = False) -> None:
        super()._add_words(text := _COMMENT.sub("", text), is_shell=is_shell)
        self._add_scripts(*[path for path in _joined_paths(text) if path.endswith(SUFFIXES)])

    def add_shell(self, text: str) -> None:
        """Of the languages that only this reader takes for code, only the words are known."""
        if self._script.endswith(SUFFIXES[len(SCRIPTS) :]):
            self._add_words(text)
        else:
            super().add_shell(text)

    def _add_program(self, word: str) -> None:
        super()._add_program(word)
        if "/" not in word:  # The step may have a folder of the project in its own PATH.
            self._add_scripts(*[f"{each}/{word}" for each in self._environment.get("PATH", "").split(":") if each])

    def _add_path(self, word: str) -> None:
        super()._add_path(word)
        if word.endswith(SUFFIXES):
            self._add_scripts(word)

    def _add_code(self, path: str, *, is_python: bool = False, is_module: bool = False) -> None:
        if path in self.found.code or not self.found.is_read(path):
            return
        if path.endswith(".ipynb"):
            self.found.code[path] = None
            self._add_notebook(path)
        else:
            super()._add_code(path, is_python=is_python, is_module=is_module)

    def _add_notebook(self, path: str) -> None:
        self._add_roots([self._folder, os.path.dirname(path)])
        for text in cells_of(path):
            for _, line in _MAGIC.findall(text):
                self.add_shell(line)
            source = python_in(text)
            self._add_notebook_roots(source, os.path.dirname(path))
            self._add_source(source, "")
            self._add_imports_of_cell(text)

    def _add_notebook_roots(self, source: python.Outline, folder: str) -> None:
        """Jupyter starts a kernel in the folder of its notebook."""
        for word in (*source.texts, *_joined_paths(source.text)) if "sys.path" in source.text else ():
            root = os.path.normpath(os.path.join(folder, word))
            if word.startswith("../") and key_in(self.found.copy, root) and os.path.isdir(root):
                self.notebook_roots[root] = None
                self._roots[root] = None

    def _add_roots(self, words: Sequence[str]) -> None:
        self._roots.update((path, None) for word in words for path in self.found.folders_of(word))

    def _add_source(self, source: python.Outline, folder: str) -> None:
        joined = _joined_paths(source.text)
        self._add_scripts(*[path for path in joined if path.endswith(SUFFIXES)])
        if "sys.path" in source.text:
            names = [text.strip("/") for text in (*source.texts, *joined)]
            words = [*source.texts, *(above + name for above in ("", "../", "../../") for name in (".", *names))]
            self._roots.update(
                (path, None) for word in words for path in self.found.folders_of(word) if os.path.isdir(path)
            )
        super()._add_source(source, folder)
        if source.is_dynamic or not source.is_understood or _HIDDEN_IMPORT.search(source.text):
            self.found.imports_anything = True
        if folder and (source.is_dynamic or not source.is_understood):
            for entry in states.entries_of(folder):
                for each in states.walk(entry.path) if is_file(f"{entry.path}/__init__.py") else [entry]:
                    if each.name.endswith(".py"):
                        self._add_code(each.path, is_module=True)

    def _add_module(self, name: str) -> None:
        self._add_module_in([*self._roots], name)

    def _add_all_modules(self) -> None:
        """`_add_source` has a narrower rule."""
