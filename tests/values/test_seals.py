"""In a retry, a called task returns the file with its earlier result."""

import os

import pytest

from meshflow.system.memory_file import write_memory_file


def test_a_sealed_file_may_be_sealed_again():
    file = write_memory_file([b"value"])
    file.seal()
    file.seal()
    with pytest.raises(PermissionError):
        os.pwrite(file.fileno, b"x", 0)
