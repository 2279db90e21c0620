"""The place of a buffer in the memory of this process.

Source: Python, Buffer Protocol; `Py_buffer` belongs to the stable ABI.
"""

_FIELD_COUNT = 11
"""The fields of a `Py_buffer`. The first is the address, and none is larger than an address."""


def start_of(buffer: bytes | memoryview) -> int:
    """The address of the first byte, also of a buffer that is read-only."""
    import ctypes  # Programs with large arrays have already imported it.

    view = (ctypes.c_void_p * _FIELD_COUNT)()
    ctypes.pythonapi.PyObject_GetBuffer(ctypes.py_object(buffer), view, 0)
    start: int = view[0] or 0
    ctypes.pythonapi.PyBuffer_Release(view)
    return start
