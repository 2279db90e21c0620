"""Dask distributed: a local cluster of two worker processes with one thread each. A graph is made with `delayed` and
handed over whole, and the model stays on a worker as a future.
"""

from contextlib import contextmanager

import distributed
from dask import delayed
from harness import SLOTS, report


def call(function, *arguments):
    return delayed(function, pure=False)(*arguments)


def same(value):
    return value


class System:
    version = distributed.__version__
    _model = None

    def __init__(self, client):
        self._client = client

    def _computed(self, graph, retries=0):
        return self._client.gather(self._client.compute(graph, optimize_graph=False, retries=retries))

    def real(self, seed):
        import science

        rows = call(science.table, seed)
        return self._computed(call(science.summary, [call(science.fit, part, rows) for part in science.PARTS]))

    def pair(self, number):
        return self._computed(call(same, call(same, number)))

    def burst(self, numbers):
        """Each run is a submission of its own, as in the other systems."""
        compute = self._client.compute
        return self._client.gather([compute(call(same, call(same, each)), optimize_graph=False) for each in numbers])

    def model(self, number):
        from arrays import load_model, predict

        self._model = self._model or self._client.submit(load_model)
        return self._client.submit(predict, self._model, number).result()

    def frames(self, retries=0):
        from arrays import FRAMES, correct, load, total

        return self._computed([call(total, call(correct, call(load, number))) for number in FRAMES], retries)

    def frames_retries(self):
        return self.frames(retries=2)

    def to_task(self):
        from arrays import large, total

        return self._computed(call(total, call(large)))

    def to_program(self):
        from arrays import large

        return self._computed(call(large))


@contextmanager
def started():
    cluster = distributed.LocalCluster(
        n_workers=SLOTS,
        threads_per_worker=1,
        host="127.0.0.1",
        dashboard_address="127.0.0.1:0",
        scheduler_kwargs={"dashboard": False},
    )
    with cluster, distributed.Client(cluster) as client:
        yield System(client)


if __name__ == "__main__":
    report(started())
