"""A process copies in advance the pages that earlier processes of its fork server have written to."""

import subprocess
import sys

import pytest

PROGRAM = """
import ctypes, mmap, os, resource
from meshflow.system.hot_pages import HotPages

memory = mmap.mmap(-1, 2000 * mmap.PAGESIZE, mmap.MAP_PRIVATE)
memory.madvise(mmap.MADV_NOHUGEPAGE)
memory.write(b"a" * len(memory))
try:
    memory.madvise(23, 0, mmap.PAGESIZE)
except OSError:
    raise SystemExit
pages = HotPages()
for has_task in (False, False, False, False, True):
    if not os.fork():
        pages.copy(lambda: has_task)
        assert memory[:] == b"a" * len(memory)
        before = resource.getrusage(0).ru_minflt
        for place in range(0, len(memory), 2 * mmap.PAGESIZE):
            memory[place] = 0
        print(resource.getrusage(0).ru_minflt - before, flush=True)
        pages.record()
        os._exit(0)
    os.wait()
"""


def test_later_processes_prefault_hot_pages_unless_a_task_arrives_first():
    text = subprocess.run([sys.executable, "-c", PROGRAM], capture_output=True, text=True, check=True).stdout
    if not text:
        pytest.skip("the kernel is older than 5.14")
    assert [int(count) > 500 for count in text.split()] == [True, True, True, False, True]
