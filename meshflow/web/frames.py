"""An array of two dimensions, or of colours, as a picture with its range.

Invariant: the caption says all that was done to the numbers. Its range and its counts are those of the whole array.
"""

import math
import struct
import sys
import zlib
from typing import Any, NamedTuple

from meshflow.session.runs.exports import as_array

_MIN_SIDE = 16
"""A narrower array, such as a matrix or a list of points, is better read as a table."""
_MAX_SIDE = 640
_BAND_PIXELS = 1 << 20
"""A large array is read in bands of this size, so that it is never copied whole."""
_PERCENTILES = (0.5, 99.5)
"""Black and white. With the whole range, one hot pixel would make all others black."""
_FAR = 1000
"""If most pixels lie in a range that is so many times narrower than the whole, the others are marks, such as gaps."""
_NOT_FINITE = (230, 40, 160)


class Frame(NamedTuple):
    """The picture of an array."""

    png: bytes
    caption: str


def is_frame(value: Any) -> bool:
    """Whether the value is an array or a tensor of real numbers that is best shown as a picture."""
    if type(value).__name__ not in ("ndarray", "MaskedArray", "memmap", "Tensor") or "numpy" not in sys.modules:
        return False
    shape, kind = tuple(value.shape), str(value.dtype).removeprefix("torch.")
    is_real = getattr(value.dtype, "kind", kind[0]) in "biuf" and not getattr(value, "is_sparse", False)
    return is_real and len(shape) > 1 and shape[2:] in ((), (3,), (4,)) and min(shape[:2]) >= _MIN_SIDE


def frame_of(value: Any) -> Frame:
    """The picture of a value that `is_frame`."""
    numpy = sys.modules["numpy"]
    array = as_array(value) if hasattr(value, "detach") else value
    steps = [math.ceil(length / _MAX_SIDE) for length in array.shape[:2]]
    steps = [min(max(steps), max(own, length // _MIN_SIDE)) for own, length in zip(steps, array.shape, strict=False)]
    pixels, extremes, not_finite = _reduced(array, *steps)
    words = [f"{' x '.join(f'{length:,}' for length in array.shape)} {array.dtype}"]
    is_finite = numpy.isfinite(pixels)
    black = white = 0.0
    if extremes:
        low, high = min(extremes), max(extremes)
        words.append(f"from {low!s} to {high!s}")
        black, white = _scale(pixels[is_finite], float(low), float(high), array)
        if (black, white) != (low, high):
            words.append(f"black is {black:.6g}, white {white:.6g}")
    if not_finite:
        words.append(f"{not_finite:,} NaN, infinite or masked, in pink")
    if max(steps) > 1:
        words.append(f"each pixel is the largest of {steps[0]} x {steps[1]}")
    with numpy.errstate(all="ignore"):  # Halves, because the difference of large floats would overflow.
        shares = (pixels / 2 - black / 2) / (white / 2 - black / 2) if white > black else pixels * 0 + 0.5
        levels = (numpy.nan_to_num(shares).clip(0, 1) * 255).round().astype("uint8")
    if not is_finite.all():
        if levels.ndim == 2:
            levels, is_finite = numpy.dstack([levels] * 3), is_finite[..., None]
        levels[~is_finite.all(axis=2)] = (*_NOT_FINITE, 255)[: levels.shape[2]]
    return Frame(_png(levels), "; ".join(words))


def _reduced(array: Any, down: int, across: int) -> tuple[Any, list[Any], int]:
    """The largest finite value of each block, or NaN; the finite extremes of each band; the number of other values."""
    numpy = sys.modules["numpy"]
    height = down * max(1, _BAND_PIXELS // (down * array.shape[1]))
    bands, extremes, not_finite = [], [], 0
    for top in range(0, len(array), height):
        band = array[top : top + height]
        plain = numpy.asarray(band)
        is_finite = numpy.isfinite(plain) & ~numpy.ma.getmaskarray(band)
        finite = plain[is_finite]
        not_finite += plain.size - finite.size
        if finite.size:
            extremes += [finite.min(), finite.max()]
        floats = numpy.where(is_finite, plain.astype(float), numpy.nan)
        rows = numpy.fmax.reduceat(floats, range(0, len(floats), down), axis=0)
        bands.append(numpy.fmax.reduceat(rows, range(0, array.shape[1], across), axis=1))
    return numpy.concatenate(bands), extremes, not_finite


def _scale(shown: Any, low: float, high: float, array: Any) -> tuple[float, float]:
    """The values of black and of white. Colours keep their usual scales."""
    if array.ndim == 3:
        return (0, 1) if 0 <= low <= high <= 1 else (0, 255) if 0 <= low <= high <= 255 else (low, high)
    numpy = sys.modules["numpy"]
    if array.dtype.kind in "iu" and low < high == float(numpy.iinfo(array.dtype).max):
        shown = shown[shown < high]  # Detectors mark their gaps and bad pixels with this number.
    if not shown.size:
        return low, high
    is_low = shown < low / 2 + high / 2
    most = shown[is_low if 2 * is_low.sum() > is_low.size else ~is_low]
    if 0 < most.max() / 2 - most.min() / 2 < (high / 2 - low / 2) / _FAR:
        shown = most
    black, white = numpy.percentile(shown, _PERCENTILES, method="nearest")
    return (black, white) if black < white else (low, high)


def _png(levels: Any) -> bytes:
    """Source: the PNG specification, sections 5 and 11.2. `levels` are (height, width[, 3 or 4]) uint8."""

    def chunk(kind: bytes, data: bytes) -> bytes:
        return struct.pack(">I", len(data)) + kind + data + struct.pack(">I", zlib.crc32(kind + data))

    colour_type = {(): 0, (3,): 2, (4,): 6}[levels.shape[2:]]
    head = struct.pack(">IIBBBBB", levels.shape[1], levels.shape[0], 8, colour_type, 0, 0, 0)
    lines = zlib.compress(b"".join(b"\0" + line.tobytes() for line in levels))
    return b"\x89PNG\r\n\x1a\n" + chunk(b"IHDR", head) + chunk(b"IDAT", lines) + chunk(b"IEND", b"")
