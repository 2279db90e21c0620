"""The same work with Ray Data, whose actors load the models. `python on_ray.py MODULE SOURCE OUTPUT`"""

import os
import sys
from importlib import import_module

from benchmarks import ray_start

CORES = len(os.sched_getaffinity(0))


class Embed:
    def __call__(self, batch):
        return {"id": batch["id"], "vector": import_module("embedding").embed(batch["text"])}


class Classify:
    """It also decodes, because a separate stage would find no free core beside the actors."""

    def __call__(self, batch):
        work = import_module("classification")
        return {"path": batch["path"], "label": work.classify(work.decode(batch["path"]))}


def main(name, source, output):
    work = import_module(name)
    if name == "embedding":
        rows = [{"id": number, "text": text} for number, text in enumerate(work.read(source))]
    else:
        rows = [{"path": path} for path in work.find(source)]
    with ray_start.started(num_cpus=CORES) as ray:
        data = import_module("ray.data")
        blocks = data.from_items(rows, override_num_blocks=-(-len(rows) // work.BATCH_SIZE))
        results = blocks.map_batches(
            Embed if name == "embedding" else Classify,
            batch_size=work.BATCH_SIZE,
            compute=ray.data.ActorPoolStrategy(size=CORES),
            num_cpus=1,
        ).take_all()
    if name == "embedding":
        work.save([row["vector"] for row in sorted(results, key=lambda row: row["id"])], output)
    else:
        results.sort(key=lambda row: row["path"])
        work.save([row["path"] for row in results], [row["label"] for row in results], output)


if __name__ == "__main__":
    main(*sys.argv[1:])
