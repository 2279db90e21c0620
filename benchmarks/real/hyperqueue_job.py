"""The pipeline of small files for HyperQueue."""

import os

from file_work import EACH, MERGE
from harness import SLOTS
from hyperqueue import Job, LocalCluster
from hyperqueue.cluster import WorkerConfig


def main():
    job = Job(default_workdir=os.getcwd())

    def add(command, source, target, after=()):
        text = command.format(input=source, output=target)
        return job.program(["sh", "-c", text], stdout=None, stderr=None, deps=after)

    os.mkdir("sorted")
    add(MERGE, "sorted/*.txt", "all.txt", [add(EACH, f"raw/{name}", f"sorted/{name}") for name in os.listdir("raw")])
    with LocalCluster(worker_config=WorkerConfig(cores=SLOTS)) as cluster:
        client = cluster.client()
        client.wait_for_jobs([client.submit(job)])


if __name__ == "__main__":
    main()
