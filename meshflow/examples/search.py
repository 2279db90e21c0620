"""A search that keeps four trials in flight

The task explore calls the task trial, and starts another one whenever a trial ends. Each new trial
begins near the best position so far. A trial that diverges is left out, and does not fail the run.

    meshflow run search trials=40

If the node of explore dies, explore starts again on another node. Its generator has a seed, and wait
gives the trials in the same order as before, so it finds all trials that have ended or are running.
"""

import random
import time

from meshflow import task, wait, workflow

IN_FLIGHT = 4


class Diverged(Exception):
    pass


@task
def trial(x):
    time.sleep(0.02)
    if x < -1:
        raise Diverged(f"there is no fit at {x:.2f}")
    return (x - 2) ** 2


@task
def explore(trials, *, context):
    noise = random.Random(1)
    running, best, started = {}, {"x": 0.0, "loss": float("inf")}, 0
    while running or started < trials:
        while started < trials and len(running) < IN_FLIGHT:
            x = noise.gauss(best["x"], 1.5)
            running[trial(x)] = x
            started += 1
        ended = wait(running)
        x = running.pop(ended)
        context.progress(started - len(running), trials)
        try:
            if (loss := ended.result()) < best["loss"]:
                best = {"x": x, "loss": loss}
        except Diverged as error:
            print(error)
    return best


@workflow
def search(trials: int = 24):
    """Finds the minimum of a function.

    trials: how many positions are tried
    """
    return explore(trials)
