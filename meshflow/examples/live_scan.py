"""Reducing the frames of a scan while they arrive

The task follow looks into a folder, and calls the task reduce for each new frame, until the file
"done" ends the scan. It passes the handles to total, so the results do not go through follow.

    meshflow run live_scan frames=20

A thread stands in for the detector. If follow is repeated, it lists the folder again, and finds the
calls for the frames that it has already seen. If nodes on several hosts run the tasks, all of them must
be able to access the folder.
"""

import shutil
import threading
import time
from pathlib import Path
from tempfile import gettempdir

from meshflow import task, workflow


def detector(folder, frames):
    for number in range(frames):
        time.sleep(0.05)
        (folder / "partial").write_text(" ".join(str(number + pixel) for pixel in range(10)))
        (folder / "partial").rename(folder / f"{number:04}.frame")
    (folder / "done").touch()


@task
def reduce(path):
    return sum(map(int, path.read_text().split()))


@task
def total(counts):
    return sum(counts)


@task
def follow(top, frames, *, context):
    folder = Path(top, f"meshflow-scan-{context.workflow_id}")
    folder.mkdir(exist_ok=True)
    threading.Thread(target=detector, args=(folder, frames), daemon=True).start()
    reduced, is_done = {}, False
    while not is_done:
        time.sleep(0.02)
        is_done = (folder / "done").exists()  # Before the listing, so that no frame is missed.
        for path in sorted({*folder.glob("*.frame")} - reduced.keys()):
            reduced[path] = reduce(path)
            context.progress(len(reduced), frames)
    counts = total([reduced[path] for path in sorted(reduced)]).result()
    shutil.rmtree(folder)
    return counts


@workflow
def live_scan(frames: int = 20, folder: str = gettempdir()):
    """Adds up the counts of all frames.

    frames: how many the detector writes
    folder: where the folder of the scan is made
    """
    return follow(folder, frames)
