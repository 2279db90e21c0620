"""The relative paths that a command or a script mentions. They need not exist, because code may ask whether they do.

`commands.py` finds the files that exist on this host. This module reads only text, so its result holds for every host.
"""

import os
import posixpath
import re
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from itertools import dropwhile, pairwise

from meshflow.dependencies.commands import _NON_READING, REMOVING, SHELLS, _is_prefix, _outputs
from meshflow.dependencies.file_history import EXTENDS_TABLE, FileHistory
from meshflow.dependencies.named_files import WORD
from meshflow.dependencies.removals import Removals
from meshflow.dependencies.scripts import _COMMENT, _INTERPRETER, SUFFIXES, UNKNOWN, _joined_paths
from meshflow.dependencies.text_tools import is_text_tool
from meshflow.system.shell_syntax import HOLE, Argument, ShellText, expand, outline

EVERYTHING = "*"
"""The pattern for a listing of the working directory."""

FRAGMENT = re.compile(r"[^\W_]+")
"""A word in a file name."""

Words = tuple[str, ...]
"""A program and its arguments."""

_PLAIN_PROGRAMS = frozenset(
    (
        *(*SHELLS, *_NON_READING, "", ".", ":", "[", "source", "test", "true", "false", "set", "export", "exit", "fi"),
        *("cat", "cp", "mv", "ln", "ls", "touch", "tee", "head", "tail", "wc", "sort", "uniq", "cut", "paste", "tr"),
        *("grep", "sed", "awk", "gzip", "zcat", "sleep", "date", "seq", "rev", "join", "basename", "dirname", "done"),
    )
)
"""These read no settings file in the working directory."""

_MAKING_NO_SCRIPT = frozenset(
    ("", "set", "mkdir", "echo", "export", "cat", "zcat", "head", "tail", "cut", "grep", "tr")
)
"""These only write where their output is redirected."""

_PROGRAM_FOLDERS = ("./", "bin/", "scripts/")
_PYTHON = re.compile(r"python[\d.]*")
_COMPUTED = re.compile(rf"{UNKNOWN}|\$_")
_TEMPLATE_FIELD = re.compile(r"%[\d.]*[sdif]|(?<!\$)\{\w*(?::[\w.]*)?\}")
_ENDING = re.compile(r"\*((?:[_-][\w-]*)?(?:\.[\w-]+)*\.[A-Za-z]\w*)")
_INNER_CALL = re.compile(r"(?<![\w.])([\w.]+)\(([^()\n]{0,250})\)")
_JOINING_CALLS = {"paste0": "", "str_c": "", "string": "", "file.path": "/", "here": "/", "joinpath": "/"}
_WILDCARDS = re.compile(r"(?:[*?]|\[[^\]/]+\])+")
_PATH = re.compile(r"[\w.*@+][^\n\0\"'`$;&|<>={}\\]{0,250}")
_COMPUTED_FILE = re.compile(r"\w[\w.*+-]*\.[A-Za-z]\w*")
"""A name at the top with a fixed start and a suffix, as `gain*.txt`. Other patterns there would match too much."""
_QUOTED = re.compile(r""""([^"\n]*)"|'([^'\n]*)'""")
_SWITCH = re.compile(r"-[uxeBEIOs]+")
"""An option of Python or of a shell that takes no value."""
_IMPORT = re.compile(r"\bimport\b")
_LISTING = re.compile(r"""\b(?:list\.files|dir|dir_ls|readdir|listdir|scandir)\(\s*(?:path\s*=\s*)?(?:["']([^"']*))?""")
_SUFFIX_AT_TOP = re.compile(
    r"""\b(?:list\.files|dir)\(\s*(?:(?:path\s*=\s*)?["']\./?["']\s*,\s*(?:pattern\s*=)?|pattern\s*=)\s*"""
    r"""["'][^"'|]*\.\]?(\w+)\$["']\s*(?:,\s*full\.names\s*=\s*\w+\s*)?\)"""
)
"""As in R's `list.files(pattern = "[.]csv$")`."""
_TEST_IN_CODE = re.compile(
    r"(?:file|dir)[._](?:exists?|test|info)|\b(?:is(?:file|dir|path)|exist|try|tryCatch)\b|\.glob\("
)
_TEST_IN_SHELL = re.compile(r"\s-[efdsrL]\s+\S+\s*(?:\]|&&|;)|2>\s*/dev/null|\|\||\bnullglob\b")

