"""The paths that Python code mentions (`mentions.py`). Expressions such as `DATA / f"{name}.csv"` are evaluated."""

import ast
import inspect
import posixpath
import sys
from collections.abc import Collection, Iterable, Mapping
from contextlib import suppress
from functools import lru_cache
from pathlib import PurePath
from textwrap import dedent
from tokenize import TokenError
from types import CodeType, FunctionType

from meshflow.dependencies.literals import _reachable, packages_in
from meshflow.dependencies.mentions import CommandMentions, Mentions, Words
from meshflow.dependencies.python_file_history import FileCalls
from meshflow.dependencies.scripts import UNKNOWN
from meshflow.interpreter import outline, user_code
from meshflow.interpreter.loaded_modules import is_installed

_JOINING = ("join", "joinpath", "Path", "PurePath")
_UNCHANGED = ("str", "resolve", "absolute", "abspath", "realpath", "normpath", "fspath")
_RENAMING = ("with_name", "with_suffix", "replace")
_LISTING = ("listdir", "scandir", "walk", "iterdir")
_TESTING = ("exists", "lexists", "isfile", "is_file", "isdir", "is_dir", "access", "suppress", "ConfigParser")
_STARTING = ("system", "popen", "run", "call", "check_call", "check_output", "getoutput", "Popen")
_CHANGE_FOLDER = "chdir"
_START_FOLDER = "cwd"
_WRITING = ("write_text", "write_bytes", "to_csv", "savefig")
_MAKING = ("mkdir", "makedirs")
_REMOVING = ("remove", "unlink", "rmtree", "rmdir")
_RESOLVING = ("resolve", "realpath", "readlink", "is_symlink", "islink")
_COPY_FOLDER = "copytree"
_TEMPLATE_LOADERS = ("FileSystemLoader", "TemplateLookup")
_FOLDER_KEYWORDS = ("searchpath", "directories")
_LARGE_TABLE = 100
"""A smaller dictionary is taken for settings."""


@lru_cache(maxsize=256)
def of_source(text: str, key: str = "", own_modules: frozenset[str] = frozenset()) -> Mentions:
    """For a script at the relative path `key`. Callers share the result, and must not change it."""
    tree = outline.parse(text)
    if tree is None:
        found = Mentions(uses_tools=True)
        found.add_text(text)
        return found
    return _PythonReader({"__file__": key} if key else {}, own_modules).read(tree.body)


def of_function(function: object) -> Mentions:
    """For a function, with the user's functions and constants that it refers to."""
    found = Mentions()
    found.words.update(packages_in([function]))
    found.uses_tools = bool(found.words)
    for each in _reachable([function], True):
        if type(each) is FunctionType and not is_installed(each.__code__.co_filename) and _is_users(each):
            values = {name: table[name] for table, name in user_code.used_globals(each)}
            with suppress(ValueError):  # A cell is empty.
                cells = [cell.cell_contents for cell in each.__closure__ or ()]
                values.update(zip(each.__code__.co_freevars, cells, strict=True))
            constants = {name: str(value) for name, value in values.items() if isinstance(value, str | PurePath)}
            found.update(of_code(each.__code__, constants))
            _add_tables(found, [each.__defaults__ or (), *(x.values() for x in values.values() if type(x) is dict)])
            for table in [value for value in values.values() if type(value) in (list, tuple)]:
                found.listed.update(str(value) for value in table if isinstance(value, str | PurePath))
    return found


def _is_users(function: FunctionType) -> bool:
    return str(function.__module__).partition(".")[0] != "meshflow"


def _add_tables(found: Mentions, tables: Iterable[Collection[object]]) -> None:
    for table in tables:
        add = found.add_path if len(table) < _LARGE_TABLE else found.listed.add
        for value in table:
            if isinstance(value, str | PurePath):
                add(str(value))


def attributes_in(code: CodeType) -> set[str]:
    """The attributes and global names that a function uses."""
    inner = [attributes_in(each) for each in code.co_consts if isinstance(each, CodeType)]
    return {*code.co_names}.union(*inner)


def of_code(code: CodeType, constants: Mapping[str, str]) -> Mentions:
    """For the body of one function, in which these names have these values."""
    tree = None
    with suppress(OSError, SyntaxError, TokenError):  # The file may have been edited.
        tree = outline.parse(dedent(inspect.getsource(code)))
    if tree is not None and tree.body and isinstance(definition := tree.body[0], ast.FunctionDef):
        return _PythonReader(constants).read(definition.body)
    found = Mentions()
    for text in [*constants.values(), *(each for each in _reachable([code], True) if type(each) is str)]:
        found.add_path(text)
    return found


