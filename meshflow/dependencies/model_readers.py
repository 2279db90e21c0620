"""Observes the paths that ONNX Runtime and safetensors get, however they were computed. Their compiled code reads them.

The files of other compiled readers are only known if the code names them (`literals.py`, `composed_paths.py`).
"""

from collections.abc import Callable
from functools import partial
from pathlib import PurePath
from typing import Any

from meshflow.interpreter.import_hooks import once_imported
from meshflow.interpreter.wrapping import wrap

_OnPath = Callable[[str | PurePath], None]


def watch_model_readers(on_path: _OnPath) -> None:
    """From now on, call `on_path` for each model that they open."""
    after = partial(_on_arguments, on_path)
    once_imported("onnxruntime", partial(wrap, path="InferenceSession.__init__", after=after))
    once_imported("safetensors", partial(_replace_safe_open, on_path))


def _on_arguments(on_path: _OnPath, /, *arguments: object, **keywords: object) -> None:
    """The first text is the path. A model may also be given as bytes."""
    for each in (*arguments, keywords.get("path_or_bytes"), keywords.get("filename")):
        if isinstance(each, str | PurePath):
            on_path(each)
            return
        if isinstance(each, bytes):
            return


def _replace_safe_open(on_path: _OnPath, module: Any) -> None:
    """It is a compiled class without subclasses, which annotations and `isinstance` use too."""
    original: Any = getattr(module, "safe_open", None)
    if not isinstance(original, type):
        return

    class Observed(type):
        def __call__(cls, *arguments: object, **keywords: object) -> object:
            _on_arguments(on_path, *arguments[:1], **keywords)
            return original(*arguments, **keywords)

        def __instancecheck__(cls, value: object) -> bool:
            return isinstance(value, original)

    module.safe_open = Observed("safe_open", (), {"__module__": module.__name__, "__doc__": original.__doc__})