_COMPUTED_TEST_IN_CODE = re.compile(
    r"""\b(?:dir[._]exists\(|isdir\(|(?:file[._]exists|isfile)\((?!\s*(?:[\w.]+\(\s*)?["']))"""
)
_COMPUTED_TEST_IN_SHELL = re.compile(r"""(?:\[|\btest)\s+(?:!\s+)?-[efdsrL]\s+"?\$(?:\{?\w+\}?"?\s|\(|\S*/)""")
"""These leave out a path with a fixed start, or a fixed ending alone, whose files a step gets."""
_FOLDER_NAME = re.compile(r"\bbasename\W{1,6}(?:pwd|PWD|getwd|(?:here::)?here\(\))|\bPWD##")
_RESOLVES_IN_CODE = re.compile(r"\b(?:normalizePath|Sys[.]readlink|path_real|realpath|readlink)\(")
_RESOLVING_PROGRAMS = ("realpath", "readlink")
_RESOLVES_OWN_PATH = re.compile(r"""\b(?:realpath|readlink)(?: +-\S*)* +(?:"?\$\(dirname +)?"?\$\{?(?:0|BASH_SOURCE)""")
_LINK_TESTS = (("-type", "f"), ("-type", "l"))
_DATABASE_SHELLS = ("sqlite3", "duckdb")
_INSISTS = re.compile(r"\b(?:stop|stopifnot|assert|abort|error|die|quit|exit|rm|mkdir|dir[._]create)\b")


