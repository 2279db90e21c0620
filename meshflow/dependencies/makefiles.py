"""The paths that a call of `make` mentions through the rules for its goals (`mentions.py`).

Plain variables, `wildcard` and `include` are evaluated. Other functions give unknown values, and both branches of a
condition count. The targets of rules count as written, so that no step starts from an old one.
"""

import posixpath
import re
from collections.abc import Sequence
from dataclasses import dataclass, field

from meshflow.dependencies.mentions import CommandMentions, Mentions
from meshflow.dependencies.named_files import read_text
from meshflow.dependencies.scripts import UNKNOWN

_PROGRAMS = ("make", "gmake")
_DEFAULT_FILES = ("GNUmakefile", "makefile", "Makefile")

_FILE_OPTIONS = ("-f", "--file", "--makefile")
_FOLDER_OPTIONS = ("-C", "--directory")
_MAX_DEPTH = 8
_MAX_LINE = 100_000
_DOLLAR = "\0"
_STEM = "%"
_ASSIGNMENT = re.compile(r"(?:(?:export|override)\s+)*([\w.-]+)\s*(:{0,2}|[?+!])=\s*(.*)")
_VARIABLE = re.compile(r"(?:\$[({]|\$\$)([A-Z]\w*)")
_INCLUDE = re.compile(r"[-s]?include\s+(.*)")
_RULE = re.compile(r"([^:=]+)::?([^=]*)")
_REFERENCE = re.compile(r"\$(?:\(([^()$]*)\)|\{([^{}$]*)\}|([^({]))")


@dataclass(slots=True)
class _Rule:
    prerequisites: list[str]
    recipe: list[str] = field(default_factory=list)


def add_makefiles(mentions: Mentions, project: str) -> None:
    """Add what the calls of `make` among the mentions use in this folder."""
    for program, *arguments in sorted(mentions.calls):
        if posixpath.basename(program) in _PROGRAMS:
            mentions.update(_MakeCall(project, arguments).mentions())


def files_of(call: Sequence[str], project: str) -> list[str]:
    """The absolute paths of the makefiles that a program with its arguments reads; none if it is not `make`."""
    return _MakeCall(project, call[1:]).paths() if posixpath.basename(call[0]) in _PROGRAMS else []


def variables_of(words: Sequence[str], folder: str) -> set[str]:
    """Those that the calls of `make` in a command take from their environment."""
    calls = CommandMentions().read([words]).calls
    makes = (_MakeCall(folder, call[1:]) for call in calls if posixpath.basename(call[0]) in _PROGRAMS)
    return {name for make in makes for name in make.open_variables()}


class _MakeCall:
    def __init__(self, project: str, arguments: Sequence[str]) -> None:
        self._project = project
        self._folder = "."
        self._goals: list[str] = []
        self._given: dict[str, str] = {}
        self._variables: dict[str, str] = {}
        self._fixed: set[str] = set()
        """The variables whose values ignore the environment."""
        self._rules: dict[str, list[_Rule]] = {}
        self._files: list[str] = []
        self._commands: list[str] = []
        """Those that run while the files are read."""
        named = self._take_arguments(arguments)
        for name in named or [name for name in _DEFAULT_FILES if self._text_of(name)][:1]:
            self._read(name)

    def paths(self) -> list[str]:
        return [posixpath.normpath(posixpath.join(self._project, self._folder, name)) for name in self._files]

    def open_variables(self) -> set[str]:
        texts = map(self._text_of, self._files)
        used = {name for text in texts for name in _VARIABLE.findall(text)}
        return used - self._fixed - self._given.keys()

    def mentions(self) -> Mentions:
        targets = [name for name in self._rules if not name.startswith(".") and _STEM not in name]
        default = self._expanded("$(.DEFAULT_GOAL)").split() if ".DEFAULT_GOAL" in self._variables else targets[:1]
        wanted = dict.fromkeys(targets if UNKNOWN in "".join(self._goals) else self._goals or default)
        wanted.update(dict.fromkeys(name for name in self._rules if _STEM in name))
        names = [*wanted]
        for name in names:
            for rule in self._rules.get(name, ()):
                self._commands += [self._expanded(line).lstrip("@-+ \t") for line in rule.recipe]
                new = [each for each in dict.fromkeys(rule.prerequisites) if each not in wanted]
                wanted.update(dict.fromkeys(new))
                names += new
        found = CommandMentions(self._folder).read(self._commands)
        for name in (*self._files, *names):
            path = posixpath.join(self._folder, name)
            if any(rule.recipe for rule in self._rules.get(name, ())):
                found.written.add(posixpath.normpath(path))
            else:
                found.add_path(path.replace(_STEM, UNKNOWN))
        found.follows_names = True
        return found

    def _take_arguments(self, arguments: Sequence[str]) -> list[str]:
        """Returns the names of the makefiles among them."""
        files = []
        words = iter(arguments)
        for word in words:
            name, sign, value = word.partition("=")
            if name in _FILE_OPTIONS:
                files.append(value or next(words, ""))
            elif name in _FOLDER_OPTIONS:
                self._folder = posixpath.join(self._folder, value or next(words, ""))
            elif sign:
                self._given[name] = value
            elif not word.startswith("-") and not word.isdigit():
                self._goals.append(word)
        return files

    def _text_of(self, name: str) -> str:
        return read_text(posixpath.join(self._project, self._folder, name))

    def _read(self, name: str) -> None:
        if name in self._files:
            return
        self._files.append(name)
        rule = _Rule([])
        for line in self._text_of(name).replace("\\\n", " ").splitlines():
            statement = line.partition("#")[0].strip()
            if line.startswith("\t"):
                rule.recipe.append(line)
            elif assignment := _ASSIGNMENT.fullmatch(statement):
                self._assign(*assignment.groups())
            elif included := _INCLUDE.fullmatch(statement):
                for each in self._expanded(included[1]).split():
                    self._read(each)
            elif parts := _RULE.fullmatch(self._expanded(statement.partition(";")[0])):
                rule = _Rule(parts[2].replace("|", " ").replace(":", " ").split(), line.split(";", 1)[1:])
                for target in parts[1].split():
                    self._rules.setdefault(target, []).append(rule)

    def _assign(self, name: str, operator: str, value: str) -> None:
        if operator not in ("+", "?"):
            self._fixed.add(name)
        if operator == "+":
            value = f"{self._variables.get(name, '')} {value}"
        if operator != "?" or name not in self._variables:
            self._variables[name] = value
        if operator == "!" or "$(shell " in value:
            self._expanded(f"$(shell {value})" if operator == "!" else value)

    def _expanded(self, text: str) -> str:
        for _ in range(_MAX_DEPTH):
            if "$" in text and len(text) < _MAX_LINE:
                text = _REFERENCE.sub(self._value_of, text)
        return text.replace(_DOLLAR, "$")

    def _value_of(self, reference: re.Match[str]) -> str:
        name = reference[1] or reference[2] or reference[3] or ""
        function, _, argument = name.partition(" ")
        if name == "$":
            return _DOLLAR
        if function == "wildcard":
            self._commands.append(f"cat {argument}")
            return argument
        if function == "shell":
            self._commands.append(argument.replace(_DOLLAR, "$"))
        return self._given.get(name, self._variables.get(name, UNKNOWN))
