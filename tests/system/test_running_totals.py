"""The calls that feed a slow running total wait for it."""

import json
from pathlib import Path

import pytest

from tests.system.model_programs import output_of
from tests.system.real_mesh import RealMesh

pytestmark = pytest.mark.system

PROGRAM = """
    import json, os, time, meshflow
    FOLDER = os.path.abspath("loaded")
    def load(number):
        open(f"{FOLDER}/{number}", "w").close()
        return bytes([number]) * 2**23
    def add(total, batch):
        time.sleep(0.03)  # The slower stage.
        numbers, ahead = total
        return [*numbers, batch[0]], max(ahead, len(os.listdir(FOLDER)) - len(numbers))
    with meshflow.Client() as client:
        batches = client.map(load, range(60))
        total = [], 0
        for number in ORDER:
            total = client.submit(add, total, batches[number])
        del batches
        print(json.dumps(total.result()))
"""


@pytest.mark.parametrize("order", [[*range(60)], [*range(0, 60, 2), *range(59, 0, -2)]], ids=["in order", "mixed"])
def test_few_results_wait_and_any_order_ends(calm: RealMesh, tmp_path: Path, order) -> None:
    (tmp_path / "loaded").mkdir()
    (numbers, ahead), _ = output_of(calm, tmp_path, PROGRAM.replace("ORDER", json.dumps(order)))
    assert numbers == order
    assert ahead <= 16 or order != sorted(order)
