"""Which runtime gets an image."""

import pytest

from meshflow.containers.running import find_runtime


@pytest.mark.parametrize(
    ("image", "runtime"), [("python:3.12", "podman"), ("tools.sif", "apptainer"), ("/opt/box", "apptainer")]
)
def test_an_image_in_a_file_or_folder_goes_to_apptainer(image, runtime, tmp_path, monkeypatch):
    for name in ("podman", "apptainer"):
        (tmp_path / name).symlink_to("/bin/true")
    monkeypatch.setenv("PATH", str(tmp_path))
    assert find_runtime(None, image) == runtime
