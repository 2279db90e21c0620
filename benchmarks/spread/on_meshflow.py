"""MeshFlow, with all settings as they come. Each graph is a workflow of its own."""

from functools import cache

import work

from meshflow import Client, task, workflow
from meshflow.version import __version__


@task
def collect(results):
    return results


def _flow(graph, arguments):
    as_task = cache(task)
    results = work.graph_of(graph)(lambda function, *given: as_task(function)(*given), *arguments)
    return collect(results) if len(results) > 1 else results[0]


class System:
    version = __version__

    def __init__(self, client):
        self._client = client

    def calls(self, graph, *arguments):
        return self._client.gather(work.graph_of(graph)(self._client.submit, *arguments))

    def workflow(self, graph, *arguments):
        found = self._client.submit(workflow(lambda: _flow(graph, arguments), name=graph)).result()
        return found if isinstance(found, list) else [found]

    def compute(self, collection):
        from meshflow.dask_get import get

        return collection.compute(scheduler=get, client=self._client)


if __name__ == "__main__":
    with Client() as client:
        work.serve(System(client))
