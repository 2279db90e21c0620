"""Decodes and classifies images. As a program: by hand, with a pool of processes.
`python classification.py FOLDER OUTPUT`"""

import functools
import multiprocessing
import os
import sys
from pathlib import Path

import numpy as np
import pyarrow.parquet
import timm
import torch
from PIL import Image

BATCH_SIZE = 32

_MEAN = torch.tensor([0.485, 0.456, 0.406]).view(3, 1, 1)
_DEVIATION = torch.tensor([0.229, 0.224, 0.225]).view(3, 1, 1)


@functools.cache
def model():
    return timm.create_model("resnet18.a1_in1k", pretrained=True).eval()


def find(folder):
    return sorted(map(str, Path(folder).glob("*.jpg")))


def decode(paths):
    return np.stack([np.asarray(Image.open(path).convert("RGB").resize((224, 224))) for path in paths])


def classify(images):
    pixels = torch.from_numpy(np.stack(images)).permute(0, 3, 1, 2) / 255
    with torch.inference_mode():
        return model()((pixels - _MEAN) / _DEVIATION).argmax(1).tolist()


def save(paths, labels, output):
    pyarrow.parquet.write_table(pyarrow.table({"path": paths, "label": labels}), output)


def _initialize():
    torch.set_num_threads(1)
    model()


def _labels(paths):
    return classify(decode(paths))


if __name__ == "__main__":
    files = find(sys.argv[1])
    batches = [files[start : start + BATCH_SIZE] for start in range(0, len(files), BATCH_SIZE)]
    with multiprocessing.get_context("fork").Pool(len(os.sched_getaffinity(0)), _initialize) as pool:
        save(files, [label for batch in pool.imap(_labels, batches) for label in batch], sys.argv[2])
