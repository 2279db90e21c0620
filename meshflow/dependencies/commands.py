"""The coarse rule for programs that a task starts, which cannot be observed: they use all that their command names.

These are the program itself, and the files and folders among the words of the command. If such a file is a script or a
list of files, its own words count too. So do files whose names only add suffixes to a word, as indexes do.
"""

import glob
import os
import re
import shlex
import stat
import sys
import time
from bisect import bisect
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import cache, lru_cache
from itertools import islice
from string import Template
from typing import NamedTuple

from meshflow.dependencies import states
from meshflow.dependencies.paths import dependency_name
from meshflow.protocol.dependencies import FILE, FOLDER
from meshflow.system import file_times

_SCRIPTS = (
    *(".sh", ".bash", ".py", ".R", ".r", ".jl", ".m", ".pl", ".pm"),
    *(".rb", ".js", ".awk", ".mk", ".ipynb", ".gp", ".tcl"),
)
SHELLS = ("sh", "bash", "dash", "zsh", "ksh")
_WRAPPERS = ("exec", "env", "nice", "time", "timeout", "nohup", "xargs", "then", "do", "else", "if", "!", "{")
"""After one of these words, the name of a program follows."""
_NON_READING = ("cd", "mkdir", "rm", "rmdir", "echo", "printf", "pushd")
"""The content of what these commands name makes no difference."""
_IMPLIED = {"make": ("Makefile", "makefile", "GNUmakefile"), "snakemake": ("Snakefile",)}

_APPENDED = re.compile(r"""(?:>>|\btee -a )\s*("[^"]*"|'[^']*'|[^\s;&|()]+)""")
_OUTPUT = re.compile(
    r"""(?:>|\s-o\s|\s--?(?:out|dest|log)[\w-]*[\s=]|\bof="""
    r"""|\b(?:tee|touch)\s|(?:^|[\s;&|/])(?:cp|mv|rsync)\s[^;&|\n]*\s)"""
    r"""\s*("[^"]*"|'[^']*'|[^\s;&|()]+)"""
)
_COMMAND = re.compile(r"[^;&|()`\n]+")
_QUOTED = re.compile(r""""([^"\n]+)"|'([^'\n]+)'""")
_WORD = re.compile(r"""[^\s"'`;&|()<>=,:{}\\]+""")
_ABSOLUTE = re.compile(r"/(?<![\w./]/)[\w.]")
_GUARD = re.compile(r"_meshflow_save\(\) .*? URG;")
"""What `tasks/pipes.py` puts before a command."""
_VALUE = re.compile(r"_meshflow_\d+=(\w[\w./-]*); ")
"""What `tasks/shell_template.py` puts before a command, for a simple value."""
_VARIABLE = re.compile(r"\$\w+")
_PATTERN = re.compile(r"(?:[\w~/.][\w./*-]*)?\*[\w*-]*\.[A-Za-z]\w*|[\w~/.][\w./-]*/[\w-]*\*")
"""`raw/*.txt` or `raw/*`, but no product."""
_PROGRAM = re.compile(r"\w[\w.+-]*")
_PYTHON = re.compile(r"python[\d.]*|ipython|jupyter.*|papermill|.*\.py")
_IMPORTED = re.compile(r"(?:import|from) +\.*([\w.]+)")
_IMPORT_LINE = re.compile(r"\b(?:import|from) +([\w., ]+)")
_RUN_MODULE = re.compile(r"""\s-[A-Za-z]?m[ '"]*([A-Za-z_$][\w{}]*)""")
_PYTHON_PATH = re.compile(r"""\bPYTHONPATH=("[^"]*"|'[^']*'|[^\s;&|]+)""")
_SOURCED = re.compile(r"""(?:^|[;&|{(]|\b(?:then|do|else))[ \t]*(?:\.|source)[ \t]+([^;&|\n#]+)""", re.MULTILINE)
_PERL_USE = re.compile(r"\b(?:use|require) +([^;]{1,200});")
_BELOW_SCRIPT = re.compile(r"""(?:[)}`]|\$[\w:]+)"?/([\w./-]+)""")
"""A path that follows the folder of a script."""

