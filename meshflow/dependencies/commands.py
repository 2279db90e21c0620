"""The coarse rule for programs that are not traced: they use all that their command names.

These are the programs, and the files and folders among the words and values. If such a file is a script, its own words
count too, and the modules that it imports. Shell and Python are read by their grammars; of all other languages only
the words are known. This rule gets no further cases: declared inputs and `tracing.py` are there for certainty.
"""

import ast
import glob
import os
import re
import sys
import time
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from functools import cache, lru_cache
from importlib.machinery import EXTENSION_SUFFIXES
from itertools import dropwhile, islice, pairwise
from typing import NamedTuple

from meshflow.dependencies import states
from meshflow.dependencies.editable_installs import (
    MODULE_ENDS,
    EditableInstalls,
    data_in_package,
    modules_in_package,
    submitted_root,
)
from meshflow.dependencies.launchers import LAUNCHERS, entered_prefixes
from meshflow.dependencies.named_files import CONFIGURATIONS, SCRIPTS, WORD, NamedFiles, is_file, read_text
from meshflow.dependencies.notebook_cells import Cell, cells_of, commands_in, imports_in
from meshflow.dependencies.package_mentions import IMPORTING_CALLS, modules_in, modules_of_console_scripts, own_packages
from meshflow.dependencies.paths import WORKING_FOLDER, CodeVersion, absolute_path, dependency_name, module_roots
from meshflow.interpreter import outline as python
from meshflow.sources import importer
from meshflow.sources.source_files import ALWAYS_INSTALLED, possible_imports, top_of
from meshflow.system.shell_braces import expand_braces
from meshflow.system.shell_syntax import COMMAND_OPTION, HOLE, Argument, Call, ShellText, Values, expand, outline

SHELLS = ("sh", "bash", "dash", "zsh", "ksh")
_WRAPPERS = ("exec", "env", "nice", "time", "timeout", "nohup", "xargs", "then", "do", "else", "if", "!", "{")
"""After one of these words and its options, the name of a program follows."""
_NON_READING = ("cd", "mkdir", "rm", "rmdir", "echo", "printf", "pushd")
"""The content of what these commands name makes no difference."""
REMOVING = ("rm", "rmdir")
_IMPLIED = {
    "make": ("Makefile", "makefile", "GNUmakefile"),
    "snakemake": ("Snakefile",),
    **dict.fromkeys(("R", "Rscript"), (".Rprofile", ".Renviron")),
    "uv": ("pyproject.toml", "uv.lock"),
    "git": (".git/HEAD", ".git/logs/HEAD", ".git/packed-refs", ".git/refs/tags"),
}
"""The files that programs read from the working directory."""
_OF_PACKAGES = {
    **dict.fromkeys(("dotenv", "decouple", "environs", "pydantic_settings"), ".env"),
    **dict.fromkeys(("matplotlib", "pylab", "seaborn"), "matplotlibrc"),
}
"""The same for packages."""
_FINDING_FILES = frozenset(
    (
        *("make", "snakemake", "sqlite3", "duckdb", "psql", "mysql", "gnuplot", "pandoc", "quarto", "latexmk"),
        *("pdflatex", "xelatex", "lualatex", "cc", "c++", "gcc", "g++", "clang", "clang++", "gfortran"),
    )
)
"""These follow names in code that is not read here."""
_ARCHIVERS = frozenset(("tar", "unzip", "7z"))
_COMPRESSORS = frozenset(("gzip", "gunzip", "pigz", "bzip2", "bunzip2", "xz", "unxz", "zstd"))
"""Both choose the names of their outputs, unless a compressor prints."""
_PRINTS = frozenset(("-c", "-dc", "-cd", "--stdout"))
_OUTPUT_OPTION = re.compile(r"-o|--?(?:out|dest|log)[\w-]*|of")

