"""Ray: one local node of two processors, and `ray.get` once for all results, as its documentation recommends
("Anti-pattern: Calling ray.get in a loop harms parallelism"). Large arguments are put into shared memory by Ray itself.
"""

from types import ModuleType

from benchmarks import ray_start
from benchmarks.peer import calling


def main(ray: ModuleType) -> None:
    same = ray.remote(calling.same)
    calling.report(
        calling.System(
            ray.__version__,
            call=lambda value: ray.get(same.remote(value)),
            call_each=lambda values: ray.get([same.remote(each) for each in values]),
        )
    )


with ray_start.started(num_cpus=calling.SLOTS) as module:
    main(module)