_MAX_SCRIPT_BYTES = 256 * 1024
_MAX_SCRIPTS = 200
_MAX_CASE_PATTERN = 3
"""A shorter pattern, such as `-*`, is rather one of `case`."""
_MAX_FOLLOWED = 100
_LISTS = (".txt", ".list", ".lst", ".fofn", ".tsv", ".csv", ".yaml", ".yml", ".json", ".toml", ".ini", ".cfg")
_SAMPLED_WORDS, _MAX_LISTED = 40, 10_000
"""A text is a list of files if one of its first words names a file."""

_programs_by_shape: dict[tuple[object, ...], tuple["CommandPaths", list[str]]] = {}
"""With the texts that it names in its working folder. Reading a command takes a fifth of the time of a short step."""


class CommandPaths(NamedTuple):
    """What a command names, as absolute paths."""

    paths: dict[str, None]
    """Files and folders that it may read or write. They need not exist."""
    code: dict[str, None]
    """Programs and scripts."""
    patterns: dict[str, None]
    """Patterns of the shell."""
    logs: dict[str, None]
    """Files to which it appends."""
    outputs: dict[str, None]
    """Paths of which the command shows that it writes them."""
    absolute: dict[str, None]
    """Those of `paths` that it spells out, so that their absence counts too."""
    shadows: dict[str, None]
    """The free places in `PATH` where a new program would be found before one that it starts."""


def has_python(referenced: CommandPaths) -> bool:
    """Whether the command starts Python, which may import any module of the run."""
    return any(map(is_python, referenced.code))


@lru_cache(maxsize=256)
def is_python(path: str) -> bool:
    """Whether this is Python, or a script or program for it."""
    return bool(_PYTHON.fullmatch(os.path.basename(path)))


@lru_cache(maxsize=256)
def is_interpreter(path: str) -> bool:
    """Whether this program is a shell or Python, which differ between hosts without any effect."""
    return os.path.basename(path) in SHELLS or is_python(path)


def parse_command(arguments: Sequence[str], folder: str, environment: Mapping[str, str]) -> CommandPaths:
    """What the command with these arguments names, if it starts in this folder with these variables."""
    shape = _shape(arguments, folder, environment)
    programs, texts = _programs_by_shape.get(shape, (None, ()))
    if programs is not None and not any(_absolute_words(folder + name) for name in texts):
        return programs
    reader = _read_command(arguments, folder, environment)
    if shape and reader.names_only_programs():
        _programs_by_shape.clear()
        values = {f"/{value}" for value in _VALUE.findall(arguments[2])}  # `_shape` looks at these.
        names = (path.removeprefix(folder) for path in reader.staged_texts())
        texts = [name for name in names if name not in values or name[1:] in str(shape[1])]
        programs = CommandPaths({}, reader.referenced.code, {}, {}, {}, {}, reader.referenced.shadows)
        _programs_by_shape[shape] = programs, texts
    return reader.referenced


def _shape(arguments: Sequence[str], folder: str, environment: Mapping[str, str]) -> tuple[object, ...]:
    """What the commands of the instances of a step have in common within one second: all but the values that can only
    lead to data in their working folders. Empty for other commands."""
    if len(arguments) != 3 or arguments[1] != "-c" or "/meshflow-step-" not in folder:
        return ()

    def without_data(found: re.Match[str]) -> str:
        path = f"{folder}/{found[1]}"
        if ".." in found[1] or _has_script_name(path):
            return found[0]
        return found[0] if os.access(path, os.F_OK) and (os.access(path, os.X_OK) or _absolute_words(path)) else ""

    return arguments[0], _VALUE.sub(without_data, arguments[2]), *environment.items(), int(time.monotonic())


def _has_script_name(path: str) -> bool:
    return path.endswith(_SCRIPTS) or path.lower().endswith(("makefile", "snakefile"))


