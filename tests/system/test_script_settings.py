"""What a script or program has set reaches its tasks and calls, on a real mesh."""

import subprocess
import sys
from pathlib import Path
from textwrap import dedent
from typing import Any

import pytest

from meshflow.protocol.records import State
from tests.patience import PATIENCE_S
from tests.system.real_mesh import RealMesh, finish

pytestmark = pytest.mark.system


def write(folder: Path, **files: str) -> Path:
    """Returns the first of the files."""
    for name, text in files.items():
        (folder / f"{name}.py").write_text(dedent(text))
    return folder / f"{next(iter(files))}.py"


def result_of(mesh: RealMesh, script: Path) -> Any:
    run = mesh.submit(str(script), {})
    assert finish(run) is State.COMPLETED, run.reason
    return run.result()


SETTINGS = """
    import decimal, logging, sys, warnings
    import numpy as np
    from meshflow import task, workflow
    import rounding

    class Drift(UserWarning):
        pass

    decimal.getcontext().prec = 5
    np.seterr(divide="raise")
    np.set_printoptions(formatter={"float": lambda x: f"<{x:.1f}>"})
    warnings.simplefilter("error", Drift)
    logging.getLogger("beam").setLevel(logging.DEBUG)
    sys.setrecursionlimit(3456)

    @task
    def look(before=()):
        try:
            warnings.warn(Drift())
            raised = False
        except Drift:
            raised = True
        found = rounding.third(), np.geterr()["divide"], str(np.ones(1)), raised
        found += logging.getLogger("beam").level, sys.getrecursionlimit()
        decimal.getcontext().prec = 2
        np.seterr(all="ignore")
        warnings.resetwarnings()
        return [*before, found]

    @workflow
    def flow():
        return look(look())
"""

ROUNDING = """
    import decimal
    decimal.getcontext().prec = 9
    def third():
        return str(decimal.Decimal(1) / 3)
"""


def test_each_task_has_the_settings_of_its_script(calm_pair: RealMesh, tmp_path: Path) -> None:
    found = result_of(calm_pair, write(tmp_path, flow=SETTINGS, rounding=ROUNDING))
    assert found == 2 * [("0.33333", "raise", "[<1.0>]", True, 10, 3456)]
    assert sys.getrecursionlimit() != 3456


DRAWING = """
    import random
    import numpy as np
    from meshflow import task, workflow
    import noise
    from noise import rng as imported

    random.seed({seed})
    np.random.seed({seed})
    rng, legacy, plain = np.random.default_rng({seed}), np.random.RandomState({seed} and 1), random.Random({seed} and 2)

    @task
    def draw(own, shared):
        generators = random, np.random, rng, rng.spawn(1)[0], legacy, plain, noise.rng, imported, shared
        return [each.random() for each in generators], own.random()

    @task
    def collect(drawn):
        return drawn

    @workflow
    def flow():
        own = [np.random.default_rng(number) for number in range(4)]
        return collect(draw.map(own, shared=np.random.default_rng({seed} and 3)))
"""


@pytest.mark.parametrize("seed", [7, None])
def test_each_task_draws_its_own_numbers_and_a_seed_repeats_them(
    calm_pair: RealMesh, tmp_path: Path, seed: int | None
) -> None:
    numpy = pytest.importorskip("numpy")
    noise = f"import numpy\nrng = numpy.random.default_rng({seed and 8})"
    script = write(tmp_path, flow=DRAWING.format(seed=seed), noise=noise)
    runs = [result_of(calm_pair, script) for _ in range(2)]
    first, second = ([number for numbers, _ in run for number in numbers] for run in runs)
    assert len({*first}) == len(first)
    assert first == second if seed else {*first}.isdisjoint(second)
    assert [own for _, own in runs[0]] == [numpy.random.default_rng(number).random() for number in range(4)]


MODULES = {
    "flow": """
        import numpy as np
        from meshflow import task, workflow
        import rig, shapes, round_shapes, mending
        from rig import MISSING, guard

        rig.Camera.gain = 3
        rig.camera.exposure = 0.5
        rig.OPTIONS["dark"]["frames"] = 4
        rig.FLAT[0] = 2
        rig.Camera.name = lambda self: "patched"

        class Star(shapes.Shape, key="star"):
            pass

        shapes.area.register(int, lambda number: "of the script")

        class Fit: pass
        class Line(Fit): pass
        class Peak(Fit): pass

        @task
        def look(before=()):
            import round_shapes
            with guard:
                found = rig.camera.gain, rig.camera.exposure, rig.OPTIONS, rig.FLAT[0], rig.camera.name()
            found += rig.is_missing(MISSING), shapes.KEYS, {key: each.key for key, each in shapes.BY_KEY.items()}
            found += tuple([each.__name__ for each in base.__subclasses__()] for base in (shapes.Shape, Fit))
            import string
            found += shapes.area(1), string.mended
            return [*before, (*found, shapes.BY_KEY["star"] is Star, Peak.__name__)]

        @workflow
        def flow():
            return look(look())
    """,
    "rig": """
        import threading
        import numpy as np
        class Camera:
            gain = 1
            def __init__(self):
                self.exposure = 1
            def name(self):
                return "plain"
        camera, OPTIONS, FLAT = Camera(), {"dark": {"frames": 1}}, np.ones(10_000)
        MISSING, guard = object(), threading.Lock()
        def is_missing(value):
            return value is MISSING
    """,
    "shapes": """
        import functools
        area = functools.singledispatch(lambda shape: None)
        BY_KEY, KEYS = {}, []
        class Shape:
            def __init_subclass__(cls, key):
                cls.key, BY_KEY[key] = key, cls
                KEYS.append(key)
    """,
    "mending": "import string\nstring.mended = True",
    "round_shapes": """
        from shapes import Shape
        class Disk(Shape, key="disk"):
            pass
    """,
}


