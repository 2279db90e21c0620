"""Small random projects, and random edits in them: retry and cache give what a fresh run gives, and nothing runs that
the edits have not reached.

Each way to get a number is a task of its own. `N` stands for the number, which an edit replaces. `K` makes names
unique. A file with the text `->N` is a link, and one with `N*` has so many bytes.
"""

import random
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import pytest

from meshflow.protocol.records import State
from tests.patience import IS_STRESS
from tests.skips import seed_cases
from tests.system.real_mesh import RealMesh, finish, running

pytestmark = pytest.mark.system


class Way(NamedTuple):
    body: str
    top: str = ""
    files: tuple[tuple[str, str], ...] = ()
    is_for_all: bool = False
    """Whether an edit counts for all tasks."""
    is_python: bool = False
    """Whether it starts another Python, for which all modules count."""


def way(body, top="", is_for_all=False, is_python=False, **files):
    names = ((name.replace("__", "/", 1).replace("_dot_", "."), text) for name, text in files.items())
    return Way(body, top, tuple(names), is_for_all, is_python)


GAIN = "def gain(): return N"
WAYS = {
    "constant": way("N"),
    "global": way("GAIN_K", "GAIN_K = N"),
    "set": way("max(map(int, GAINS_K))", "GAINS_K = {'0', '1', 'N'}"),
    "class": way("Gain_K().value", "class Gain_K:\n    value = N"),
    "imported as": way("c_K.gain()", "import cal_K as c_K", cal_K_dot_py=GAIN),
    "imported within": way("__import__('cal_K').gain()", cal_K_dot_py=GAIN),
    "imported by name": way("importlib.import_module('cal' + '_K').gain()", cal_K_dot_py=GAIN),
    "imported through": way(
        "importlib.import_module('cal_K').gain()", cal_K_dot_py="from base_K import gain", base_K_dot_py=GAIN
    ),
    "imported before": way(
        "first_K() + first_K()", "def first_K():\n    import cal_K\n    return cal_K.gain()", cal_K_dot_py=GAIN
    ),
    "set in a module": way(
        "importlib.import_module('cal_K').GAIN", "import cal_K\ncal_K.GAIN = N", cal_K_dot_py="GAIN = 0"
    ),
    "outside the snapshot": way(
        "runpy.run_path(str(HERE / 'tools-K' / 'cal.py'))['gain']()", **{"tools-K__cal_dot_py": GAIN}
    ),
    "file": way("int((HERE / 'gain_K.txt').read_text())", gain_K_dot_txt="N"),
    "file far away": way("int(open(HERE.parent / 'far_K.txt').read())", **{"../far_K_dot_txt": "N"}),
    "file in a thread": way(
        "int(ThreadPoolExecutor().submit((HERE / 'gain_K.txt').read_text).result())", gain_K_dot_txt="N"
    ),
    "file in a fork": way("int(in_a_pool(HERE / 'gain_K.txt', 'fork'))", gain_K_dot_txt="N"),
    "file at an import": way(
        "importlib.import_module('cal_K').GAIN",
        cal_K_dot_py="GAIN = int(open(__file__[:-2] + 'txt').read())",
        cal_K_dot_txt="N",
    ),
    "file in a cached function": way(
        "cal_K.gain()",
        "import cal_K",
        cal_K_dot_py="import functools\n@functools.cache\ndef gain(): return int(open(__file__[:-2] + 'txt').read())",
        cal_K_dot_txt="N",
    ),
    "file in a cached function of the script": way(
        "gain_K()",
        "@functools.cache\ndef gain_K(): return int((HERE / 'gain_K.txt').read_text())",
        gain_K_dot_txt="N",
    ),
    "file in a dict": way(
        "cal_K.gain()",
        "import cal_K",
        cal_K_dot_py="def gain(seen={}):\n    if not seen: seen[0] = open(__file__[:-2] + 'txt').read()\n"
        "    return int(seen[0])",
        cal_K_dot_txt="N",
    ),
    "data of a package": way(
        "int(importlib.resources.files('tables_K').joinpath('gain.txt').read_text())",
        **{"tables_K____init___dot_py": "", "tables_K__gain_dot_txt": "N"},
    ),
    "listed": way("max(int(name) for name in os.listdir(HERE / 'raw_K'))", raw_K__N=""),
    "searched": way("max(int(path.stem[2:]) for path in HERE.glob('K_*.dat'))", K_N_dot_dat=""),
    "searched below": way(
        "max(int(path.stem) for path in (HERE / 'raw_K').rglob('*.dat'))", **{"raw_K__a/N_dot_dat": ""}
    ),
    "exists": way("max(n for n in range(40) if (HERE / f'flags_K/{n}').exists())", flags_K__N=""),
    "file through a temporary one": way("int(through_a_temporary_file(HERE / 'gain_K.txt'))", gain_K_dot_txt="N"),
    "file in a spawned process": way(
        "int(in_a_pool(HERE / 'gain_K.txt', 'spawn'))", is_python=True, gain_K_dot_txt="N"
    ),
    "file of compiled code": way(
        "ctypes.CDLL('libc.so.6').atoi(read_in_c(f'{HERE}/gain_K.txt'.encode(), 'gain_K.txt'))",
        "os.chdir(HERE)",
        gain_K_dot_txt="N",
    ),
    "newest": way(
        "int(max(os.scandir(HERE / 'raw_K'), key=lambda each: each.stat().st_size).stat().st_size)", raw_K__a="N*"
    ),
    "link": way("int((HERE / 'current_K').resolve().name)", current_K="->N"),
    "subclass": way(
        "len(Base_K.__subclasses__())", "class Base_K: ...\nALL_K = [type(f'C{n}', (Base_K,), {}) for n in range(N)]"
    ),
    "index of a command": way(
        "int(subprocess.check_output(['sh', '-c', 'cat $0.idx', HERE / 'ref_K']))", ref_K_dot_idx="N"
    ),
    "list of a command": way(
        "int(subprocess.check_output('xargs cat < K.list', shell=True, cwd=HERE))", K_dot_list="K.in", K_dot_in="N"
    ),
    "loop of a command": way(
        "int(subprocess.check_output('for s in a; do cat raw_K/${s}.txt; done', shell=True, cwd=HERE))",
        raw_K__a_dot_txt="N",
    ),
    "pattern of a script": way(
        "int(subprocess.check_output([sys.executable, '-S', 'K.py'], cwd=HERE))",
        is_python=True,
        K_dot_py="import glob; print(glob.glob('raw_K/*.dat')[0][6:-4])",
        raw_K__N_dot_dat="",
    ),
    "database": way(
        "sqlite3.connect(':memory:').execute((HERE / 'K.sql').read_text()).fetchone()[0]", K_dot_sql="select N"
    ),
    "script": way("int(subprocess.check_output(['sh', HERE / 'fit_K.sh']))", fit_K_dot_sh="echo N"),
    "script of a script": way(
        "int(subprocess.check_output('sh bin_K/a.sh', shell=True, cwd=HERE))",
        bin_K__a_dot_sh="sh $(dirname $0)/b.sh",
        bin_K__b_dot_sh="echo N",
    ),
    "input of a command": way(
        "int(subprocess.check_output(f'cat {HERE}/raw_K/*.txt', shell=True))", raw_K__a_dot_txt="N"
    ),
    "module of another Python": way(
        "int(subprocess.check_output([sys.executable, '-S', '-c', 'import cal_K; print(cal_K.gain())']))",
        is_python=True,
        cal_K_dot_py=GAIN,
    ),
    "variable": way("int(os.environ['GAIN_K'])", "os.environ['GAIN_K'] = 'N'", is_for_all=True),
    "setting": way("decimal.getcontext().prec", "decimal.getcontext().prec = N", is_for_all=True),
    "argument": way("store.get(f'gain_{\"K\"}')"),
}

