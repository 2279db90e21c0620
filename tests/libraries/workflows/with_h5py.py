import io
import os
import tempfile

import checking
import h5py
import numpy as np

from meshflow import task, workflow

TEXT = h5py.string_dtype()


@task
def write():
    path = os.path.join(tempfile.mkdtemp(), "scan.h5")
    with h5py.File(path, "w") as file:
        file.create_dataset("frames", data=np.arange(4.0)[:, None] * np.ones(50_000), compression="gzip", chunks=True)
        file.create_dataset("motors", data=["x", "y"], dtype=TEXT)
        file.attrs["energy"] = 12
    return path


@task
def read(number, path):
    with h5py.File(path) as file:
        return file["frames"][number], file["motors"][:], dict(file.attrs)


@task
def check(found, path):
    assert [frame.mean() for frame, _, _ in found] == [0, 1, 2, 3]
    with h5py.File(path, "a") as file, h5py.File(io.BytesIO(), "w") as other:
        file["again"] = other["motors"] = found[0][1]
        assert (list(file["again"].asstr()), found[0][2]) == (["x", "y"], {"energy": 12})
    print("checked")
    return "run is right"


@workflow
def flow():
    path = write()
    return check(read.map(range(4), path=path), path)


def calls(client):
    assert client.submit(read.function, 3, client.submit(write.function)).result()[0].sum() == 150_000


if __name__ == "__main__":
    checking.main(flow, calls)