@dataclass(slots=True)
class Mentions:
    """Normalized paths from the folder in which a step starts. `*` is a part of a name, and `a/` all below a folder."""

    names: set[str] = field(default_factory=set)
    patterns: set[str] = field(default_factory=set)
    """What the code searches or lists."""
    guesses: set[str] = field(default_factory=set)
    """Patterns for names that the code computes, and words that may be folders."""
    anywhere: set[str] = field(default_factory=set)
    """Patterns that it searches in all folders."""
    top_globs: set[str] = field(default_factory=set)
    """Patterns for its searches in its start folder, of which the code gives only a part."""
    endings: set[str] = field(default_factory=set)
    """What it appends to computed names, as it does for the sidecar of an input."""
    listed: set[str] = field(default_factory=set)
    """The texts in its lists and large tables. As in a configuration file, they may be the files of many steps."""
    written: set[str] = field(default_factory=set)
    history: FileHistory = field(default_factory=FileHistory)
    made_folders: set[str] = field(default_factory=set)
    removed: set[str] = field(default_factory=set)
    """Paths and patterns of the shell, which may have `UNKNOWN` parts."""
    entered: set[str] = field(default_factory=set)
    """The subfolders to which it changes."""
    words: set[str] = field(default_factory=set)
    """The names of programs, long options and packages, among other words."""
    subcommands: set[str] = field(default_factory=set)
    """The first of several arguments of tools, as in `samtools index a.bam`."""
    uses_tools: bool = False
    """Whether it may use a program or package that looks for settings files."""
    started_scripts: list[str] = field(default_factory=list)
    """The scripts that must exist before a command starts."""
    inline_python: set[str] = field(default_factory=set)
    """Code in commands, for `python_mentions.py`."""
    calls: set[Words] = field(default_factory=set)
    """The programs that it starts."""
    started_elsewhere: set[str] = field(default_factory=set)
    """The programs that Python code may start in another folder."""
    follows_names: bool = True
    """Whether it may open the files that another file names."""
    fragments: set[str] = field(default_factory=set)
    """The words in all texts that may be a part of a path."""
    tolerates_missing_files: bool = False
    """Whether it tests for files, lists them, or catches errors."""
    lists_computed_folder: bool = False
    has_optional_file: bool = False
    """Whether code other than Python, whose lookups are observed, goes on without a file whose name it computes."""
    searches_top: bool = False
    """Whether it lists its start folder to choose files there."""
    resolves_links: bool = False
    """Whether it asks for the target of a path, other than that of its own script."""
    uses_folder_name: bool = False
    """Whether it asks for the name of its start folder."""

    def update(self, other: "Mentions") -> None:
        """Add those of a script that the code uses."""
        self.names |= other.names
        self.patterns |= other.patterns
        self.guesses |= other.guesses
        self.anywhere |= other.anywhere
        self.top_globs |= other.top_globs
        self.endings |= other.endings
        self.listed |= other.listed
        self.written |= other.written
        self.history.update(other.history)
        self.made_folders |= other.made_folders
        self.removed |= other.removed
        self.words |= other.words
        self.subcommands |= other.subcommands
        self.inline_python |= other.inline_python
        self.calls |= other.calls
        self.started_elsewhere |= other.started_elsewhere
        self.follows_names |= other.follows_names
        self.uses_tools |= other.uses_tools
        self.fragments |= other.fragments
        self.tolerates_missing_files |= other.tolerates_missing_files
        self.lists_computed_folder |= other.lists_computed_folder
        self.has_optional_file |= other.has_optional_file
        self.searches_top |= other.searches_top
        self.resolves_links |= other.resolves_links
        self.uses_folder_name |= other.uses_folder_name

    def add_path(self, text: str) -> None:
        """Add a text that may be a path or a pattern, and may have `UNKNOWN` parts."""
        self._add_fragments(text)
        if _TEMPLATE_FIELD.search(text):
            self.add_path(_TEMPLATE_FIELD.sub(UNKNOWN, text))
        if "*" in text and not _COMPUTED.search(text):
            if "/" in text or "." in text:
                self.add_pattern(text)
        elif path := _normalized(_COMPUTED.sub("*", text)):
            if "*" not in path:
                self.names.add(path)
            elif "/" in path.partition("*")[0] or _COMPUTED_FILE.fullmatch(path):
                self.guesses.add(_WILDCARDS.sub("*", path))
            elif ending := _ENDING.fullmatch(path):
                self.endings.add(ending[1])

    def add_pattern(self, text: str) -> None:
        """Add a pattern of `glob`. The result may match more files."""
        self._add_fragments(text)
        self.tolerates_missing_files |= bool(_COMPUTED.search(text))
        self.lists_computed_folder |= bool(_COMPUTED.match(text))
        start, is_recursive, rest = text.partition("**")
        if is_recursive:
            name = _WILDCARDS.sub("*", _COMPUTED.sub("*", rest.lstrip("/")))
            if posixpath.normpath(start) == "." and "." in name and _normalized(name) == name:
                self.anywhere.add(name)
                self.patterns.add(EVERYTHING)
            else:
                self.add_listing(posixpath.dirname(start))
        elif _COMPUTED.search(text):
            self.add_path(_WILDCARDS.sub(UNKNOWN, text))
            pattern = _normalized(_WILDCARDS.sub("*", _COMPUTED.sub("*", text)))
            if "/" not in pattern and "." in pattern:
                self.top_globs.add(pattern)
        elif path := _normalized(_WILDCARDS.sub("*", text)):
            (self.patterns if "*" in path else self.names).add(path)

    def add_listing(self, folder: str) -> None:
        """Add a folder that the code lists."""
        if posixpath.normpath(folder) == ".":
            self.patterns.add(EVERYTHING)
            self.searches_top = True
        elif _COMPUTED.search(folder) or "*" in folder:
            self.add_pattern(f"{folder}/*")
        elif path := _normalized(folder):
            self.patterns.add(f"{path}/")

    def _add_fragments(self, text: str) -> None:
        if " " not in text:
            self.fragments.update(FRAGMENT.findall(_COMPUTED.sub("/", text)))

    def add_text(self, text: str) -> None:
        """Add the strings in code of which the grammar is not known."""
        text = _COMMENT.sub("", text)
        self.words.update(WORD.findall(text))
        for path in [*(double or single for double, single in _QUOTED.findall(text)), *_joined_paths(text)]:
            self.add_path(path)
        for path in _concatenations(text):
            self.add_path(path)
        for listing in _LISTING.finditer(text):
            if by_suffix := _SUFFIX_AT_TOP.match(text, listing.start()):
                self.top_globs.add(f"*.{by_suffix[1]}")
            elif listing[1] is not None or text.startswith((")", "pattern"), listing.end()):
                self.add_listing(listing[1] or ".")
            else:
                self.add_listing(UNKNOWN)
                self.has_optional_file = True
        self.tolerates_missing_files |= bool(_TEST_IN_CODE.search(text))
        self.has_optional_file |= _has_optional_file(_COMPUTED_TEST_IN_CODE, text)
        self.resolves_links |= bool(_RESOLVES_IN_CODE.search(text))
        self.uses_folder_name |= bool(_FOLDER_NAME.search(text))
        self.history.add_r_code(text)


