"""The files and commands of the pipelines, which are the same for all systems. Standard library only.

A system has a method for each pipeline, which runs it as a user would: one command, from its start to its end, in the
current folder.
"""

import os
import random
import subprocess
from pathlib import Path

COUNT = int(os.environ.get("BENCHMARK_FILES", "2000"))
LARGE_BYTES = int(os.environ.get("BENCHMARK_MEGABYTES", "3000")) * 10**6
_LINES = 200
_BLOCK_BYTES = 10**6

EACH = "sort -n -o {output} {input}"
MERGE = "cat {input} > {output}"
READERS = {
    "lines": "wc -l < {input} > {output}",
    "crc": "cksum < {input} > {output}",
    "sum": "sum -s < {input} > {output}",
}


def make_small_files():
    """Returns the expected content of `all.txt`."""
    numbers, expected = random.Random(0), []
    Path("raw").mkdir()
    for sample in range(COUNT):
        values = [numbers.randrange(10**6) for _ in range(_LINES)]
        Path(f"raw/s{sample:06}.txt").write_text("".join(f"{value}\n" for value in values))
        expected += [f"{value}\n" for value in sorted(values)]
    os.sync()
    return "".join(expected)


def make_large_file():
    """Returns the expected contents of the outputs of `READERS`."""
    block = random.Random(0).randbytes(_BLOCK_BYTES)
    with open("large.bin", "wb") as file:
        for _ in range(LARGE_BYTES // _BLOCK_BYTES):
            file.write(block)
    os.sync()
    commands = (command.format(input="large.bin", output="/dev/stdout") for command in READERS.values())
    return [subprocess.run(each, shell=True, stdout=subprocess.PIPE, text=True, check=True).stdout for each in commands]


def call(*command):
    ended = subprocess.run(command, capture_output=True, text=True, check=False)
    if ended.returncode:
        raise SystemExit(f"{command[0]} has failed: {ended.stdout[-500:]} {ended.stderr[-500:]}")
    return ended.stdout
