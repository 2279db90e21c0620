"""The files that compiled code may have read during the import of a user's module, as in `MODEL = load("a.onnx")`.

Nobody observes such a read, and the path is in no function. A path that the module only keeps in a variable does not
count here: it counts for the tasks that use the variable, in its state at their time.
"""

import ast
import sys
from collections.abc import Iterator, Mapping, Sequence
from types import BuiltinFunctionType, ModuleType
from typing import Any

from meshflow.dependencies import setting_values
from meshflow.dependencies.composed_paths import composed_files
from meshflow.dependencies.literals import paths_in
from meshflow.dependencies.named_files import is_file
from meshflow.dependencies.paths import absolute_path
from meshflow.interpreter import user_code
from meshflow.interpreter.loaded_modules import file_of, variable


def files_of_import(module: ModuleType, built_paths: Sequence[str], read_paths: Sequence[str]) -> list[str]:
    """Their absolute paths. The import has joined the `built_paths`; the task has read the `read_paths`."""
    file = file_of(module)
    variables = vars(module)
    statements = user_code.outline_of(file).body() if file.endswith(".py") else []
    calls = [call for each in statements for call in _executed_calls(each) if _may_read(call, variables)]
    if not calls:
        return []
    used = [value for call in calls for value in _values_in(call, variables)]
    configured = [path for call in calls for path in _files_in_settings([*_values_in(call, variables)], read_paths)]
    named = map(absolute_path, [*paths_in(used, has_code=True), *composed_files(used), *configured])
    kept = {*map(absolute_path, paths_in(value for name, value in variables.items() if not name.startswith("__")))}
    return [*filter(is_file, dict.fromkeys([*named, *(path for path in built_paths if path not in kept)]))]


def _files_in_settings(values: Sequence[object], read_paths: Sequence[str]) -> list[str]:
    settings = [*setting_values.named_by(values, read_paths), *filter(setting_values.has_keys, read_paths)]
    return setting_values.used_files(values, setting_values.texts_of(settings))


def _executed_calls(node: ast.AST) -> Iterator[ast.Call]:
    if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef | ast.Lambda) or _is_main_block(node):
        return
    if isinstance(node, ast.Call):
        yield node
    for child in ast.iter_child_nodes(node):
        yield from _executed_calls(child)


def _is_main_block(node: ast.AST) -> bool:
    return isinstance(node, ast.If) and ast.unparse(node.test) == "__name__ == '__main__'"


def _may_read(call: ast.Call, variables: Mapping[str, object]) -> bool:
    """Python's own functions are observed, and MeshFlow's only define work."""
    root = call.func
    while isinstance(root, ast.Attribute):
        root = root.value
    if not isinstance(root, ast.Name) or root.id not in variables:
        return False
    package = _module_of(variables[root.id]).partition(".")[0]
    return package != "meshflow" and package not in sys.stdlib_module_names


def _module_of(value: Any) -> str:
    if issubclass(type(value), ModuleType):  # `isinstance` would wake a lazy object.
        return str(variable(value, "__name__"))
    is_function = issubclass(type(value), type | BuiltinFunctionType) or hasattr(type(value), "__get__")
    return str(getattr(value if is_function else type(value), "__module__", ""))


def _values_in(call: ast.Call, variables: Mapping[str, object]) -> Iterator[object]:
    for node in ast.walk(call):
        match node:
            case ast.Constant(value=value):
                yield value
            case ast.Name(id=name):
                yield variables.get(name)
            case ast.Attribute(value=ast.Name(id=name), attr=attribute) if user_code.is_own(variables.get(name)):
                yield vars(variables[name]).get(attribute)
