"""The values that a program has given to its tasks, and that loading its file does not give again: it may have set
them below `if __name__ == "__main__"`, or taken them from its arguments."""

from collections.abc import Container

from meshflow.core.retry.changes import ARGUMENT
from meshflow.protocol.graph import DagSpec
from meshflow.sources.script import Script


def variables_of(script: Script) -> set[str]:
    """The names of the data in a script and its modules."""
    modules = (script.module, *script.finder.modules.values())
    return {name for module in modules for name, value in vars(module).items() if not callable(value)}


def differing_values(old: DagSpec, new: DagSpec, variables: Container[str]) -> set[str]:
    """The ingredients of tasks that differ, as far as they are arguments or these `variables`."""
    before, now = old.ingredients or {}, new.ingredients or {}
    current = {task.name: task.fingerprint for task in new.tasks}
    kept = {*current.values()}
    pairs = {(task.fingerprint, current.get(task.name, "")) for task in old.tasks if task.fingerprint not in kept}
    return {
        label
        for first, second in pairs
        for label, digest in before.get(first, {}).items()
        if now.get(second, {}).get(label, digest) != digest
        if label.startswith(ARGUMENT) or label.partition(" in ")[0] in variables
    }
