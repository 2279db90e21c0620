"""Nothing in a node process can turn bytes into code. `tests/system/test_untrusted_messages.py` tries it on real nodes.

`pickle` itself is in `sys.modules` of every program that uses pyzmq or asyncio. What can be proven is that no module of
ours that a node has loaded uses it, and that those that do are not loaded.
"""

import ast
import functools
import subprocess
import sys
from collections.abc import Iterator

import pytest

from tests.source_tree import ROOT, Module, check, imports, modules, refuse

pytestmark = pytest.mark.slow

EXECUTORS = ("eval", "exec", "compile", "__import__")
IMPORTERS = ("importlib", "runpy", "code", "codeop", "imp")
UNPICKLERS = ("pickle", "_pickle", "cloudpickle", "dill", "marshal", "shelve", "multiprocessing", "joblib")
TASK_SIDE = ("models.payload", "processes.child", "processes.node_line", "processes.template")

LOADED = """\
import sys
import meshflow.cli.commands.node, meshflow.node.serve, meshflow.workers, meshflow.logger, meshflow.client.client, yaml
import meshflow.store.sqlite, meshflow.store.mongo, meshflow.store.remote
print(" ".join(sys.modules))
"""
"""All that `meshflow node` imports, early or late."""


@functools.cache
def loaded_by_a_node() -> list[str]:
    """The modules in a fresh process that has imported all that a node does."""
    done = subprocess.run([sys.executable, "-c", LOADED], capture_output=True, text=True, check=True, cwd=ROOT)
    return done.stdout.split()


def test_node_loads_no_module_that_unpickles() -> None:
    loaded = loaded_by_a_node()
    assert "meshflow.node.serve" in loaded
    assert [name for name in ("cloudpickle", "dill", "shelve", "joblib") if name in loaded] == []
    ours = [modules()[name] for name in loaded if name in modules()]
    assert [module.name for module in ours if module.name.partition(".")[2] in TASK_SIDE] == []
    refuse(
        f"{module.at(node)}: a node loads this, and it imports {target}"
        for module in ours
        for node, target, is_lazy, _ in imports(module)
        if target.partition(".")[0] in UNPICKLERS
    )


def test_node_modules_use_no_eval_or_dynamic_import() -> None:
    loaded = loaded_by_a_node()

    def rule(module: Module) -> Iterator[str]:
        if module.name not in loaded:
            return
        for node in ast.walk(module.tree):
            match node:
                case ast.Call(func=ast.Name(id=name)) if name in EXECUTORS:
                    yield f"{module.at(node)}: {name}() in a module that a node loads"
                case ast.Import(names=names):
                    for each in names:
                        if each.name.partition(".")[0] in IMPORTERS:
                            yield f"{module.at(node)}: {each.name} in a module that a node loads"

    check(rule)