_PROGRAM = re.compile(r"\w[\w.+-]*")
_PLAIN_NAME = re.compile(r"\w[\w./+-]*|-[\w-]*")
_PYTHON = re.compile(r"python[\d.]*|ipython|jupyter.*|papermill")
_QUOTED = re.compile(r""""([^"\n]+)"|'([^'\n]+)'""")
_VARIABLE = re.compile(r"\$\w+")
_PATTERN = re.compile(r"(?:[\w~/.][\w./*-]*)?\*[\w*-]*\.[A-Za-z]\w*|[\w~/.][\w./-]*/[\w-]*\*")
"""`raw/*.txt` or `raw/*`, but no product."""
_PERL_USE = re.compile(r"\b(?:use|require) +([^;]{1,200});")
_BELOW_SCRIPT = re.compile(r"""(?:[)}`]|\$[\w:]+)"?/([\w./-]+)""")
"""A path that follows the folder of a script."""

_TEST_RUNNERS = frozenset(("pytest", "unittest"))
_TEST_FOLDERS = ("tests", "test")
_TEST_FILE = re.compile(r"(?:test.*|.*_test|conftest)\.py")
_MAX_TEST_ENTRIES = 2000
_STARTING = ("subprocess", "system", "popen")
_IGNORES_ENVIRONMENT = re.compile(r"-[A-Za-z]*[IE][A-Za-z]*")
_MAX_SCRIPTS = 200
_MAX_CASE_PATTERN = 3
"""A shorter pattern, such as `-*`, is rather one of `case`."""


def is_interpreter(path: str) -> bool:
    """Whether this program is a shell or Python, which differ between hosts without any effect."""
    name = os.path.basename(path)
    return name in SHELLS or name.endswith(".py") or bool(_PYTHON.fullmatch(name))


def parse_command(arguments: Sequence[str], folder: str, environment: Mapping[str, str]) -> NamedFiles:
    """What the command with these arguments names, if it starts in this folder with these variables."""
    reader = _Reader(folder, environment)
    match arguments:
        case ["/bin/sh", "-c", text]:  # The shell itself never counts.
            reader.add_shell(text)
        case _:
            reader.add_call([Argument(each) for each in arguments])
    reader.add_mentioned_packages()
    reader.add_editable_modules()
    reader.found.add_related()
    return reader.found


def parse_imports(commands: Iterable[str | Sequence[str]], folder: str, environment: Mapping[str, str]) -> NamedFiles:
    """Finds the `outside_imports` of texts for the shell or lists of arguments, without those of editable modules."""
    reader = _Reader(folder, environment)
    reader.add_commands(commands)
    reader.add_mentioned_packages()
    return reader.found


def editable_modules_of(imports: Iterable[tuple[str, str]]) -> NamedFiles:
    """The editable modules to which these `outside_imports` lead, and their own imports."""
    reader = _Reader("/", {})
    reader.found.outside_imports = dict.fromkeys(imports)
    reader.add_editable_modules()
    return reader.found


class _Program(NamedTuple):
    path: str
    """The word itself if `PATH` does not lead to it."""
    shadows: list[str]
    is_binary: bool
    """Whether it is installed, and no script."""


@lru_cache(maxsize=256)
def _program(word: str, search_path: str, _second: int) -> _Program:
    """The program for a word. The instances of a step that start within a second share the search."""
    shadows: list[str] = []
    for path in [word] if "/" in word else [f"{folder or '.'}/{word}" for folder in search_path.split(":")]:
        if os.access(path, os.X_OK) and is_file(path):
            if path[0] != "/":
                return _Program(path, shadows, False)
            return _Program(absolute_path(path), shadows, not is_own(path) and not read_text(path))
        if path[0] == "/" and _PROGRAM.fullmatch(word) and dependency_name(path) and not states.status_of(path):
            shadows.append(os.path.normpath(path))
    return _Program(word, shadows, False)