SCRIPT = """
import ctypes, decimal, functools, importlib.resources, multiprocessing, os, runpy, sqlite3, subprocess, sys, tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from meshflow import task, workflow

HERE = Path(__file__).parent

def through_a_temporary_file(path):
    with tempfile.TemporaryDirectory() as folder:
        subprocess.run(["cp", path, folder], check=True)
        return next(Path(folder).iterdir()).read_text()

def read_in_c(path, _name):
    c, text = ctypes.CDLL("libc.so.6"), ctypes.create_string_buffer(9)
    c.read(file := c.open(path, 0), text, 8), c.close(file)
    return text

def in_a_pool(path, method):
    with multiprocessing.get_context(method).Pool(1) as pool:
        return pool.apply(Path.read_text, (path,))

def note(name):
    with open(HERE / "ran", "a") as ran:
        print(name, file=ran)

@task
def remember(value, *, store):
    store.push("values", value)
    return value

@task
def total(values, *, store):
    return values, sorted(store.get("values"))

{tasks}

@workflow
def main(cache: bool, {parameters}):
    values = []
{calls}
    total(values)
"""

TASK = """
{top}

@task
def get_K(before, *, store):
    note("K")
    return {body}
"""


class Project:
    """Each way is used by two tasks, of which the second may find the process of the first."""

    def __init__(self, folder: Path, ways: list[Way], chance: random.Random) -> None:
        self.folder, self.ways = folder, dict(zip("abcdefghijklm", ways, strict=False))
        self.numbers = dict.fromkeys(self.ways, 5)
        self.parents = {key: chance.choice(["", *list(self.ways)[:place]]) for place, key in enumerate(self.ways)}
        self._written: dict[Path, str] = {}

    def _filled(self, text: str, key: str) -> str:
        text = text.replace("K", key)
        return text.replace("GAIN", "GAI\0").replace("N", str(self.numbers[key])).replace("\0", "N")

    def write(self) -> None:
        files = {
            self.folder / self._filled(name, key): self._filled(text, key)
            for key, each in self.ways.items()
            for name, text in each.files
        }
        tasks = [self._filled(TASK.format(top=each.top, body=each.body), key) for key, each in self.ways.items()]
        calls = [
            f"    {key} = get_{key}.options(cache=cache)([get_{key}.options(cache=cache)({parent or 0})])\n"
            f"    values.append(remember({key}))"
            for key, parent in self.parents.items()
        ]
        parameters = ", ".join(f"gain_{key}: int" for key in self.ways)
        script = SCRIPT.format(tasks="".join(tasks), calls="\n".join(calls), parameters=parameters)
        files[self.folder / "survey.py"] = script + f"# {self.numbers}\n"
        for path in self._written.keys() - files.keys():
            path.unlink()
        for path, text in files.items():
            if self._written.get(path) != text:
                path.parent.mkdir(parents=True, exist_ok=True)
                if text.startswith("->"):
                    path.unlink(missing_ok=True)
                    path.symlink_to(text[2:])
                else:
                    path.write_text("x" * int(text[:-1]) if text.endswith("*") else text)
        self._written = files

    @property
    def arguments(self) -> dict[str, int]:
        return {f"gain_{key}": number for key, number in self.numbers.items()}

    def edit(self, keys: list[str]) -> set[str]:
        """Change these numbers. Returns the tasks that may have to run again."""
        self.numbers |= {key: self.numbers[key] + 1 for key in keys}
        self.write()
        reached = set(self.ways) if any(self.ways[key].is_for_all for key in keys) else set(keys)
        reached |= {key for key, each in self.ways.items() if each.is_python and keys}
        for key, parent in self.parents.items():
            reached |= {key} if parent in reached else set()
        return reached

    def ran(self) -> set[str]:
        """The tasks that have run since this was asked the last time."""
        path = self.folder / "ran"
        found = set(path.read_text().split()) if path.exists() else set()
        path.write_text("")
        return found