class _PythonReader(ast.NodeVisitor):
    def __init__(self, constants: Mapping[str, str], own_modules: frozenset[str] = frozenset()) -> None:
        self._values = dict(constants)
        self._found = Mentions()
        self._own_modules = own_modules
        self._searches_any_folder = False
        """Whether it searches a folder that only the run knows, which may be any of its names."""
        self._lists: set[Words] = set()
        self._starts_any_list = False
        """Whether it starts a command that only the run knows, which may be any of its lists."""
        self._changes_folder = False
        self._file_calls = FileCalls(self._found.history, self._value)

    def read(self, body: Iterable[ast.stmt]) -> Mentions:
        try:
            for statement in body:
                self.visit(statement)
        except RecursionError:
            self._found.uses_tools = True
        if self._searches_any_folder:
            self._found.guesses.update(f"{name}/" for name in self._found.names)
        if self._starts_any_list:
            self._found.calls |= self._lists
        if self._changes_folder:
            programs = [word for call in self._found.calls for word in call]
            self._found.started_elsewhere.update(map(posixpath.basename, (*programs, *self._found.names)))
        return self._found

    def visit(self, node: ast.AST) -> None:
        match node:
            case ast.Expr(value=ast.Constant()):  # A docstring.
                return
            case ast.Import(names=names):
                self._add_imports(each.name for each in names)
            case ast.ImportFrom(module=str(module), level=0):
                self._add_imports([module])
            case ast.Assign(targets=[ast.Name(id=name)]) | ast.AnnAssign(target=ast.Name(id=name)) if node.value:
                self.visit(node.value)
                self._values[name] = self._value(node.value)
                return
            case ast.List(elts=[_, _, *_] as words):
                self._lists.add(tuple(map(self._value, words)))
            case ast.Attribute(attr="name" | "stem", value=path):
                self._found.uses_folder_name |= self._value(path) == "."
            case ast.ExceptHandler():
                self._found.tolerates_missing_files = True
            case ast.Call():
                if self._add_call(node):
                    return
        if isinstance(node, ast.expr) and (value := self._value(node)).replace(UNKNOWN, "").strip("/"):
            self._found.add_path(value)
            if not value.startswith(UNKNOWN):  # Its parts are no paths of their own.
                self._visit_computed_parts(node)
                return
        self.generic_visit(node)

    def _visit_computed_parts(self, node: ast.AST) -> None:
        for part in ast.iter_child_nodes(node):
            if isinstance(part, ast.expr) and self._value(part) == UNKNOWN and not isinstance(part, ast.Attribute):
                self.visit(part)
            else:
                self._visit_computed_parts(part)

    def _add_imports(self, modules: Iterable[str]) -> None:
        packages = {module.partition(".")[0] for module in modules} - sys.stdlib_module_names
        self._found.words |= packages
        self._found.uses_tools |= not packages <= self._own_modules

    def _add_call(self, call: ast.Call) -> bool:
        """Returns whether its arguments need no visit."""
        name = _name_of(call)
        first = self._value(call.args[0]) if call.args else ""
        owner = self._value(call.func.value) if isinstance(call.func, ast.Attribute) else UNKNOWN
        self._changes_folder |= name == _CHANGE_FOLDER or any(each.arg == _START_FOLDER for each in call.keywords)
        if name == _CHANGE_FOLDER and first.strip("./") and UNKNOWN not in first and not first.startswith(("/", "..")):
            self._found.entered.add(posixpath.normpath(first))
        self._found.tolerates_missing_files |= name in _TESTING
        self._found.resolves_links |= name in _RESOLVING and "__file__" not in ast.unparse(call)
        self._found.uses_folder_name |= name == "basename" and first == "."
        self._file_calls.add(name, call)
        if name in ("glob", "iglob", "rglob") and first:
            is_module = not isinstance(call.func, ast.Attribute) or ast.unparse(call.func.value) == "glob"
            roots = [self._value(each.value) for each in call.keywords if each.arg == "root_dir"]
            folders = [*(roots if is_module else [owner]), *["**"] * (name == "rglob")]
            pattern = posixpath.join("", *folders, first)
            self._found.add_pattern(pattern)
            self._searches_any_folder |= pattern.startswith(UNKNOWN)
            return UNKNOWN not in pattern
        if name in _LISTING:
            self._searches_any_folder |= (first or owner) == UNKNOWN and (bool(first) or name == "iterdir")
            self._found.add_listing(first or ("." if owner == UNKNOWN and name != "iterdir" else owner))
        elif name in _STARTING and call.args:
            words = call.args[0].elts if isinstance(call.args[0], ast.List | ast.Tuple) else None
            command = first if words is None else [*map(self._value, words)]
            if command != UNKNOWN or name not in ("run", "call") or "subprocess" in ast.unparse(call.func):
                self._found.update(CommandMentions().read([command]))
                self._starts_any_list |= words is None and UNKNOWN in first
        elif name in _TEMPLATE_LOADERS:
            self._add_searched(
                [*call.args[:1], *(each.value for each in call.keywords if each.arg in _FOLDER_KEYWORDS)]
            )
        elif name in _MAKING:
            self._found.made_folders.add(posixpath.normpath(first if first.replace(UNKNOWN, "") else owner))
        elif name in _REMOVING and (name != "remove" or ast.unparse(call.func) in ("remove", "os.remove")):
            self._found.removed.add(posixpath.normpath(first or owner))
        elif name == _COPY_FOLDER and call.args[1:]:
            self._found.made_folders.add(posixpath.normpath(self._value(call.args[1])))
        elif name in _WRITING:
            self._found.written.add(posixpath.normpath(owner if name.startswith("write") else first))
        elif name == "open" and call.args[1:] and self._value(call.args[1]).startswith(("w", "a", "x")):
            self._found.written.add(posixpath.normpath(first))
        return False

    def _add_searched(self, folders: Iterable[ast.expr]) -> None:
        for folder in folders:
            if isinstance(folder, ast.List | ast.Tuple):
                self._add_searched(folder.elts)
            else:
                self._found.add_listing(self._value(folder))

    def _value(self, node: ast.AST) -> str:
        """The path for which an expression stands, with `UNKNOWN` for each part that only the run knows."""
        match node:
            case ast.Constant(value=str(text)):
                return text
            case ast.Name(id=name):
                return self._values.get(name, UNKNOWN)
            case ast.JoinedStr(values=parts):
                return "".join(map(self._value, parts))
            case ast.FormattedValue(value=inner):
                return self._value(inner)
            case ast.BinOp(op=ast.Div()):
                return posixpath.join(self._value(node.left), self._value(node.right))
            case ast.BinOp(op=ast.Add()):
                return self._value(node.left) + self._value(node.right)
            case ast.Attribute(attr="parent"):
                return _parent(self._value(node.value))
            case ast.Subscript(value=ast.Attribute(attr="parents", value=path), slice=ast.Constant(value=int(level))):
                return _parent(self._value(path), level + 1)
            case ast.Call():
                return self._value_of_call(node)
        return UNKNOWN

    def _value_of_call(self, call: ast.Call) -> str:
        name = _name_of(call)
        parts: list[ast.expr] = [*call.args]
        if isinstance(call.func, ast.Attribute) and name in ("joinpath", "resolve", "absolute"):
            parts.insert(0, call.func.value)
        if isinstance(call.func, ast.Attribute) and name in _RENAMING and parts:
            return _renamed(self._value(call.func.value), name, [*map(self._value, parts)])
        if name in ("cwd", "getcwd"):
            return "."
        if name in _JOINING:
            return posixpath.join("", *map(self._value, parts)) or "."
        if parts and name in _UNCHANGED:
            return self._value(parts[0])
        return _parent(self._value(parts[0])) if parts and name == "dirname" else UNKNOWN


def _name_of(call: ast.Call) -> str:
    match call.func:
        case ast.Attribute(attr=name) | ast.Name(id=name):
            return name
    return ""


def _renamed(path: str, method: str, arguments: list[str]) -> str:
    if method == "with_name":
        return posixpath.join(_parent(path), arguments[0])
    if method == "with_suffix":
        return posixpath.splitext(path)[0] + arguments[0]
    if len(arguments) != 2:  # It moves a file.
        return UNKNOWN
    old, new = arguments
    return path.replace(old, new) if old in path else UNKNOWN + new


def _parent(path: str, levels: int = 1) -> str:
    return UNKNOWN if UNKNOWN in path else posixpath.normpath(path + "/.." * levels)
