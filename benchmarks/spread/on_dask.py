"""Dask distributed. Calls are futures; a workflow is made with `delayed`, and handed over whole."""

import sys

import distributed
import work
from dask import delayed


class System:
    version = distributed.__version__

    def __init__(self, client):
        self._client = client

    def calls(self, graph, *arguments):
        futures = work.graph_of(graph)(lambda *call: self._client.submit(*call, pure=False), *arguments)
        return self._client.gather(futures)

    def workflow(self, graph, *arguments):
        ends = work.graph_of(graph)(lambda function, *given: delayed(function, pure=False)(*given), *arguments)
        return self._client.gather(self._client.compute(ends, optimize_graph=False))

    def compute(self, collection):
        return collection.compute(scheduler=self._client)


if __name__ == "__main__":
    with distributed.Client(sys.argv[1], timeout=300) as client:
        client.wait_for_workers(int(sys.argv[2]))
        work.serve(System(client))