@pytest.fixture(scope="module")
def mesh(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RealMesh]:
    with running(tmp_path_factory.mktemp("mesh"), "ann", slots=1) as mesh:
        yield mesh


SEEDS = seed_cases(4 if IS_STRESS else 1, 100)
SIZE = -(-len(WAYS) // 4)


@pytest.mark.parametrize("seed", SEEDS)
def test_retry_and_cache_give_what_a_fresh_run_gives(mesh: RealMesh, tmp_path: Path, seed: int) -> None:
    rounds, part = divmod(seed, 4)  # Four seeds have all ways.
    names = random.Random(rounds).sample(list(WAYS), len(WAYS))[part * SIZE :][:SIZE]
    chance = random.Random(seed)
    project = Project(tmp_path / "project", [WAYS[name] for name in names], chance)
    project.write()

    def submit(*, cache):
        run = mesh.submit(project.folder / "survey.py", {"cache": cache, **project.arguments}, keep_data=True)
        assert finish(run) is State.COMPLETED, run.reason
        return run

    last, _ = submit(cache=False), submit(cache=True)
    project.ran()
    keys = chance.sample(list(project.ways), len(names))
    for edited in ([], keys[:2], keys[2:5], keys[5:]):
        reached = project.edit(edited)
        story = f"{dict(zip(project.ways, names, strict=True))}, edited {edited}"
        plan = last.plan_retry({f"gain_{key}": project.numbers[key] for key in edited}, again="total")
        last = plan.start()
        assert finish(last) is State.COMPLETED, last.reason
        assert set(edited) <= project.ran() <= reached, (story, str(plan))
        cached = submit(cache=True)
        assert set(edited) <= project.ran() <= reached, story
        assert last.result() == cached.result() == submit(cache=False).result(), story
        project.ran()
