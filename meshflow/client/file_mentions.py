"""Finds the code of a submission that may read a certain file, in any task or at the top of a script.

Only text is read, so the code need not open the file. A computed name is known by its parts: the folder or the suffix
of the file, or a variable that has its path. Code that parses the format of the file counts whatever it names.
"""

import ast
import json
import os
import re
from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import PurePath

from meshflow.client.unread_suffixes import unread_suffixes
from meshflow.dependencies import makefiles
from meshflow.dependencies.mentions import CommandMentions
from meshflow.dependencies.named_files import WORD, read_text
from meshflow.dependencies.python_mentions import _STARTING
from meshflow.dependencies.scripts import ScriptReader
from meshflow.interpreter import outline
from meshflow.packing.submission import Submission
from meshflow.sources.script import current_folder

_PLACEHOLDER = re.compile(r"\$+\{?\w+\}?|\{\w*\}|%(?:\(\w+\))?s")
_UNKNOWN_START = re.compile(r".*\*\*/|(?:[~.]*/)*")
_COMMENT = re.compile(r"^[ \t]*#.*", re.MULTILINE)
_NAME = re.compile(r"\w+")
_YAML_PARSER = re.compile(r"(?i)\b(?:import yaml|from yaml|yaml(?:\.\w*load|::)|ruamel|omegaconf|read_yaml)")
_PARSERS = {
    ".yaml": _YAML_PARSER,
    ".yml": _YAML_PARSER,
    ".toml": re.compile(r"(?i)\b(?:toml(?:lib|i|kit)|toml\.(?:load|parse)|parseTOML)"),
    ".json": re.compile(r"\b(?:json\.load\b|read_json|fromJSON|JSON\.parse)"),
}
_COMMAND = (
    r"""(?m)(?:^|[|;&({{`"'!]|\b(?:if|then|else|do|exec|time|xargs|while|run)\b)[ \t]*(?:[\w./-]*/)?"""
    r"""{}[ \t]+(?:--?\w|[\w.'"$*\\]|<(?!-))"""
)
"""A program where a command starts, with an argument. A variable of the same name has an operator there."""
_MAKE = re.compile(r"\bg?make\b")
_YQ = re.compile(_COMMAND.format("yq"))
_TOOLS = {".yaml": _YQ, ".yml": _YQ, ".json": re.compile(_COMMAND.format("jq"))}


def code_naming(submission: Submission, file: str) -> list[str]:
    """The paths of the scripts, modules and notebooks of a submission that may read the file at this absolute path."""
    variables = {name for name, text in os.environ.items() if names_file([text], file, is_whole=True)}
    code = _code_of(submission)
    return [*(path for path in code if _may_read(path, file, variables)), *_makefiles_naming(code, file)]


def _makefiles_naming(code: Iterable[str], file: str) -> list[str]:
    """The makefiles of the current folder that name the file, if the code runs `make`."""
    texts = [text for path in code for text in _texts_of(path, _code_in(path)) if _MAKE.search(text)]
    calls = {call for text in texts for call in CommandMentions().read([text]).calls}
    paths = [path for call in sorted(calls) for path in makefiles.files_of(call, current_folder())]
    return [path for path in paths if names_file([_COMMENT.sub("", read_text(path))], file)]


def _code_in(path: str) -> str:
    return _cells_of(path) if path.endswith(".ipynb") else read_text(path)


def _may_read(path: str, file: str, variables: set[str]) -> bool:
    code = _code_in(path)
    suffix = PurePath(file).suffix.lower()
    parser = _PARSERS.get(suffix)
    if parser is not None and parser.search(_COMMENT.sub("", code)):
        return True
    texts = [*_texts_of(path, code)]
    if suffix in _TOOLS and any(map(_TOOLS[suffix].search, texts)):
        return True
    return names_file(texts, file) or any(not variables.isdisjoint(_NAME.findall(text)) for text in texts)


def names_file(texts: Iterable[str], file: str, *, is_whole: bool = False) -> bool:
    """Whether a word in these texts is the end of the file's path, or a pattern for it. Unless `is_whole`, the file's
    suffix and its subfolder of the project count too."""
    path = PurePath(file)
    has_subfolder = not PurePath(current_folder()).is_relative_to(path.parent)
    for word in {word for text in texts for word in WORD.findall(_PLACEHOLDER.sub("*", text))}:
        pattern = _UNKNOWN_START.sub("", word, count=1)
        is_specific = pattern.endswith((path.suffix or path.name, f"{path.parent.name}/*", f"{path.stem}.*"))
        if is_specific and path.match(pattern):
            return True
        is_folder = has_subfolder and PurePath(pattern).name == path.parent.name and path.parent.match(pattern)
        if pattern and not is_whole and (is_folder or pattern == path.suffix):
            return True
    return False


def _code_of(submission: Submission) -> list[str]:
    """The snapshot may also have the other workflows of its folder, so only what the script reaches counts."""
    snapshot = submission.snapshot
    if snapshot is None:
        return []
    imported = [snapshot.paths[each] for each in snapshot.imported or ()]
    found = dict.fromkeys(imported)
    for folder in dict.fromkeys((*filter(os.path.isdir, snapshot.roots), current_folder())):
        keys = ScriptReader(folder, {}, folder).read([("python", path) for path in imported])
        found |= dict.fromkeys(os.path.join(folder, key) for key in sorted(keys))
    return [*found]


def _texts_of(path: str, text: str) -> Iterable[str]:
    tree = outline.parse(text) if path.endswith((".py", ".ipynb")) else None
    return [_COMMENT.sub("", text)] if tree is None else _strings_in(tree)


def _cells_of(path: str) -> str:
    with suppress(OSError, ValueError, LookupError, TypeError), open(path, "rb") as file:
        return "\n".join("".join(each["source"]) for each in json.load(file)["cells"] if each["cell_type"] == "code")
    return ""


def _strings_in(tree: ast.AST) -> Iterator[str]:
    unread = unread_suffixes(tree)
    nodes = [tree]
    for node in nodes:
        match node:
            case ast.Expr(value=ast.Constant()):  # A docstring.
                pass
            case ast.Call(func=ast.Name(id="read_params") | ast.Attribute(attr="read_params")):  # For a submission.
                pass
            case _ if node in unread:
                nodes += [each for each in ast.iter_child_nodes(node) if not isinstance(each, ast.Constant)]
            case ast.Call(
                func=ast.Name(id=name) | ast.Attribute(attr=name),
                args=[ast.List(elts=[ast.Constant(value=str(program)), *_]), *_],
            ) if name in _STARTING:
                yield f"{program} *"
                nodes += ast.iter_child_nodes(node)
            case ast.Constant(value=str(text)):
                yield text
            case ast.JoinedStr(values=parts):
                yield "".join(str(each.value) if isinstance(each, ast.Constant) else "*" for each in parts)
                nodes += [each for each in parts if not isinstance(each, ast.Constant)]
            case _:
                nodes += ast.iter_child_nodes(node)