def _read_command(arguments: Sequence[str], folder: str, environment: Mapping[str, str]) -> "_CommandParser":
    reader = _CommandParser(folder, environment)
    is_shell = os.path.basename(arguments[0]) in SHELLS
    reader.add_program(arguments[0])
    for argument in arguments[1:]:
        if is_shell and argument.startswith("/dev/fd/"):  # A command that is too long for an argument.
            with suppress(OSError), open(argument, "rb") as file:
                reader.add_text(os.fsdecode(file.read() if file.seekable() else b""), is_shell=True)
            continue
        reader.add_path(argument)
        reader.add_text(argument, is_shell=is_shell)
    reader.add_outputs(shlex.join(arguments))
    reader.add_modules(" ".join(arguments))
    reader.add_related()
    return reader


def _sourced_files(text: str) -> list[str]:
    """The paths that a shell script reads with `.` or `source`."""
    return [name for rest in _SOURCED.findall(text) for name in _BELOW_SCRIPT.findall(rest) or _WORD.findall(rest)[:1]]


def imported_names(text: str) -> list[str]:
    """The top modules and packages that a text may import."""
    words = (word for line in _IMPORT_LINE.findall(text) for word in line.replace(",", " ").split())
    return [name for word in words if (name := word.partition(".")[0])]


def _absolute_words(path: str) -> list[str]:
    """The absolute paths in a file that may be a list of files."""
    text = _read_list(path) if path.endswith(_LISTS) else ""
    return [word for word in _WORD.findall(text) if word[0] == "/"] if "/" in text and _ABSOLUTE.search(text) else []


def _read_list(path: str) -> str:
    """The content of a small text file with a slash in it; empty for all others. Most are read only once."""
    try:
        found = states.status(path)
        if not stat.S_ISREG(found.st_mode) or found.st_size > _MAX_SCRIPT_BYTES:
            return ""
        file = os.open(path, os.O_RDONLY | os.O_NONBLOCK)
        try:
            data = os.read(file, _MAX_SCRIPT_BYTES)
        finally:
            os.close(file)
    except OSError:
        return ""
    return os.fsdecode(data) if b"/" in data and b"\0" not in data else ""


def read_text(path: str) -> str:
    """The content of a small text file; empty for all others."""
    with suppress(OSError):
        found = states.status(path)
        if stat.S_ISREG(found.st_mode) and found.st_size <= _MAX_SCRIPT_BYTES:
            return _text_of(path, file_times.identity(path, found))
    return ""


@lru_cache(maxsize=64)
def _text_of(path: str, _identity: object) -> str:
    with open(path, "rb", buffering=0) as file:
        return "" if b"\0" in (data := file.read()) else os.fsdecode(data)


