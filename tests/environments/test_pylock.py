"""Where the packages of a `pylock.toml` may come from."""

import sys

import pytest

from meshflow.environments import pylock

WHEEL = "fit-1.0-py3-none-any.whl"
MIRRORED = f"https://mirror.example/packages/ab/cd/{'e' * 60}/{WHEEL}"
PRIVATE = f"https://lab.example/wheels/{WHEEL}"


@pytest.mark.parametrize(
    ("url", "hashes", "line"),
    [
        (MIRRORED, {"sha256": "12"}, "fit==1.0 --hash=sha256:12"),
        (MIRRORED, {"md5": "12"}, f"fit @ {MIRRORED}"),
        (PRIVATE, {"sha256": "12"}, f"fit @ {PRIVATE} --hash=sha256:12"),
    ],
    ids=["public", "weak hash", "private"],
)
def test_only_a_public_package_with_a_hash_may_come_from_any_index(url, hashes, line, tmp_path):
    package = {"name": "fit", "version": "1.0", "wheels": [{"url": url, "hashes": hashes}]}
    lock = {"lock-version": "1.0", "packages": [package]}
    assert pylock.select(lock, tmp_path / "pylock.toml", sys.executable, lambda _: False) == {"fit==1.0": line}
