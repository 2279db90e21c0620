"""Results made with real libraries are kept while nothing changes, and made again when their data or code do.

Each is skipped without its library; `make libraries` installs them.
"""

import subprocess
import sys
from importlib.util import find_spec
from itertools import count
from pathlib import Path

import pytest

from meshflow.protocol.records import State
from tests.skips import needs_library
from tests.system.conftest import calm_pair as calm_pair
from tests.system.conftest import shared_meshes as shared_meshes
from tests.system.real_mesh import RealMesh, finish

pytestmark = pytest.mark.system

SCRIPT = """
import {library}
from pathlib import Path
from meshflow import task, workflow

HERE = Path(__file__).parent
{top}

@task(cache=True)
def measure():
    return int({body})

@workflow
def main():
    return measure()
"""

MODEL = """
class Settings(pydantic.BaseModel):
    gain: float = pydantic.Field(1, gt=0)
    tags: set[str] = {"a", "b", "c"}

    @pydantic.field_validator("gain")
    @classmethod
    def scaled(cls, gain):
        return NUMBER * gain
"""

FRAMES = "with h5py.File('frames.h5', 'w') as file: file['counts'] = [NUMBER]\nif NUMBER == 1:\n  "

USES = {
    "a computed name": ("h5py", "", "h5py.File(f'{HERE}/frames' + '.h5')['counts'][0]", FRAMES + "pass"),
    "an external link": (
        *("h5py", "", "h5py.File(HERE / 'master.h5')['data'][0]"),
        FRAMES + "h5py.File('master.h5', 'w')['data'] = h5py.ExternalLink('frames.h5', 'counts')",
    ),
    "a virtual dataset": (
        *("h5py", "", "h5py.File(HERE / 'master.h5')['data'][0]"),
        FRAMES + "layout = h5py.VirtualLayout((1,), int); layout[:] = h5py.VirtualSource('frames.h5', 'counts', (1,))\n"
        "  with h5py.File('master.h5', 'w') as file: file.create_virtual_dataset('data', layout)",
    ),
    "a partitioned dataset": (
        *("pyarrow.parquet", "", "pyarrow.parquet.read_table(HERE / 'scans')['counts'][0].as_py()"),
        "import os; os.makedirs('scans/day=1', exist_ok=True)\n"
        "pyarrow.parquet.write_table(pyarrow.table({'counts': [NUMBER]}), 'scans/day=1/a.parquet')",
    ),
    "an image": (
        "cv2",
        "",
        "cv2.imread(str(HERE / 'a.png'))[0, 0, 0]",
        "import numpy; cv2.imwrite('a.png', numpy.uint8([[NUMBER]]))",
    ),
    "an image in a table": (
        "cv2",
        "import pandas\nSCANS = pandas.DataFrame({'gain': [1], 'file': [f'{HERE}/a.png']})",
        "cv2.imread(SCANS.file[0])[0, 0, 0]",
        "import numpy; cv2.imwrite('a.png', numpy.uint8([[NUMBER]]))",
    ),
    "a pattern": (
        "polars",
        "",
        "polars.scan_csv(HERE / '*.csv').collect()['n'].max()",
        "print('n\\nNUMBER', file=open('NUMBER.csv', 'w'))",
    ),
    "a database whose writer was killed": (
        "sqlite3",
        "",
        "sqlite3.connect(f'file:{HERE}/log.db?mode=ro', uri=True).execute('select count(*) from scans').fetchone()[0]",
        "import os; log = sqlite3.connect('log.db'); log.executescript('pragma journal_mode=wal; "
        "create table if not exists scans(counts); insert into scans values (1)'); os._exit(0)",
    ),
    "a validator": ("pydantic", MODEL, "Settings(gain=1).gain", ""),
    "a compiled function": ("numba", "@numba.njit(cache=False)\ndef gain(): return NUMBER", "gain()", ""),
    "a ufunc": ("numba", "@numba.vectorize(['i8(i8)'])\ndef gain(x): return NUMBER * x", "gain(1)", ""),
    "an optimizer": ("torch", "", "NUMBER * len(torch.optim.Adam([torch.ones(1)]).param_groups)", ""),
    "a tensor": ("torch", "GAINS = torch.tensor([NUMBER])", "GAINS.sum()", ""),
}


@pytest.mark.parametrize(("library", "top", "body", "writing"), USES.values(), ids=USES)
def test_result_is_reused_until_its_data_or_code_changes(
    calm_pair: RealMesh, tmp_path: Path, library, top, body, writing
):
    if not find_spec(library.partition(".")[0]):
        pytest.skip(needs_library(library))
    script, seeds = tmp_path / "scan.py", count(1)

    def submitted():
        with pytest.MonkeyPatch.context() as patch:  # The order of sets must not count.
            patch.setitem(calm_pair.environment, "PYTHONHASHSEED", str(next(seeds)))
            done = calm_pair.cli("submit", str(script), "--wait", timeout=180)
        run = calm_pair.client().run(done.stdout.split()[0])
        assert finish(run) is State.COMPLETED, run.reason
        return run.result(), run.view().tasks[0].reason.startswith("cached")

    for number in (1, 2):
        script.write_text(
            SCRIPT.format(
                library=library, top=top.replace("NUMBER", str(number)), body=body.replace("NUMBER", str(number))
            )
        )
        if writing:
            program = f"import {library}\n{writing}".replace("NUMBER", str(number))
            subprocess.run([sys.executable, "-c", program], cwd=tmp_path, check=True)
        assert [submitted(), submitted()] == [(number, False), (number, True)]
