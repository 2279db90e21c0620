"""Finds the code of a submission that names a certain file, in any task or at the top of a script.

Only text is read, so the code need not open the file, and a name that is computed as a whole is missed.
"""

import ast
import json
import os
import re
from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import PurePath

from meshflow.dependencies.named_files import WORD, read_text
from meshflow.dependencies.scripts import ScriptReader
from meshflow.interpreter import outline
from meshflow.packing.submission import Submission
from meshflow.sources.script import current_folder

_PLACEHOLDER = re.compile(r"\$\{?\w+\}?|\{\w*\}")
_UNKNOWN_START = re.compile(r".*\*\*/|(?:[~.]*/)*")
_COMMENT = re.compile(r"^[ \t]*#.*", re.MULTILINE)


def code_naming(submission: Submission, file: str) -> list[str]:
    """The paths of those scripts, modules and notebooks of a submission that name the file at this absolute path."""
    return [path for path in _code_of(submission) if names_file(_texts_of(path), file)]


def names_file(texts: Iterable[str], file: str) -> bool:
    """Whether a word in these texts is the end of the file's path, or a pattern for it."""
    path = PurePath(file)
    for word in {word for text in texts for word in WORD.findall(_PLACEHOLDER.sub("*", text))}:
        pattern = _UNKNOWN_START.sub("", word, count=1)
        is_specific = pattern.endswith((path.suffix or path.name, f"{path.parent.name}/*"))
        if is_specific and path.match(pattern):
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


def _texts_of(path: str) -> Iterable[str]:
    text = _cells_of(path) if path.endswith(".ipynb") else read_text(path)
    tree = outline.parse(text) if path.endswith((".py", ".ipynb")) else None
    return [_COMMENT.sub("", text)] if tree is None else _strings_in(tree)


def _cells_of(path: str) -> str:
    with suppress(OSError, ValueError, LookupError, TypeError), open(path, "rb") as file:
        return "\n".join("".join(each["source"]) for each in json.load(file)["cells"] if each["cell_type"] == "code")
    return ""


def _strings_in(tree: ast.AST) -> Iterator[str]:
    nodes = [tree]
    for node in nodes:
        match node:
            case ast.Expr(value=ast.Constant()):  # A docstring.
                pass
            case ast.Call(func=ast.Name(id="read_params") | ast.Attribute(attr="read_params")):  # For a submission.
                pass
            case ast.Constant(value=str(text)):
                yield text
            case ast.JoinedStr(values=parts):
                yield "".join(str(each.value) if isinstance(each, ast.Constant) else "*" for each in parts)
                nodes += [each for each in parts if not isinstance(each, ast.Constant)]
            case _:
                nodes += ast.iter_child_nodes(node)
