"""Ray: one local node of two processors. References are passed on, `ray.get` is called once, and an actor keeps the
model.
"""

import os
from contextlib import contextmanager
from functools import cache
from pathlib import Path

from harness import SLOTS, report

# Loopback only, as is the default on other platforms.
os.environ.update(RAY_USAGE_STATS_ENABLED="0", RAY_ENABLE_WINDOWS_OR_OSX_CLUSTER="0")

import ray

remote = cache(ray.remote)


def call(function, *arguments):
    return remote(function).remote(*arguments)


def same(value):
    return value


def summary(*fits):
    import science

    return science.summary(fits)


class Model:
    def __init__(self):
        import arrays

        self._model, self._predict = arrays.load_model(), arrays.predict

    def predict(self, number):
        return self._predict(self._model, number)


class System:
    version = ray.__version__
    _model = None

    def real(self, seed):
        import science

        rows = call(science.table, seed)
        return ray.get(call(summary, *[call(science.fit, part, rows) for part in science.PARTS]))

    def pair(self, number):
        return ray.get(call(same, call(same, number)))

    def burst(self, numbers):
        return ray.get([call(same, call(same, number)) for number in numbers])

    def model(self, number):
        self._model = self._model or call(Model)
        return ray.get(self._model.predict.remote(number))

    def frames(self):
        from arrays import FRAMES, correct, load, total

        return ray.get([call(total, call(correct, call(load, number))) for number in FRAMES])

    def to_task(self):
        from arrays import large, total

        return ray.get(call(total, call(large)))

    def to_program(self):
        from arrays import large

        return ray.get(call(large))


@contextmanager
def started():
    # Without this file, Ray asks the metadata services of clouds where it runs, even if its statistics are off.
    if Path.home() != Path(os.environ.get("TMPDIR", "")):
        raise SystemExit("start this by `python -m benchmarks.real_work`, which gives it a temporary home")
    (Path.home() / "ray_bootstrap_config.yaml").write_text("provider: {type: local}\n")
    ray.init(address="local", num_cpus=SLOTS, include_dashboard=False, log_to_driver=False, logging_level="ERROR")
    try:
        yield System()
    finally:
        ray.shutdown()


if __name__ == "__main__":
    report(started())
