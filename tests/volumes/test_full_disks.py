"""The error for an input that does not fit names the disk that is full."""

import pytest

from meshflow import Volume
from meshflow.volumes.connection import WORK_AREA
from meshflow.volumes.storage import DiskFull, Storage


@pytest.mark.parametrize("is_folder", [True, False])
def test_advice_fits_the_working_folder_and_the_volume(tmp_path, is_folder):
    storage = Storage(Volume("lab", str(tmp_path) if is_folder else f"memory://{tmp_path.name}"))
    target = tmp_path / (WORK_AREA if is_folder else "") / "step/input"
    with pytest.raises(OSError, match="No space") as full, open("/dev/full", "wb", buffering=0) as file:
        file.write(b"x")
    error = storage._copy_failure(full.value, "input", target)
    assert isinstance(error, DiskFull)
    assert (f"make room in {tmp_path}," in str(error), "copy_inputs" in str(error)) == (is_folder, is_folder)
    assert ("TMPDIR" in str(error)) is not is_folder