def _is_prefix(argument: Argument) -> bool:
    """Whether this comes before the program, as in `timeout -k 1 60 env A=1 program`."""
    return argument.text in _WRAPPERS or argument.text[:1] in "-0123456789" or "=" in argument.text.partition("/")[0]


def _outputs(program: str, arguments: Sequence[str]) -> Iterator[str]:
    if program in ("tee", "touch"):
        yield from arguments
    elif program in ("cp", "mv", "rsync"):
        yield from arguments[-1:]
    for argument, following in pairwise([*arguments, ""]):
        option, sign, value = argument.partition("=")
        if _OUTPUT_OPTION.fullmatch(option):
            yield value if sign else following


def _has_unnamed_files(program: str, arguments: Sequence[str]) -> bool:
    if program in _FINDING_FILES or "." in arguments or "./" in arguments:
        return True
    return bool(arguments) and (program in _ARCHIVERS or (program in _COMPRESSORS and _PRINTS.isdisjoint(arguments)))


def _after_options(arguments: Sequence[str]) -> list[str]:
    """The arguments of Python from what it runs on, after `c`, `m`, or for a script an empty text."""
    for at, (before, argument) in enumerate(pairwise(["", *arguments])):
        if re.fullmatch(r"-[A-Za-z]*[cm]", before):
            return [before[-1], *arguments[at:]]
        if before not in ("-W", "-X") and (argument == "-" or not argument.startswith("-")):
            return ["", *arguments[at:]]
    return ["", "-"]


@lru_cache(maxsize=256)
def _texts_in(source: python.Outline) -> list[str]:
    """The constant texts in Python, without docstrings."""
    alone = (each.value for each in python.statements(source.body()) if isinstance(each, ast.Expr))
    docstrings = {each.value for each in alone if isinstance(each, ast.Constant)}
    return [text for text in source.texts if text not in docstrings]


def _has_script_name(path: str) -> bool:
    return path.endswith(SCRIPTS) or path.lower().endswith(("makefile", "snakefile"))


def is_own(path: str) -> bool:
    """Whether it is a file of the user, or a step's copy of one."""
    return bool(dependency_name(path)) or WORKING_FOLDER in path


