"""Pickles arrays where their own libraries would make a copy (tensors of torch, NumPy's times), or lose their file.

The pickles name only public functions of these libraries. No library is imported here.
"""

import functools
import mmap
import os
import sys
from operator import itemgetter, methodcaller
from pickle import PickleBuffer
from typing import Any

_MIN_BYTES = 1024 * 1024
"""Smaller arrays are pickled as their libraries like."""

ZARR_FILES = ("zarr.json", ".zarray", ".zgroup")
"""Each store of Zarr with any content has one of these."""

ZARR_STORES = frozenset(["LocalStore", "DirectoryStore", "FsspecStore"])


class DeferredCall:
    """The result of a function, in a pickle."""

    def __init__(self, function: Any, *arguments: object) -> None:
        self._reduced = function, arguments

    def __reduce__(self) -> tuple[Any, ...]:
        return self._reduced


def reduce_array(obj: Any) -> tuple[Any, ...] | None:
    """The pickled form of such an array, with its data as a buffer; None for all other objects."""
    kind = type(obj)
    if kind.__name__ == "Tensor" and kind is getattr(sys.modules.get("torch"), "Tensor", None):
        return _tensor(sys.modules["torch"], obj)
    if (
        kind.__name__ == "ndarray"
        and kind.__module__ == "numpy"
        and obj.dtype.kind in "mM"
        and obj.nbytes >= _MIN_BYTES
    ):
        return methodcaller("view", obj.dtype), (obj.view("i8"),)
    return None


def _tensor(torch: Any, tensor: Any) -> tuple[Any, ...] | None:
    is_special = tensor.is_nested or tensor.is_quantized or tensor.is_conj() or tensor.is_neg() or vars(tensor)
    if is_special or tensor.device.type != "cpu" or tensor.layout is not torch.strided:
        return None
    if tensor.numel() * tensor.element_size() < _MIN_BYTES or any(getattr(tensor, "names", ())):
        return None
    import ctypes

    shape, strides = tuple(tensor.shape), tensor.stride()
    count = 1 + sum((size - 1) * stride for size, stride in zip(shape, strides, strict=True))
    data: Any = (ctypes.c_char * (count * tensor.element_size())).from_address(tensor.data_ptr())
    data.storage = tensor.untyped_storage()  # The memory must exist as long as the buffer.
    flat = DeferredCall(functools.partial(torch.frombuffer, dtype=tensor.dtype), PickleBuffer(data))
    shaped = DeferredCall(methodcaller("detach"), DeferredCall(methodcaller("as_strided", shape, strides), flat))
    return methodcaller("requires_grad_", tensor.requires_grad), (shaped,)


def zarr_folder(obj: Any) -> str:
    """The folder of a Zarr store on a disk; empty for all other objects."""
    kind = type(obj)
    if kind.__name__ not in ZARR_STORES or not kind.__module__.startswith("zarr."):
        return ""
    is_on_disk = not hasattr(obj, "fs") or "file" in obj.fs.protocol
    return os.fsdecode(getattr(obj, "root", None) or obj.path) if is_on_disk else ""


def reduce_zarr_store(store: Any) -> tuple[Any, ...] | None:
    """A pickled form that raises FileNotFoundError on a host without the store. There, Zarr would take all its chunks
    for empty ones. None: it is no store with content on a disk."""
    paths = [os.path.join(folder, name) for name in ZARR_FILES] if (folder := zarr_folder(store)) else []
    if (path := next(filter(os.path.exists, paths), None)) is None:
        return None
    state = store.__reduce_ex__(2)[2]
    return itemgetter(1), ([DeferredCall(os.stat, path), DeferredCall(object.__new__, type(store))],), state


def memory_map_of(obj: Any) -> Any:
    """The `numpy.memmap` that has opened the file which is changed by writing to this array; None: there is none."""
    numpy = sys.modules.get("numpy")
    if numpy is None or type(obj) not in (numpy.ndarray, numpy.memmap) or not obj.flags.writeable or not obj.size:
        return None
    while isinstance(obj.base, numpy.ndarray):
        obj = obj.base
    is_mapped = isinstance(obj, numpy.memmap) and isinstance(obj.base, mmap.mmap)
    return obj if is_mapped and obj.mode in ("r+", "w+") else None


def shared_view(array: Any, *, is_near: bool) -> DeferredCall:
    """What to pickle for an array with such a memory map: a view of the same file if the receiver `is_near`, on this
    host; otherwise a copy that refuses to be written."""
    numpy, whole = sys.modules["numpy"], memory_map_of(array)
    if is_near and whole.filename and os.path.exists(whole.filename):
        offset = whole.offset + array.ctypes.data - whole.ctypes.data
        file = DeferredCall(numpy.memmap, os.fspath(whole.filename), "u1", "r+")
        plain = DeferredCall(numpy.ndarray, array.shape, array.dtype, file, offset, array.strides)
    else:
        plain = DeferredCall(numpy.broadcast_to, numpy.asarray(array), array.shape)
    return DeferredCall(methodcaller("view", type(array)), plain)
