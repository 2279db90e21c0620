"""Apply a model to many inputs

The model is loaded once in each process, because of functools.cache. With batch_size, split and
score get slices of 64 texts, and count gets one result for each text. The small table of weights
stands for a real model, such as SentenceTransformer("all-MiniLM-L6-v2").

    meshflow run predict texts=1000

             /-> split[0] --> score[0] -\\
    load --> |-> split[1] --> score[1] -|-> count
             \\->   ...          ...    -/
"""

import functools
import itertools

from meshflow import task, workflow


@functools.cache
def model():
    print("Loading the model")
    return {"clear": 2.0, "sharp": 1.0, "noisy": -1.5, "blurred": -3.0}


@task
def load(texts):
    words = itertools.cycle(["clear and sharp", "sharp but noisy", "clear but noisy", "blurred"])
    return [f"Image {number} is {next(words)}" for number in range(texts)]


@task(batch_size=64)
def split(texts):
    return [text.lower().split() for text in texts]


@task(batch_size=64)
def score(batch):
    weights = model()
    return [sum(weights.get(word, 0.0) for word in words) for words in batch]


@task
def count(scores):
    print(f"{sum(each > 0 for each in scores)} of {len(scores)} images are usable")


@workflow
def predict(texts: int = 1000):
    """Rates remarks about images.

    texts: how many remarks there are
    """
    count(score.map(split.map(load(texts))))
