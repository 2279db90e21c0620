"""Arrays as pictures, and the answers that the page keeps."""

import asyncio
import io

import numpy as np
import pytest
from starlette.responses import StreamingResponse

from meshflow.web.frames import frame_of
from meshflow.web.parts import parts_of
from meshflow.web.worker import AnswerCache

Image = pytest.importorskip("PIL.Image")


def drawn(array: np.ndarray) -> tuple[np.ndarray, str]:
    frame = frame_of(array)
    return np.asarray(Image.open(io.BytesIO(frame.png))), frame.caption


@pytest.mark.parametrize(
    ("shape", "dtype", "form"),
    [
        ((16, 16), "bool", "picture"),
        ((16, 99), "int64", "picture"),
        ((20, 20, 4), "float16", "picture"),
        ((3, 3), "float64", "table"),
        ((500, 2), "float64", "table"),
        ((20, 20), "complex64", "table"),
        ((20, 20, 20), "uint8", "text"),
    ],
)
def test_only_frames_are_pictures(shape: tuple[int, ...], dtype: str, form: str) -> None:
    assert [part["form"] for part in parts_of(np.ones(shape, dtype))] == [form]


def test_the_range_leaves_out_what_is_not_finite() -> None:
    array = np.full((16, 20), -1e308)
    array[8:] = 1e308
    array[0, :3] = np.nan, np.inf, -np.inf
    pixels, caption = drawn(array)
    assert caption == "16 x 20 float64; from -1e+308 to 1e+308; 3 NaN, infinite or masked, in pink"
    assert [pixels[0, 2].tolist(), pixels[0, 3].tolist(), pixels[9, 0].tolist()] == [[230, 40, 160], [0] * 3, [255] * 3]
    assert drawn(np.full((16, 16), np.nan))[1] == "16 x 16 float64; 256 NaN, infinite or masked, in pink"
    assert "from 1.0 to 1.0; 240 NaN" in drawn(np.ma.masked_equal(np.eye(16), 0))[1]


def test_a_large_frame_is_reduced_and_keeps_one_bright_pixel() -> None:
    array = np.zeros((2001, 1500), "uint16")
    array[2000, 777] = 65535
    pixels, caption = drawn(array)
    assert (pixels.shape, np.argwhere(pixels).tolist()) == ((501, 375), [[500, 194]])
    assert caption == "2,001 x 1,500 uint16; from 0 to 65535; each pixel is the largest of 4 x 4"


def test_a_hot_pixel_does_not_make_the_others_black() -> None:
    array = np.tile(np.arange(100), (100, 1))
    array[0, 0] = 2**62 + 1
    pixels, caption = drawn(array)
    assert (pixels[50, 50], f"from 0 to {2**62 + 1}; black is 0, white 99" in caption) == (129, True)


@pytest.mark.parametrize(
    ("kind", "marks"), [("uint32", [2**32 - 1]), ("uint32", [2**32 - 1, 2**32 - 2]), ("float32", [2**32 - 1])]
)
def test_the_gaps_of_a_detector_do_not_make_the_others_black(kind: str, marks: list[int]) -> None:
    array = np.tile(np.arange(100, dtype=kind), (100, 1))
    array[:3] = np.resize(marks, 100)
    pixels, caption = drawn(array)
    assert (pixels[50, 50], pixels[0, 0], "black is 0, white 99" in caption) == (129, 255, True)


def test_a_large_frame_with_a_gap_in_each_block_is_drawn() -> None:
    array = np.zeros((1280, 32), "uint16")
    array[::2] = 2**16 - 1
    assert "from 0 to 65535" in drawn(array)[1]


def test_colours_stay_as_they_are() -> None:
    array = np.random.default_rng(0).integers(10, 200, (16, 30, 3), "uint8")
    np.testing.assert_array_equal(drawn(array)[0], array)
    np.testing.assert_array_equal(drawn(array / 255)[0], array)


def test_the_cache_is_bounded_and_keeps_no_error() -> None:
    cache = AnswerCache(100_000)

    async def keep(key: str, size: int, status: int = 200, **headers: str) -> None:
        await cache.keep(key, StreamingResponse([bytes(size)], status, {"Content-Length": str(size), **headers}))

    async def fill() -> None:
        await keep("used", 40_000)
        await keep("old", 40_000)
        cache.get("used")
        await keep("new", 40_000)
        await keep("large", 60_000)
        await keep("error", 1, 404)
        await keep("passing", 1, **{"Cache-Control": "no-store"})

    asyncio.run(fill())
    assert [key for key in ("used", "old", "new", "large", "error", "passing") if cache.get(key)] == ["used", "new"]
