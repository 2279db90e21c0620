"""Ray: one local node of two processors. References are passed on, `ray.get` is called once, and an actor keeps the
model.
"""

from contextlib import contextmanager
from functools import cache

from harness import SLOTS, report

from benchmarks import ray_start


@cache
def remote(function):
    import ray

    return ray.remote(function)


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
    _model = None

    def __init__(self, ray):
        self.version, self._get = ray.__version__, ray.get

    def real(self, seed):
        import science

        rows = call(science.table, seed)
        return self._get(call(summary, *[call(science.fit, part, rows) for part in science.PARTS]))

    def pair(self, number):
        return self._get(call(same, call(same, number)))

    def burst(self, numbers):
        return self._get([call(same, call(same, number)) for number in numbers])

    def model(self, number):
        self._model = self._model or call(Model)
        return self._get(self._model.predict.remote(number))

    def frames(self):
        from arrays import FRAMES, correct, load, total

        return self._get([call(total, call(correct, call(load, number))) for number in FRAMES])

    def to_task(self):
        from arrays import large, total

        return self._get(call(total, call(large)))

    def to_program(self):
        from arrays import large

        return self._get(call(large))


@contextmanager
def started():
    with ray_start.started(num_cpus=SLOTS) as ray:
        yield System(ray)


if __name__ == "__main__":
    report(started())