class _Reader:
    def __init__(self, folder: str, environment: Mapping[str, str]) -> None:
        self.found = NamedFiles({folder: None})
        self._environment = {**environment, "PWD": folder}
        self._folder = folder
        self._seen: set[tuple[object, ...]] = set()
        self._script = ""
        """The one that is being read; empty: the command itself."""
        self._python = ""
        """The last one that was started."""
        self._entered_python = ""
        """That of an environment that the command has entered."""
        self._mentioning: list[str] = []
        """Texts that may name a package without importing it (`package_mentions.py`)."""
        self._parsed: set[str] = set()
        """The arguments whose imports are known."""
        self._may_import_any = False
        self._is_kernel = False
        self._packages_with_data: set[str] = set()
        self._roots: dict[str, None] = {}
        """The folders of the user from which it imports."""
        self._add_roots(environment.get("PYTHONPATH", "").split(":"))

    # --- the shell ---

    def add_commands(self, commands: Iterable[str | Sequence[str]]) -> None:
        for command in commands:
            if isinstance(command, str):
                self.add_shell(command)
            else:
                self.add_call([*map(Argument, command)])

    def add_call(self, arguments: Sequence[Argument]) -> None:
        self._add_assignments([each.text for each in arguments])
        started = [each.text for each in dropwhile(_is_prefix, arguments)] or [""]
        program, *rest = started
        name = os.path.basename(program)
        if name in ("cd", "pushd") and rest:
            self._enter(rest[0])
        if name == "tar" and "-C" in rest[:-1]:
            self._enter(rest[rest.index("-C") + 1])
        if name in LAUNCHERS:
            self._enter_environment(started)
        if name in REMOVING:
            self._add_removed([*dropwhile(_is_prefix, arguments)][1:])
        if program in _NON_READING:
            return
        if name == "tee" and "-a" in rest:
            self.found.note(self.found.logs, rest)
            return
        self.found.note(self.found.outputs, _outputs(name, rest))
        self.found.has_unnamed_files |= _has_unnamed_files(name, rest)
        if program in (".", "source"):
            self._add_scripts(*[path for word in rest[:1] for path in _BELOW_SCRIPT.findall(word) or [word]])
        elif program:
            self._add_program(program)
            if "/" in program and program not in self.found.code:  # The command may be about to make it.
                self._add_path(program)
        if rest[:1] == ["-m"] or name in _TEST_RUNNERS or name in LAUNCHERS:
            self._add_run_modules(program, rest)
        text = self._add_interpreted(started)
        for argument in arguments:
            if argument.text is not text and argument.text is not program:
                self._add_argument(argument)
        self._mentioning += [word for word in started if word is not text and word not in self._parsed]

    def _add_run_modules(self, program: str, arguments: Sequence[str]) -> None:
        """Add what `$PYTHON -m pkg` and `python -m cProfile -m pkg` run, and what the tests of a test runner import."""
        name = os.path.basename(program)
        modules = [module for option, module in pairwise(arguments) if option == "-m"]
        is_python = bool(_PYTHON.fullmatch(name))
        unread = modules[1:] if is_python else modules  # `_add_python` reads the first one.
        for module in unread if is_python or not self._find(program).is_binary else ():
            self._add_module(f"{module}.__main__")
        if not _TEST_RUNNERS.isdisjoint([name, *arguments]):
            for path in self._test_files(arguments):
                self._add_imports(python.of_file(path), os.path.dirname(path))

    def _enter_environment(self, words: Sequence[str]) -> None:
        prefixes = entered_prefixes(words, self._environment)
        if prefixes is not None:
            paths = (path for prefix in prefixes for path in self.found.files(f"{prefix}/bin/python"))
            self._entered_python = next(paths, "")
            self.found.has_unknown_python |= not self._entered_python

    def _test_files(self, arguments: Sequence[str]) -> list[str]:
        entries = [entry for folder in self.found.folders for entry in states.entries_of(folder)]
        for word in dict.fromkeys([*_TEST_FOLDERS, *arguments]):
            for folder in filter(is_own, self.found.resolve(word)):
                entries += islice(states.walk(folder), _MAX_TEST_ENTRIES)
        return [entry.path for entry in entries if _TEST_FILE.fullmatch(entry.name)][:_MAX_SCRIPTS]

    def _add_removed(self, arguments: Sequence[Argument]) -> None:
        """Computed names are left out, because they mostly mean temporary files."""
        for text, pattern in arguments:
            if "$_" not in text and not text.startswith("-"):
                for each in expand_braces(pattern or glob.escape(text), "*"):
                    self.found.note_removed(each)

    def _enter(self, folder: str) -> None:
        if self._script and folder.startswith("$_/.."):  # As in `$(dirname "$0")/..`.
            folder = folder.replace("$_", os.path.dirname(self._script), 1)
        self.found.folders.update(dict.fromkeys(self.found.folders_of(folder)))

    def _add_interpreted(self, words: Sequence[str]) -> str | None:
        """Add what a shell or Python among these words runs. Returns the word that is the text of a shell."""
        for at, word in enumerate(words):
            name = word.rpartition("/")[2]
            if _PYTHON.fullmatch(name):
                self._add_python(words[at + 1 :] if name.startswith("python") else ())
                break
            if name not in SHELLS:
                continue
            for before, text in pairwise(words[at:]):
                if COMMAND_OPTION.fullmatch(before):
                    self.add_shell(text)
                    return text
                if text.startswith("/dev/fd/"):  # It is too long for an argument.
                    self.add_shell(read_text(text))
        return None

    def add_shell(self, text: str) -> None:
        if not isinstance(text, ShellText):
            text = ShellText.of(text, text.replace(HOLE, ""))
        parsed, values = outline(text.source), text.values
        if text.words:
            self.add_call([*map(Argument, text.words)])
        else:
            for call in (*parsed.calls, *parsed.loose_calls):
                self._add_shell_call(call, values)
        for texts in values:
            for value in texts:
                if not self.found.logs or self.found.logs.keys().isdisjoint(self.found.resolve(value)):
                    self._add_argument(Argument(value))
        if self._python:
            for start, end in parsed.documents:
                self._add_imports(python.of_text(text.source[start:end]), "")

    def _add_shell_call(self, call: Call, values: Values) -> None:
        others = [each for word in call.others for each in expand(word, values, self._environment)]
        self._add_assignments([each.text for each in others])
        self._mentioning += [each.text for each in others]
        for operator, word in call.redirections:
            targets = expand(word, values, self._environment)
            if ">>" in operator:
                self.found.note(self.found.logs, [each.text for each in targets])
            elif not operator.endswith("&"):
                others += targets
                if ">" in operator:
                    self.found.note(self.found.outputs, [each.text for each in targets])
        self.add_call([each for word in call.words for each in expand(word, values, self._environment)])
        for argument in others:
            self._add_argument(argument)

    def _add_assignments(self, words: Sequence[str]) -> None:
        for word in words:
            if word.startswith("PYTHONPATH="):
                self.found.replaces_module_path = True
                self._add_roots(word.partition("=")[2].split(":"))

    def _add_program(self, word: str) -> None:
        program = self._find(word)
        self.found.shadows.update(dict.fromkeys(program.shadows))
        for path in [program.path] if program.is_binary else self.found.files(program.path):
            if _PYTHON.fullmatch(path.rpartition("/")[2]):
                self._python = path
                self._entered_python = "" if "/" in word else self._entered_python
            if not self._script or is_own(self._script):
                self.found.programs[path] = None
            if program.is_binary:
                self.found.code[path] = None
            self._add_code(path)
        for name in _IMPLIED.get(word.rpartition("/")[2], ()):
            self._add_path(name)

    def _find(self, word: str) -> _Program:
        return _program(word, self._environment.get("PATH", os.defpath), int(time.monotonic()))

    # --- words ---

    def _add_argument(self, argument: Argument) -> None:
        """A word counts as it is. Unless it is a file, so do its parts, as in `--ref=a.fa,b.fa`."""
        text, pattern = argument
        if (key := (argument, *self.found.folders)) in self._seen or not text:
            return
        self._seen.add(key)
        if not pattern and self._add_staged(text):
            return
        if len(pattern) > _MAX_CASE_PATTERN and text[0] not in "$[":
            self.found.note_pattern(pattern)
        elif self.found.files(text):
            self._add_path(text)
        else:
            self._add_words(text, is_shell=True)
            if not WORD.fullmatch(text):
                self._add_path(text)
                self._add_path(text.partition("=")[2])

    def _add_staged(self, word: str) -> bool:
        """A short way for most words of a step with files, which cannot lead out of its working folder."""
        if len(self.found.folders) > 1 or WORKING_FOLDER not in self._folder or not _PLAIN_NAME.fullmatch(word):
            return False
        path = f"{self._folder}/{word}"
        if ".." in word or _has_script_name(word) or states.access(path, os.X_OK):
            return False
        self.found.paths[path] = None
        return True

    def _add_words(self, text: str, *, is_shell: bool = False) -> None:
        quoted = (double or single for double, single in _QUOTED.findall(text))
        for word in dict.fromkeys([*quoted, *WORD.findall(text)]):
            if word[:1] == "-" and word[2:].startswith(("/", "../")):  # -I/data
                word = word[2:]
            pattern = _VARIABLE.sub("*", word) if is_shell else word
            is_pattern = is_shell and len(word) > _MAX_CASE_PATTERN and word[0] not in "$[" and glob.has_magic(word)
            if is_pattern or _PATTERN.fullmatch(pattern):
                if self.found.outputs.keys().isdisjoint(self.found.resolve(word)):
                    self.found.note_pattern(pattern, is_computed=not glob.has_magic(word))
            elif is_shell or "." in word.strip(".") or "/" in word.strip("/") or self.found.files(word):
                self._add_path(word)
                below = word.partition("/")[2]
                if word[0] in "/$" and self.found.files(below):  # It may follow the folder of the script.
                    self._add_path(below)

    def _add_path(self, word: str) -> None:
        for path in self.found.resolve(word):
            if path in self.found.code:
                continue
            is_executable = is_file(path) and os.access(path, os.X_OK) and read_text(path).startswith("#!")
            if is_executable or (_has_script_name(path) and is_file(path)):
                self._add_code(path)
            else:
                self.found.paths[path] = None
                if word[0] in "/~":
                    self.found.absolute[path] = None

    # --- scripts ---

    def _add_scripts(self, *words: str, is_python: bool = False) -> bool:
        """Returns whether there is any."""
        paths = [path for word in words for path in self.found.files(word)]
        for path in paths:
            self._add_code(path, is_python=is_python)
        return bool(paths)

    def _add_code(self, path: str, *, is_python: bool = False, is_module: bool = False) -> None:
        if path in self.found.code:
            return
        self.found.code[path] = None
        if path.endswith(".ipynb"):
            self._add_roots([self._folder, os.path.dirname(path)])
            for cell in cells_of(path):
                self._add_imports_of_cell(cell)
                self._add_commands_of_cell(cell)
        text = read_text(path) if len(self.found.code) <= _MAX_SCRIPTS else ""
        first_line = text.partition("\n")[0] if text.startswith("#!") else ""
        is_python = is_python or is_module or path.endswith(".py") or "python" in first_line
        if not text and not is_python:
            return
        folders = [os.path.dirname(each) for each in (path, os.path.realpath(path))]
        outer, outer_folders = self._script, self.found.folders
        self._script, self.found.folders = path, outer_folders | dict.fromkeys(folders)  # Only for its own words.
        if is_python:
            if not is_module:
                self._add_roots(folders)
            self._add_python_file(path, first_line, is_module=is_module)
        elif path.endswith((".pl", ".pm")) or "perl" in first_line:
            self._add_scripts(*self._perl_modules(text))
            self._add_words(text)
            self._mentioning.append(text)
        elif path.endswith(SCRIPTS[2:]):
            self._add_words(text)
            self._mentioning += [] if path.endswith(".ipynb") else [text]
        else:
            self.add_shell(text)
        self._script, self.found.folders = outer, outer_folders

    def _perl_modules(self, text: str) -> list[str]:
        """The paths that the modules of a Perl script may have."""
        uses = _PERL_USE.findall(text)
        folders = [".", "lib", "../lib", *filter(None, self._environment.get("PERL5LIB", "").split(":"))]
        for use in [use for use in uses if use.startswith("lib")]:
            folders += [*_BELOW_SCRIPT.findall(use), *(double or single for double, single in _QUOTED.findall(use))]
        names = {name.replace("::", "/"): None for use in uses for name in re.findall(r"[A-Za-z]\w*(?:::\w+)*", use)}
        return [f"{folder}/{name}.pm" for name in names for folder in folders]

    # --- Python ---

    def _add_roots(self, words: Sequence[str]) -> None:
        self._roots.update((path, None) for word in words for path in self.found.folders_of(word) if is_own(path))

    def _add_python(self, arguments: Sequence[str]) -> None:
        """Add what Python runs with these arguments. After `-`, they are the cells of a notebook."""
        option, first, *rest = _after_options(arguments)
        options = arguments[: len(arguments) - len(rest)]
        self.found.replaces_module_path |= any(map(_IGNORES_ENVIRONMENT.fullmatch, options))
        if option in ("c", "m") or first == "-":
            self._add_roots([*self.found.folders])
        self._parsed.update([first] if option else rest if first == "-" else [])
        if option == "m":
            self._add_module(f"{first}.__main__")
        elif option == "c":
            self._add_source(python.of_text(first), "")
        elif first == "-":
            for cell in rest:
                self._is_kernel |= isinstance(cell, Cell)
                self._add_source(python.of_text(cell), "")
                self._add_imports_of_cell(cell)
                if isinstance(cell, Cell):
                    self._add_commands_of_cell(cell)
        if "$_" in first or not (option or self._add_scripts(first, is_python=True)):
            self.found.imports_anything = True

    def _add_python_file(self, path: str, first_line: str, *, is_module: bool) -> None:
        named = [word for word in first_line[2:].split() if _PYTHON.fullmatch(os.path.basename(word))]
        if named and path in self.found.programs:
            self._python = self._find(named[0]).path
        is_unread = path.endswith(tuple(EXTENSION_SUFFIXES)) or len(self.found.code) > _MAX_SCRIPTS
        if is_unread:
            self._add_all_modules()
        else:
            source = python.of_file(path)
            self._add_source(source, os.path.dirname(path))
            if not is_module:  # A module names its package mostly for its logger or its version.
                self._mentioning += _texts_in(source)
        if importer.active is not None and path.startswith(f"{importer.active.folder}/"):
            self.found.has_dynamic_module |= is_unread or python.of_file(path).is_dynamic

    def _add_source(self, source: python.Outline, folder: str) -> None:
        self._add_imports(source, folder)
        texts = _texts_in(source) if source.is_understood else [source.text]
        for text in texts:
            if self.found.files(text):
                self._add_path(text)
            else:
                self._add_words(text)
        for option, module in pairwise(WORD.findall(" ".join(texts))):
            if option == "-m":
                self._add_module(f"{module}.__main__")
        if source.mentions(*_STARTING) or not folder:
            self._mentioning += texts if source.is_understood else []
        self._may_import_any |= source.mentions(*IMPORTING_CALLS)
        if source.is_dynamic and self._python:
            names = [name for name in possible_imports(source) if top_of(name)]
            self.found.outside_imports.update(((self._python, name), None) for name in names)
        if not source.is_understood or source.is_dynamic or "sys.path" in source.text:
            self._add_all_modules()

    def _add_imports_of_cell(self, cell: str) -> None:
        for source in imports_in(cell):
            self._add_imports(source, "")

    def _add_commands_of_cell(self, cell: str) -> None:
        """Only their code counts, because the cell may put any value into their other words."""
        if commands := commands_in(cell):
            reader = _Reader(self._folder, self._environment)
            reader.found.code |= self.found.code  # A notebook may name itself.
            reader.add_commands(commands)
            reader.add_mentioned_packages()
            self.found.outside_imports |= reader.found.outside_imports
            self.found.code |= dict.fromkeys(filter(is_own, reader.found.code))
            for package in reader._packages_with_data:
                self._add_package_data(package)

    def _add_package_data(self, package: str) -> None:
        """A package may read any of its files."""
        if package not in self._packages_with_data:
            self._packages_with_data.add(package)
            self.found.paths |= dict.fromkeys(data_in_package(package))

    def _add_imports(self, source: python.Outline, folder: str) -> None:
        for name in source.imported():
            inside = name.lstrip(".")
            if inside == name:
                self._add_module(name)
            elif folder:
                self._add_module_in([os.path.normpath(folder + "/.." * (len(name) - len(inside) - 1))], inside)

    def _add_module(self, name: str) -> None:
        """A module that is in no known folder may be one of the run, as after `pip install -e`."""
        top = name.partition(".")[0]
        if top in _OF_PACKAGES:
            self._add_path(_OF_PACKAGES[top])
        for root in module_roots() if self._is_kernel else ():  # It prefers these to the files in its folder.
            self._add_package_data(f"{root}/{top}")
        if self._add_module_in([*self._roots], name) or top in sys.stdlib_module_names or top == "meshflow":
            return
        if program := self._likely_python():
            self.found.outside_imports[program, name] = None
        if not self._add_module_in(module_roots(), name) and self._python:
            self.found.packages[self._python, top] = None

    def _likely_python(self) -> str:
        """The one in `PATH` stands in for a Python whose name is computed, as in a Makefile."""
        paths = (self._find(name).path for name in ("python", "python3"))
        return self._entered_python or self._python or next((path for path in paths if path[0] == "/"), "")

    def add_mentioned_packages(self) -> None:
        """Add the editable packages that the command may use without an import statement."""
        program = self._likely_python()
        tops = own_packages(program) if program else set()
        if not tops:
            return
        settings = [path for path in self.found.paths if path.endswith(CONFIGURATIONS) and is_own(path)]
        texts = [*self._mentioning, *map(read_text, settings[:_MAX_SCRIPTS])]
        words = {word for text in texts for word in WORD.findall(text)}
        for name in modules_of_console_scripts(program, words):
            if top_of(name) in tops:
                self._add_module(name)
        if not self._may_import_any and not self.found.imports_anything:
            tops.intersection_update(map(top_of, words))
        for top in sorted(tops):
            folders = [f"{root}/{top}" for root in (*self._roots, *module_roots())]
            for name in modules_in(top, folders + EditableInstalls(program).places_of(top)):
                self._add_module(name)

    def add_editable_modules(self) -> None:
        """Add the modules that are read in place, unless the snapshot has the same. They come last, so that a large
        package does not use up the limit for scripts."""
        if not self.found.outside_imports:
            return
        self._entered_python = ""
        installs_of = cache(EditableInstalls)
        is_as_submitted = cache(EditableInstalls.is_as_submitted)
        modules_of = cache(modules_in_package)
        done: dict[tuple[str, str], None] = {}
        while waiting := [each for each in self.found.outside_imports if each not in done]:
            done |= dict.fromkeys(waiting)
            for program, name in [each for each in waiting if top_of(each[1]) not in ALWAYS_INSTALLED]:
                self._python = program
                installs = installs_of(program)
                paths = installs.files_of(name)
                top = top_of(name)
                for package in installs.places_of(top) if paths else ():
                    self._add_package_data(package)
                if not paths or (submitted_root(top) if self._is_kernel else is_as_submitted(installs, top)):
                    continue
                for path in paths:
                    self._add_code(path, is_module=True)
                if self.found.imports_anything:
                    for path in modules_of(paths[0]):
                        self._add_code(path, is_module=True)

    def _add_module_in(self, roots: Collection[str], name: str) -> bool:
        """Add a module with the packages above it. Returns whether there is any."""
        parts = name.split(".")
        stems = ["/".join([root, *parts[: count + 1]]) for root in roots for count in range(len(parts))]
        paths = [absolute_path(stem + end) for stem in stems for end in MODULE_ENDS if is_file(stem + end)]
        if paths and importer.active is not None:
            for root in [root for root in roots if os.path.dirname(root) == importer.active.folder]:
                self._add_package_data(f"{root}/{parts[0]}")
        for path in paths:
            self._add_code(path, is_module=True)
        return bool(paths)

    def _add_all_modules(self) -> None:
        """Those of the run count by their code, and those in other folders as files."""
        self.found.imports_anything = True
        of_run = (*CodeVersion.active().roots, *(importer.active.origin.roots if importer.active else ()))
        for root in self._roots.keys() - of_run:
            for entry in states.entries_of(root):
                below = states.walk(entry.path) if is_file(f"{entry.path}/__init__.py") else [entry]
                self.found.paths.update((each.path, None) for each in below if each.name.endswith(".py"))
