"""Byte code of another version of Python is refused before it runs; functions that are sent by name are not."""

import pickle
from collections.abc import Callable

import pytest

from meshflow.errors import WorkflowImportError
from meshflow.interpreter import python_version
from meshflow.interpreter.python_version import PYTHON
from meshflow.packing import bundles, calls
from meshflow.tasks import BashTask, PythonTask


def test_task_from_other_python_version_is_rejected_only_if_it_has_byte_code() -> None:
    def packed(task: BashTask | PythonTask) -> bytes:
        (bundle,) = bundles.pack_tasks([task])[1].values()
        return pickle.dumps(("3.9", *pickle.loads(bundle)[1:]))

    assert bundles.load_task(packed(BashTask("command", "true")), "command").name == "command"
    with pytest.raises(WorkflowImportError, match=f"submitted from Python 3.9 and this node runs {PYTHON}"):
        bundles.load_task(packed(PythonTask("function", lambda *_: None)), "function")


def test_call_from_other_python_version_is_rejected_only_if_it_has_byte_code(monkeypatch: pytest.MonkeyPatch) -> None:
    def outcome(function: Callable[[int], int]) -> tuple[bool, object]:
        with monkeypatch.context() as other:
            other.setattr(python_version, "PYTHON", "3.9")
            _, code, _ = calls.dump_function(function)
        (found,) = calls.load_results(calls.Callee(code).run([calls.dump_arguments((-1,))]))
        return found

    assert outcome(abs) == (True, 1)
    is_returned, error = outcome(lambda number: number)
    assert not is_returned
    assert f"sent from Python 3.9 and this node runs {PYTHON}" in str(error)