class _CommandParser:
    def __init__(self, folder: str, environment: Mapping[str, str]) -> None:
        self.referenced = CommandPaths({}, {}, {}, {}, {}, {}, {})
        self._folders = {folder: None}
        """All folders from which a relative path may start."""
        self._environment = environment

    def names_only_programs(self) -> bool:
        """Whether all that counts are installed programs, which are no scripts."""
        paths, code, *others, _ = self.referenced
        is_plain = len(self._folders) == 1 and not any(map(read_text, code))
        is_installed = not any(dependency_name(path) or "/meshflow-" in path for path in code)
        return (
            is_plain and is_installed and not any(dependency_name(path) for each in (paths, *others) for path in each)
        )

    def staged_texts(self) -> list[str]:
        """What it names in the working folder of a step, and may be a list of files."""
        return [path for path in self.referenced.paths if path.endswith(_LISTS) and "/meshflow-step-" in path]

    def _which(self, name: str) -> str:
        """The path of a program, or else its name. Notes the places before it."""
        for folder in self._environment.get("PATH", os.defpath).split(":"):
            kind = states.kind_of(states.status_of(path := f"{folder or '.'}/{name}"))
            if kind == FILE and os.access(path, os.X_OK):
                return path
            if not kind and path[0] == "/" and _PROGRAM.fullmatch(name):
                self.referenced.shadows.update(dict.fromkeys(filter(dependency_name, [os.path.normpath(path)])))
        return name

    def add_program(self, word: str) -> None:
        if "/" not in word:
            word = self._which(word)
        for path in self._resolve(word):
            if states.kind_of(states.status_of(path)) == FILE:
                self._add_code(path)
        for name in _IMPLIED.get(os.path.basename(word), ()):
            self.add_path(name)

    def add_path(self, word: str) -> None:
        for path in self._resolve(word):
            is_script = _has_script_name(path) or (os.access(path, os.X_OK) and read_text(path).startswith("#!"))
            if is_script and states.kind_of(states.status_of(path)) == FILE:
                self._add_code(path)
            else:
                self.referenced.paths[path] = None
                if word[0] in "/~":
                    self.referenced.absolute[path] = None

    def add_text(self, text: str, *, is_shell: bool) -> None:
        if not is_shell:
            self._add_words(text)
            for module in _IMPORTED.findall(text):
                for end in (".py", "/__init__.py"):
                    self._add_if_file(module.replace(".", "/") + end)
            return
        text = _GUARD.sub("", text)
        text = re.sub(r"\$\{(\w+)\}", r"$\1", Template(text).safe_substitute(self._environment))
        self.add_outputs(text)
        for word in _APPENDED.findall(text):
            self.referenced.logs.update(dict.fromkeys(self._resolve(word.strip("\"'"))))
        for command in _COMMAND.findall(_APPENDED.sub("", text)):
            words = [word.strip("\"'") for word in command.split() if "=" not in word]
            first, *others = [word for word in words if word not in _WRAPPERS and word[:1] not in "-0123456789"] or [""]
            if first in ("cd", "pushd") and others:
                self._folders |= dict.fromkeys(self._resolve(others[0]))
            if first in _NON_READING:
                command = command.partition(">")[2]
            elif first and not first.startswith("#"):
                self.add_program(first)
            self._add_words(command, has_patterns=True)

    def add_outputs(self, text: str) -> None:
        for word in _OUTPUT.findall(text):
            self.referenced.outputs.update(dict.fromkeys(self._resolve(word.strip("\"'"))))

    def add_modules(self, command: str) -> None:
        """Add the modules that Python finds through `PYTHONPATH` or `-m`. A package counts as a whole."""
        scripts = [path for path in self.referenced.code if dependency_name(path) or "/meshflow-step-" in path]
        text = "\n".join([command, *map(read_text, scripts)])
        lists = [self._environment.get("PYTHONPATH", ""), *(each.strip("\"'") for each in _PYTHON_PATH.findall(text))]
        started = _RUN_MODULE.findall(text)
        roots = [path for each in lists for word in each.split(":") for path in self._resolve(word)]
        roots = [*filter(dependency_name, dict.fromkeys([*roots, *(self._folders if started else ())]))]
        if not roots:
            return
        if any(name[0] == "$" for name in started):
            started += [value.partition(".")[0] for value in _VALUE.findall(command)]
        names, seen = [*started, *imported_names(text)], {"meshflow"}
        for name in names:
            for root in roots if name not in seen else ():
                is_package = "/" not in name and states.kind_of(states.status_of(f"{root}/{name}")) == FOLDER
                below = islice(states.walk(f"{root}/{name}"), _MAX_LISTED) if is_package else ()
                for path in (f"{root}/{name}.py", *(entry.path for entry in below)):
                    if path.endswith(".py") and self._is_file(path):
                        self._add_code(path)
                        names += imported_names(read_text(path))
            seen.add(name)

    def add_related(self) -> None:
        """Add the files to which the named ones lead."""
        for words in map(_absolute_words, self.staged_texts()):
            self._add_listed(words)
        if not any(map(dependency_name, self.referenced.paths)):  # As for most steps with files.
            return
        names = cache(lambda folder: [entry.name for entry in states.entries_of(folder)])
        for path in list(self.referenced.paths)[:_MAX_FOLLOWED]:
            if not dependency_name(path):
                continue
            folder, start = os.path.dirname(path), f"{os.path.basename(path)}."
            for name in islice(names(folder), bisect(names(folder), start), None):
                if not name.startswith(start):
                    break
                if not name.endswith(_SCRIPTS):
                    self.referenced.paths[f"{folder}/{name}"] = None
            if path.endswith(_LISTS) and 0 < len(words := _WORD.findall(read_text(path))) <= _MAX_LISTED:
                self._folders[folder] = None
                self._add_listed(words)

    def _add_listed(self, words: Sequence[str]) -> None:
        if len(words) <= _MAX_LISTED and any(map(self._is_file, words[:_SAMPLED_WORDS])):
            self.referenced.paths.update((each, None) for word in words for each in self._resolve(word))
            self.referenced.absolute.update((os.path.normpath(word), None) for word in words if word[0] == "/")

    def _is_file(self, word: str) -> bool:
        return any(states.kind_of(states.status_of(path)) == FILE for path in self._resolve(word))

    def _add_words(self, text: str, *, has_patterns: bool = False) -> None:
        quoted = (double or single for double, single in _QUOTED.findall(text))
        for word in dict.fromkeys([*quoted, *_WORD.findall(text)]):
            word = word[2:] if word[:1] == "-" and word[2:3] == "/" else word  # -I/data
            pattern = _VARIABLE.sub("*", word) if has_patterns else word
            if _PATTERN.fullmatch(pattern) or (
                has_patterns and len(word) > _MAX_CASE_PATTERN and word[:1] not in "$[" and glob.has_magic(word)
            ):
                written = dict.fromkeys(self._resolve(word)).keys() & self.referenced.outputs.keys()
                self.referenced.patterns.update({} if written else dict.fromkeys(self._resolve(pattern)))
            elif "." in word.strip(".") or "/" in word.strip("/"):
                self.add_path(word)
                if word.startswith(("/", "$")):  # It may follow a variable with the folder of the script.
                    self._add_if_file(word.partition("/")[2])
            elif has_patterns:
                self.add_path(word)
            else:
                self._add_if_file(word)

    def _add_if_file(self, word: str) -> None:
        if self._is_file(word):
            self.add_path(word)

    def _add_code(self, path: str) -> None:
        if path in self.referenced.code:
            return
        self.referenced.code[path] = None
        if len(self.referenced.code) <= _MAX_SCRIPTS and (text := read_text(path)):
            if "python" in text.partition("\n")[0]:
                self.add_program(sys.executable)
            self._folders |= dict.fromkeys(map(os.path.dirname, (path, os.path.realpath(path))))
            is_perl = path.endswith((".pl", ".pm")) or "perl" in text.partition("\n")[0]
            is_shell = not path.endswith(_SCRIPTS[2:])
            for name in self._perl_modules(text) if is_perl else _sourced_files(text) if is_shell else ():
                for each in filter(self._is_file, self._resolve(name)):
                    self._add_code(each)
            self.add_text(text, is_shell=is_shell)

    def _perl_modules(self, text: str) -> list[str]:
        """The paths that the modules of a Perl script may have."""
        uses = _PERL_USE.findall(text)
        folders = [".", "lib", "../lib", *filter(None, self._environment.get("PERL5LIB", "").split(":"))]
        for use in [use for use in uses if use.startswith("lib")]:
            folders += [*_BELOW_SCRIPT.findall(use), *(double or single for double, single in _QUOTED.findall(use))]
        names = {name.replace("::", "/"): None for use in uses for name in re.findall(r"[A-Za-z]\w*(?:::\w+)*", use)}
        return [f"{folder}/{name}.pm" for name in names for folder in folders]

    def _resolve(self, word: str) -> list[str]:
        word = os.path.expanduser(word) if word[:1] == "~" else word
        if word.strip("./") and "\0" not in word and len(word) < 4096:
            if word[0] == "/":
                return [os.path.normpath(word)]
            return [os.path.normpath(f"{folder.rstrip('/')}/{word}") for folder in self._folders]
        return []
