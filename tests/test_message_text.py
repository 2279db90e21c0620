"""No module decides by the text of MeshFlow's own messages, so rewording a message changes no behaviour.

The check looks at what is searched for, whatever the searched variable is called. A phrase is our own if another string
of the package contains it. The phrases of other programs are in no such string. A comparison of a whole value with a
named constant is allowed, because it survives a rewording.
"""

import ast
import re
from collections.abc import Iterator, Mapping
from pathlib import Path

import pytest

import meshflow

SEARCHING = {
    *(
        "startswith",
        "endswith",
        "find",
        "rfind",
        "index",
        "rindex",
        "count",
        "partition",
        "rpartition",
        "split",
        "rsplit",
    ),
    *("match", "fullmatch", "search", "findall", "finditer"),
}
PHRASE = re.compile(r"[A-Za-z]{2,}(?:[,:;]? [A-Za-z]+)+| [a-z]{3,} (?![A-Za-z])|\b[a-z]{3,}: ")

ADAPTERS = ("protocol/outcome_adapter.py", "protocol/noted_adapter.py", "protocol/job_adapter.py")
"""They read what earlier versions have written."""

FOREIGN = {
    ("dependencies/scripts.py", "No module named"),
    ("processes/runner/folder_note.py", "does not exist"),
    ("processes/runner/folder_note.py", "not found"),
    ("processes/runner/folder_note.py", "shared object"),
    ("processes/runner/project_guard.py", "shared object"),
    ("replication/admin.py", "configured timeouts"),
    ("sources/notebook.py", " line "),
    ("sources/notebook.py", "most recent call last"),
    ("system/error_analysis.py", "not found"),
}
"""Phrases of other programs that our strings happen to contain."""

KEYS = {
    ("client/debugging/recorded_task.py", "its lists"),
    ("fingerprints/reach.py", "the top level of"),
    ("notebooks/notebook_task.py", "its notebook"),
    ("processes/supervisor/fork_servers.py", "left out"),
}
"""Keys of stored or sent data, which are never reworded."""

SHORTENED = {
    ("core/run/notes.py", "note: "),
    ("machines/doctor/checkup.py", "name another"),
    ("machines/node_process.py", "error: "),
    ("processes/supervisor/interpreters.py", "the environment"),
    ("session/calls/failed_call.py", "gathered at index"),
    ("session/calls/failed_call.py", "on which other calls depend"),
}
"""These only shorten what is shown of a process's output or an exception's notes, which are nothing but text."""


def strings_in(node: ast.AST, constants: Mapping[str, ast.expr]) -> Iterator[ast.Constant]:
    """The strings of which an expression consists."""
    match node:
        case ast.Constant(value=str()):
            yield node
        case ast.Name(id=name) | ast.Attribute(attr=name) if name in constants:
            yield from strings_in(constants[name], {})
        case ast.Call(func=ast.Attribute(attr="compile"), args=[pattern, *_]):
            yield from strings_in(pattern, constants)
        case ast.Tuple() | ast.List() | ast.Set() | ast.JoinedStr() | ast.FormattedValue() | ast.BinOp():
            for child in ast.iter_child_nodes(node):
                yield from strings_in(child, constants)


def searched_for(node: ast.AST, constants: Mapping[str, ast.expr]) -> Iterator[ast.Constant]:
    """The strings that a node looks for."""
    match node:
        case ast.Compare(left=left, ops=[operator], comparators=[right]):
            yield from strings_in(left, constants if isinstance(operator, ast.In | ast.NotIn) else {})
            yield from strings_in(right, {})
        case ast.MatchValue(value=value):
            yield from strings_in(value, {})
        case ast.Call(func=ast.Attribute(value=owner, attr=method), args=[first, *_]) if method in SEARCHING:
            yield from strings_in(owner, constants)
            yield from strings_in(first, constants)
        case ast.GeneratorExp(elt=ast.Compare(ops=[ast.In() | ast.NotIn()]), generators=[loop]):
            yield from strings_in(loop.iter, constants)


def constants_of(tree: ast.Module) -> dict[str, ast.expr]:
    found = {}
    for node in tree.body:
        match node:
            case ast.Assign([ast.Name(name)], value) | ast.AnnAssign(ast.Name(name), _, ast.expr() as value):
                found[name] = value
    return found


def searches_for_own_text(sources: Mapping[str, str]) -> set[tuple[str, str]]:
    """The modules that look for a phrase of a message, each with the phrase."""
    trees = {name: ast.parse(source) for name, source in sources.items()}
    shared = {name: value for tree in trees.values() for name, value in constants_of(tree).items() if name[0].isupper()}
    searches: list[tuple[str, ast.Constant]] = []
    literals: set[ast.Constant] = set()
    formatted: set[ast.Constant] = set()
    docstrings: set[ast.expr] = set()
    for name, tree in trees.items():
        constants = shared | constants_of(tree)
        for node in ast.walk(tree):
            if isinstance(node, ast.Constant):
                literals.add(node)
            elif isinstance(node, ast.Expr):
                docstrings.add(node.value)
            elif isinstance(node, ast.FormattedValue):
                formatted.update(strings_in(node, constants))
            elif isinstance(node, ast.Compare | ast.Call | ast.MatchValue | ast.GeneratorExp):
                searches += [(name, each) for each in searched_for(node, constants)]
    written = (literals - docstrings - {each for _, each in searches}) | formatted
    messages = "\0".join(each.value for each in written if isinstance(each.value, str))
    phrases = {(name, phrase) for name, each in searches for phrase in PHRASE.findall(str(each.value))}
    return {(name, phrase) for name, phrase in phrases if phrase in messages}


def package_sources() -> dict[str, str]:
    root = Path(meshflow.__file__).parent
    paths = [path.relative_to(root) for path in root.rglob("*.py")]
    return {str(path): (root / path).read_text() for path in paths if path.parts[0] not in ("examples", "testing")}


@pytest.mark.slow
def test_no_module_searches_for_a_phrase_of_our_messages() -> None:
    found = {(name, phrase) for name, phrase in searches_for_own_text(package_sources()) if name not in ADAPTERS}
    assert not found - FOREIGN - KEYS - SHORTENED


@pytest.mark.parametrize(
    "code",
    [
        "'is full' in str(x)",
        "x.y == 'is full'",
        "x.lower().endswith(('a', 'is full'))",
        "re.search(r'.*is full$', x)",
        "_P = re.compile('is full'); _P.match(x)",
        "writer.FULL not in x",
        "any(each in x for each in ('a', 'is full'))",
        "match x:\n case 'is full': pass",
    ],
)
def test_the_check_finds_each_form_of_a_search(code: str) -> None:
    writer = "FULL = 'is full'\nraise Error(f'the disk {FULL}')"
    assert searches_for_own_text({"writer": writer, "reader": code}) == {("reader", "is full")}
    assert not searches_for_own_text({"writer": "'A docstring is full of words.'", "reader": code})