def test_tasks_see_module_changes_made_by_script(calm_pair: RealMesh, tmp_path: Path) -> None:
    pytest.importorskip("numpy")
    of_rig = 3, 0.5, {"dark": {"frames": 4}}, 2, "patched", True
    of_shapes = ["disk", "star"], {"disk": "disk", "star": "star"}, ["Disk", "Star"], ["Line", "Peak"]
    of_shapes += "of the script", True, True, "Peak"
    assert result_of(calm_pair, write(tmp_path, **MODULES)) == 2 * [(*of_rig, *of_shapes)]


PROGRAM = """
    import decimal, random
    import joblib
    import numpy as np
    import meshflow, meshflow.joblib_backend
    import rig

    rng = np.random.default_rng(1)
    random.seed(2)

    def draw(_):
        return rng.random(), random.random(), rig.rng.random()

    def third(_=None):
        return str(decimal.Decimal(1) / 3)

    with meshflow.Client() as client:
        for gain in (3, 1, 4):
            rig.GAIN = rig.Camera.gain = rig.camera.exposure = rig.OPTIONS["dark"] = decimal.getcontext().prec = gain
            assert client.submit(rig.look).result() == rig.look(), gain
            assert client.submit(third).result() == third(), gain
        drawn = client.gather(client.map(draw, range(20))) + [client.submit(draw, client.submit(int)).result()]
        with joblib.parallel_config("meshflow", client=client):
            drawn += joblib.Parallel()(joblib.delayed(draw)(each) for each in range(100))
            assert {*joblib.Parallel()(joblib.delayed(third)(each) for each in range(100))} == {third()}
        assert len({number for each in drawn for number in each}) == 3 * len(drawn)
        print(drawn)
"""

RIG = """
    import random
    GAIN = 1
    OPTIONS = {"dark": 1}
    rng = random.Random(3)
    class Camera:
        gain = 1
        def __init__(self):
            self.exposure = 1
    camera = Camera()
    def look():
        return GAIN, Camera.gain, camera.exposure, OPTIONS
"""


def test_calls_see_program_settings_as_of_submit(calm_pair: RealMesh, tmp_path: Path) -> None:
    command = [sys.executable, str(write(tmp_path, program=PROGRAM, rig=RIG))]
    first, second = (
        subprocess.run(command, env=calm_pair.environment, capture_output=True, text=True, timeout=PATIENCE_S)
        for _ in range(2)
    )
    assert (first.returncode, first.stderr) == (0, "")
    assert first.stdout == second.stdout


SWEEP = """
    import dataclasses, meshflow

    @dataclasses.dataclass
    class Peak:
        x: float
        def spacing(self):
            return WAVELENGTH / self.x

    with meshflow.Executor() as pool:
        for WAVELENGTH in (1, 2, 3):
            peak = pool.submit(lambda: Peak(1)).result()
            print(peak.spacing(), pool.submit(lambda each: each.spacing(), peak).result())
"""

SEEN = """
    from meshflow import task, workflow
    GAIN = 1

    class Peak:
        def height(self):
            return GAIN

    @task
    def find():
        return Peak()

    @task
    def scale(peak, gain):
        global GAIN
        before, GAIN = peak.height(), gain
        return before, peak.height(), Peak().height()

    @task
    def look(peak, scaled):
        return scaled, peak.height()

    @workflow
    def seen():
        peak = find()
        return look(peak, scale(peak, 5))
"""


def test_a_result_does_not_change_the_classes_of_its_receiver(calm_pair: RealMesh, tmp_path: Path) -> None:
    command = [sys.executable, str(write(tmp_path, sweep=SWEEP))]
    swept = subprocess.run(command, env=calm_pair.environment, capture_output=True, text=True, timeout=PATIENCE_S)
    assert (swept.stderr, swept.stdout.split()) == ("", ["1.0", "1.0", "2.0", "2.0", "3.0", "3.0"])
    assert result_of(calm_pair, write(tmp_path, seen=SEEN)) == ((1, 5, 5), 1)
