"""Ray. It has only calls, whose references are passed on, and no collections of Dask."""

import sys
from functools import cache

import work

from benchmarks import ray_start


class System:
    def __init__(self, ray):
        self.version, self._get, self._remote = ray.__version__, ray.get, cache(ray.remote)

    def calls(self, graph, *arguments):
        return self._get(work.graph_of(graph)(lambda each, *given: self._remote(each).remote(*given), *arguments))

    workflow = calls


if __name__ == "__main__":
    with ray_start.started(sys.argv[1], _node_ip_address=sys.argv[2]) as ray:
        work.serve(System(ray))
