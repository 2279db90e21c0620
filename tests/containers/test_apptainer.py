"""A real Apptainer, with a folder as its image."""

import shutil
from pathlib import Path

import pytest

from meshflow.containers import ContainerTask
from tests.containers.conftest import BUSYBOX
from tests.skips import needs_program

pytestmark = [needs_program("apptainer"), needs_program("busybox"), pytest.mark.slow]


def test_tmp_has_room_and_variables_stay_text(tmp_path: Path, run, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("APPTAINER_USERNS", "1")  # As for a user who is not root.
    for name in ("bin", "dev", "etc", "proc", "sys", "tmp", "var/tmp", "workspace"):
        (tmp_path / name).mkdir(parents=True)
    shutil.copy(str(BUSYBOX), tmp_path / "bin/busybox")
    (tmp_path / "bin/sh").symlink_to("busybox")
    text = "pa$word1 $(echo 7) `id` \"a\" 'b' \\n c,d=e"
    commands = [["busybox", "dd", "if=/dev/zero", "of=/tmp/x", "bs=1M", "count=70"], ["sh", "-c", 'echo "$$IT"']]
    task = ContainerTask("it", str(tmp_path), commands, arg="out", env={"IT": text}, runtime="apptainer")
    assert run(task).data["out"] == text
