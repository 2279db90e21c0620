"""Observes the paths of models and matrices that compiled code reads or writes, however they were computed.

The files of other compiled readers are only known if the code names them (`literals.py`, `composed_paths.py`).
"""

from collections.abc import Callable, Iterable
from functools import partial
from pathlib import PurePath
from typing import Any

from meshflow.interpreter.import_hooks import once_imported
from meshflow.interpreter.wrapping import wrap

_OnPath = Callable[[str | PurePath], None]

_READERS = (
    ("onnxruntime", "InferenceSession.__init__"),
    ("scipy.io._fast_matrix_market", "_get_read_cursor"),
    ("torch", "_C.import_ir_module"),
    ("torch.export.pt2_archive._package", "PT2ArchiveReader.__init__"),
)
"""The modules and functions that get the paths. Private ones are named where the public ones have aliases."""

_WRITERS = (
    ("safetensors", "serialize_file"),
    ("scipy.io._fast_matrix_market", "_get_write_cursor"),
    ("torch.export.pt2_archive._package", "PT2ArchiveWriter.__init__"),
    ("torch.jit._script", "RecursiveScriptModule.save"),
    ("torch.jit._script", "ScriptModule.save"),
    ("torch.serialization", "_open_zipfile_writer_file.__init__"),
)


def watch_model_readers(on_path: _OnPath) -> None:
    """From now on, call `on_path` for each file that they open."""
    _watch(_READERS, on_path)
    once_imported("safetensors", partial(_replace_safe_open, on_path))


def watch_model_writers(on_path: _OnPath) -> None:
    """From now on, call `on_path` for each file that they create."""
    _watch(_WRITERS, on_path)


def _watch(functions: Iterable[tuple[str, str]], on_path: _OnPath) -> None:
    after = partial(_on_arguments, on_path)
    for module, function in functions:
        once_imported(module, partial(wrap, path=function, after=after))


def _on_arguments(on_path: _OnPath, /, *arguments: object, **keywords: object) -> None:
    """The first text is the path. A model may also be given as bytes."""
    for each in (*arguments, keywords.get("path_or_bytes"), keywords.get("filename"), keywords.get("f")):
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