class CommandMentions:
    """Reads the commands of one step, or one shell script."""

    def __init__(self, folder: str = ".") -> None:
        """The commands start in this relative `folder`."""
        self.found = Mentions(follows_names=False)
        self._folders = [folder]
        self._is_predictable = True
        """Whether no command so far may have made a script, or changed to a folder that is not known."""
        self._has_subshell = False
        self._own_paths = 0
        """How many of the further calls that resolve a path are for the script itself."""

    def read(self, commands: Iterable[str | Sequence[str]]) -> Mentions:
        """The mentions of these texts for the shell, or lists of arguments."""
        for command in commands:
            del self._folders[1:]  # Each has its own shell.
            if isinstance(command, str):
                self._add_shell(command)
            else:
                self._add_call([*map(Argument, command)])
        return self.found

    def _add_shell(self, text: str) -> None:
        if not isinstance(text, ShellText):
            text = ShellText.of(text, text.replace(HOLE, ""))
        if text.words:
            self._add_call([*map(Argument, text.words)])
            return
        self.found.tolerates_missing_files |= bool(_TEST_IN_SHELL.search(text.source))
        self.found.has_optional_file |= _has_optional_file(_COMPUTED_TEST_IN_SHELL, text.source)
        self.found.uses_folder_name |= bool(_FOLDER_NAME.search(text.source))
        self._own_paths += len(_RESOLVES_OWN_PATH.findall(text.source))
        self._has_subshell |= any(sign in text.source for sign in "(`")
        parsed = outline(text.source)
        removed = Removals(text) if any(name in text.source for name in REMOVING) else None
        for call in (*parsed.calls, *parsed.loose_calls):
            if removed is not None:
                self._add_removed(removed.of(call))
            for operator, word in call.redirections:
                for target in expand(word, text.values, {}):
                    if ">" in operator:
                        self._add_written(target.text, is_appended=">>" in operator)
                    elif operator == "<":
                        self._add_argument(target)
            for word in call.others:
                for argument in expand(word, text.values, {}):
                    self._add_argument(argument)
            self._add_call([each for word in call.words for each in expand(word, text.values, {})])
        for start, end in parsed.documents:
            self._add_inline_code(text.source[start:end])

    def _add_call(self, arguments: Sequence[Argument]) -> None:
        program, *rest = [each.text for each in dropwhile(_is_prefix, arguments)] or [""]
        name = os.path.basename(program)
        operands = [word for word in rest if not word.startswith("-")]
        self.found.follows_names |= not is_text_tool([each.text for each in arguments])
        self.found.words.add(name)
        self.found.words.update(word.partition("=")[0] for word in rest if word.startswith("--"))
        self._add_started_script(program, rest)
        is_own_python = _PYTHON.fullmatch(name) and "-m" not in rest[:2]  # Its imports tell.
        self.found.uses_tools |= not (name in _PLAIN_PROGRAMS or is_own_python)
        if name not in _PLAIN_PROGRAMS and len(rest) > 1:
            self.found.subcommands.add(rest[0])
        if name in ("cd", "pushd") and operands:
            self._folders.append(operands[0])
            if not _COMPUTED.search(operands[0]) and (entered := _normalized(operands[0])):
                self.found.entered.add(entered)
        if name == "mkdir":
            for word in operands:
                self._add_written(word)
                self.found.made_folders.update(self._located(word))
        if name in REMOVING:
            self.found.removed.update(path for word in operands for path in self._located(word))
            for word in operands:
                self.found.history.remove(self._path_of(word))
        if name in _NON_READING:
            return
        self.found.calls.add((program, *rest))
        if name == "ls" and operands in ([], ["."]):
            self.found.add_listing(self._folders[-1])
        elif "." in operands and self._folders[-1] == ".":  # It may be the target, as in `cp a .`.
            self.found.patterns.add(EVERYTHING)
        elif "." in operands:
            self.found.add_listing(self._folders[-1])
        if name in ("ls", "find") and operands and _COMPUTED.match(operands[0]):
            self.found.add_listing(UNKNOWN)
        if name == "find" and operands[:1] == ["."]:
            for option, pattern in pairwise(rest):
                if option == "-name":
                    self.found.add_pattern(posixpath.join(self._folders[-1], "**", pattern))
        self._add_file_uses(name, rest, operands)
        for word in _outputs(name, rest):
            self._add_written(word, is_appended=name == "tee" and "-a" in rest and word in operands)
        if name in SHELLS and "-c" in rest[:-1]:
            self._add_shell(rest[rest.index("-c") + 1])
            return
        for argument in arguments:
            if argument.text is not program or "/" in program:
                self._add_argument(argument)

    def _add_file_uses(self, name: str, rest: list[str], operands: list[str]) -> None:
        paths = [*map(self._path_of, operands)]
        if name in _RESOLVING_PROGRAMS and self._own_paths:
            self._own_paths -= 1
        elif name in _RESOLVING_PROGRAMS:
            self.found.resolves_links |= not all(word.endswith(SUFFIXES) for word in operands)
        elif name == "find":
            self.found.resolves_links |= "-L" not in rest and any(each in _LINK_TESTS for each in pairwise(rest))
        elif name in _DATABASE_SHELLS and EXTENDS_TABLE.search(" ".join(rest)) and paths:
            self.found.history.append(paths[0])
        elif name in ("[", "[[", "test"):
            for path in paths:
                if UNKNOWN not in path:  # Variables cannot be told apart.
                    self.found.history.look_for(path)
        elif name in ("cp", "mv"):
            for path in paths[:-1]:
                if UNKNOWN not in path:
                    self.found.history.look_for(path)
        elif name == "ls":
            for path in paths:
                self.found.history.look_into(posixpath.dirname(path) if "*" in path else path)

    def _add_started_script(self, program: str, arguments: list[str]) -> None:
        if os.path.basename(program) == "uv" and arguments[:1] == ["run"] and arguments[1:]:
            program, *arguments = ["python", *arguments[1:]] if arguments[1].endswith(".py") else arguments[1:]
        started = _started_script(program, arguments)
        script = started and _normalized(_COMPUTED.sub("*", posixpath.join(self._folders[-1], started)))
        is_known = script and not _WILDCARDS.search(script) and not script.startswith("../")
        if self._is_predictable and is_known and script not in self.found.written:
            self.found.started_scripts.append(script)
        if program == "cd":
            is_plain = len(arguments) == 1 and _normalized(arguments[0]) and not _COMPUTED.search(arguments[0])
            self._is_predictable &= bool(is_plain) and len(self._folders) == 1 and not self._has_subshell
        else:
            self._is_predictable &= os.path.basename(program) in _MAKING_NO_SCRIPT

    def _add_argument(self, argument: Argument) -> None:
        text = argument.text
        self.found.follows_names |= bool(_COMPUTED.search(text))
        if not _PATH.fullmatch(_COMPUTED.sub("*", text)) or " " in text or "(" in text:
            self._add_inline_code(text)
        for folder in self._folders:
            if argument.pattern:
                self.found.add_pattern(posixpath.join(folder, text))
                continue
            for word in {text, *re.split("[=,]", text)} - {""}:
                path = posixpath.join(folder, word)
                self.found.add_path(path)
                if (tree := _normalized(path)) and "*" not in tree and not _COMPUTED.search(tree):
                    (self.found.patterns if word.endswith("/") else self.found.guesses).add(f"{tree}/")

    def _add_inline_code(self, text: str) -> None:
        self.found.add_text(text)
        if _IMPORT.search(text):
            self.found.inline_python.add(text)

    def _add_written(self, word: str, *, is_appended: bool = False) -> None:
        if is_appended:
            self.found.history.append(self._path_of(word))
        else:
            self.found.history.write(self._path_of(word))
        self.found.written.update(self._located(word))

    def _add_removed(self, words: Sequence[str]) -> None:
        paths = (posixpath.join(folder, word) for folder in self._folders for word in words)
        self.found.removed.update(posixpath.normpath(_COMPUTED.sub(UNKNOWN, path)) for path in paths)

    def _path_of(self, word: str) -> str:
        return _COMPUTED.sub(UNKNOWN, posixpath.join(self._folders[-1], word))

    def _located(self, word: str) -> list[str]:
        return [_normalized(posixpath.join(folder, word)) for folder in self._folders]


