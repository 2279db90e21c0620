"""Pickles large arrays without a copy where their own libraries make one: tensors of torch, and NumPy's times.

The pickles name only public functions of these libraries. Neither library is imported here.
"""

import functools
import sys
from operator import methodcaller
from pickle import PickleBuffer
from typing import Any

_MIN_BYTES = 1024 * 1024
"""Smaller arrays are pickled as their libraries like."""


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
