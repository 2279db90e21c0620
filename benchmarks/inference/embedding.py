"""Embeds texts. As a program: by hand, with a pool of processes. `python embedding.py TEXTS OUTPUT`"""

import functools
import multiprocessing
import os
import sys
from pathlib import Path

import numpy as np
import torch
from sentence_transformers import SentenceTransformer

BATCH_SIZE = 64


@functools.cache
def model():
    return SentenceTransformer("sentence-transformers/all-MiniLM-L6-v2", device="cpu")


def read(path):
    return Path(path).read_text(encoding="utf-8").splitlines()


def embed(texts):
    return model().encode(list(texts), batch_size=BATCH_SIZE)


def save(vectors, path):
    np.save(path, np.stack(vectors))


def _initialize():
    torch.set_num_threads(1)
    model()


if __name__ == "__main__":
    rows = read(sys.argv[1])
    batches = [rows[start : start + BATCH_SIZE] for start in range(0, len(rows), BATCH_SIZE)]
    with multiprocessing.get_context("fork").Pool(len(os.sched_getaffinity(0)), _initialize) as pool:
        save([vector for batch in pool.imap(embed, batches) for vector in batch], sys.argv[2])