def is_plain_program(word: str) -> bool:
    """Whether this program opens only the files that its command or its script names."""
    name = os.path.basename(word)
    return name in _PLAIN_PROGRAMS or bool(_INTERPRETER.fullmatch(name))


def _has_optional_file(test: re.Pattern[str], text: str) -> bool:
    """Whether the code has such a test, and neither gives up nor makes a folder in that line or its block."""
    for line, following in pairwise([*text.splitlines(), ""]):
        block = following if line.rstrip().endswith(("{", "then")) else ""
        if test.search(line) and not _INSISTS.search(f"{line} {block}"):
            return True
    return False


def _started_script(program: str, arguments: Sequence[str]) -> str:
    """The script behind the switches of an interpreter, or the program if it is a script; empty: neither is known."""
    name = os.path.basename(program)
    if name in ("awk", "gawk") and arguments[:1] == ["-f"]:
        return "".join(word for word in arguments[1:2] if word.endswith(".awk"))
    if not _INTERPRETER.fullmatch(name):
        return (
            program if program.startswith(_PROGRAM_FOLDERS) or ("/" in program and program.endswith(SUFFIXES)) else ""
        )
    words = [word for word in arguments if not word.startswith("--")]
    if name in SHELLS or _PYTHON.fullmatch(name):
        words = [*dropwhile(_SWITCH.fullmatch, words)]
    return words[0] if words and words[0].endswith(SUFFIXES) else ""


def _concatenations(text: str) -> list[str]:
    """The values of calls such as `file.path("data", paste0(name, ".csv"))`, with `UNKNOWN` parts."""
    found: list[str] = []

    def evaluate(call: re.Match[str]) -> str:
        if call[1] not in _JOINING_CALLS:
            return "value"
        literals = [_QUOTED.fullmatch(argument.strip()) for argument in call[2].split(",")]
        found.append(_JOINING_CALLS[call[1]].join(each[0][1:-1] if each else UNKNOWN for each in literals))
        return f'"{found[-1]}"'

    call_count = 1
    while call_count:
        text, call_count = _INNER_CALL.subn(evaluate, text)
    return found


def _normalized(text: str) -> str:
    """Empty: the text is no relative path."""
    path = posixpath.normpath(text)
    return path if _PATH.fullmatch(path) and path.strip("./") else ""
