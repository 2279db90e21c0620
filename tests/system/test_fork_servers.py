"""Packages are imported once for many runs, and warm runs share processes. Both give what new processes would give."""

import os
import subprocess
import sys
from collections.abc import Iterator
from itertools import count
from textwrap import dedent, indent

import pytest

import meshflow
from meshflow.errors import UsageError
from tests.system.real_mesh import PATIENCE_S, RealMesh

pytestmark = pytest.mark.system

numbers = count()


class Lab:
    """A mesh with two slots, a folder for installed packages, and one for scripts."""

    def __init__(self, client, site, folder):
        self.client, self.site, self.folder = client, site, folder
        self.name = f"lib{next(numbers)}"
        self.notes = folder / "notes"
        self.notes.touch()

    def fill(self, text):
        note = f"with open({str(self.notes)!r}, 'a') as notes: print(__import__('os').getpid(), file=notes)"
        return dedent(text).replace("LIB", self.name).replace("NOTE", note)

    def install(self, text=""):
        (self.site / f"{self.name}.py").write_text(self.fill("NOTE\n") + self.fill(text))

    def script(self, top, body, decorator="@workflow", flow="work(n)"):
        text = f"import os\n{self.fill(top)}\nfrom meshflow import task, workflow\n"
        text += f"@task\ndef work(n):\n{indent(self.fill(body), '    ')}\n"
        (self.folder / "flow.py").write_text(f"{text}{decorator}\ndef flow(n: int = 0):\n    return {flow}\n")

    def run(self, n=0, **options):
        run = self.client.submit(self.folder / "flow.py", {"n": n}, **options)
        run.wait(PATIENCE_S)
        return run.result()

    def count(self):
        """How often a task process or a fork server has passed a NOTE."""
        return sum(pid != str(os.getpid()) for pid in self.notes.read_text().split())


@pytest.fixture(scope="module")
def standing(tmp_path_factory) -> Iterator[tuple]:
    site = tmp_path_factory.mktemp("lab") / "site-packages"
    site.mkdir()
    with pytest.MonkeyPatch.context() as patch:
        patch.syspath_prepend(site)
        with meshflow.local(2) as client:
            yield client, site


@pytest.fixture
def lab(standing, tmp_path):
    made = Lab(*standing, tmp_path)
    yield made
    sys.modules.pop(made.name, None)


# --- fork servers ---


def test_script_imports_are_preloaded_once_for_all_slots_and_runs(lab):
    lab.install("seen = []")
    lab.script("import LIB", "LIB.seen.append(n)\nreturn os.getpid(), LIB.seen", flow="work.map([n, n])")
    runs = [lab.run(n) for n in range(3)]
    assert lab.count() == 1
    assert [{each for _, seen in run for each in seen} for run in runs] == [{0}, {1}, {2}]
    pids = [{pid for pid, _ in run} for run in runs]
    assert len(set.union(*pids)) == sum(map(len, pids))


def test_task_imports_are_preloaded_even_after_package_that_sets_variables(lab):
    lab.install()
    (lab.site / f"{lab.name}_first.py").write_text("import os\nos.environ.update(A='1', B='1')\ndel os.environ['B']")
    lab.script("import sys", "was_there = 'LIB' in sys.modules\nimport LIB_first, LIB\nreturn was_there")
    assert [lab.run() for _ in range(3)] == [False, True, True]
    assert lab.count() == 2


def test_submodule_imported_by_task_is_preloaded_for_next_run(lab):
    (lab.site / lab.name).mkdir()
    for name in ("__init__.py", "part.py"):
        (lab.site / lab.name / name).touch()
    lab.script("import sys, LIB", "was_there = hasattr(sys.modules['LIB'], 'part')\nimport LIB.part\nreturn was_there")
    assert [lab.run() for _ in range(2)] == [False, True]


def test_the_time_zone_of_a_script_is_that_of_its_tasks(lab):
    lab.script("import time\nos.environ['TZ'] = 'LAB-11'", "return time.strftime('%Z')")
    assert lab.run() == "LAB"


def test_different_script_variables_get_separate_fork_servers(lab):
    lab.install("import os\ngain = os.environ.get('GAIN')")
    for gain in ("1", "2", None, "1"):
        lab.script(f"os.environ['GAIN'] = {gain!r}\nimport LIB" if gain else "import LIB", "return LIB.gain")
        assert lab.run() == gain
    assert lab.count() == 3


def test_different_import_order_gets_separate_fork_server(lab):
    lab.install("import os\nmode = os.environ.get('LIB_MODE', 'default')")
    (lab.site / f"{lab.name}_tuner.py").write_text(lab.fill("import os\nos.environ['LIB_MODE'] = 'tuned'"))
    (lab.folder / "tuning.py").write_text(lab.fill("import LIB_tuner"))
    for top, mode in (("import LIB", "default"), ("import tuning, LIB", "tuned"), ("import LIB, tuning", "default")):
        lab.script(top, "return LIB.mode")
        assert lab.run() == mode


def test_variables_set_by_package_do_not_need_separate_fork_server(lab):
    lab.install("import os\nos.environ.setdefault('LIB_READY', 'yes')")
    lab.script("import LIB", "return LIB.__name__, os.environ['LIB_READY']")
    assert lab.run() == lab.run() == (lab.name, "yes")
    assert lab.count() == 1


def test_import_is_not_preloaded_if_task_sets_variable_first(lab):
    lab.install("import os\nprecision = os.environ.get('PRECISION', 'single')")
    lab.script("", "import LIB\nreturn LIB.precision")
    assert lab.run() == lab.run() == "single"
    lab.script("", "if n:\n    os.environ['PRECISION'] = 'double'\nimport LIB\nreturn LIB.precision")
    assert [lab.run(n) for n in (0, 1, 0, 1)] == ["single", "double"] * 2


def test_import_is_not_preloaded_if_task_changes_directory_first(lab):
    lab.install("import os\nfolder = os.getcwd()")
    lab.script("", f"os.chdir({str(lab.folder)!r})\nimport LIB\nreturn LIB.folder")
    assert lab.run() == lab.run() == str(lab.folder)


def test_import_is_not_preloaded_if_task_configures_it_through_other_package(lab):
    lab.install("import os\nprecision = os.environ.get('PRECISION', 'single')")
    (lab.site / f"{lab.name}_setup.py").write_text("import os\ndef double():\n    os.environ['PRECISION'] = 'double'")
    lab.script("", "import LIB_setup\nLIB_setup.double()\nimport LIB\nreturn LIB.precision")
    assert [lab.run() for _ in range(3)] == ["double"] * 3


@pytest.mark.parametrize("warm", [False, True])
def test_the_next_run_after_an_upgrade_gets_the_new_version(lab, warm):
    lab.script("import LIB", "return LIB.version")
    for version in (1, 22):
        lab.install(f"version = {version}")
        assert lab.run(warm=warm) == lab.run(warm=warm) == version
    assert lab.count() == 2


def test_next_run_sees_edit_in_submodule_of_preloaded_package(lab):
    (lab.site / lab.name).mkdir()
    (lab.site / lab.name / "__init__.py").write_text("from .inside import gain")
    lab.script("", "import LIB\nreturn LIB.gain")
    for gain in (1, 22):
        (lab.site / lab.name / "inside.py").write_text(f"gain = {gain}")
        assert lab.run() == lab.run() == gain


def test_next_run_sees_change_of_file_read_during_import(lab):
    settings = lab.folder / "labrc"
    lab.install(f"import os\ncolour = open({str(settings)!r}).read() if os.path.exists({str(settings)!r}) else 'grey'")
    lab.script("", "import LIB\nreturn LIB.colour")
    assert lab.run() == lab.run() == "grey"
    for colour in ("red", "blue"):
        settings.write_text(colour)
        assert lab.run() == colour


def test_new_file_in_a_folder_counts_only_if_an_import_has_listed_it(lab):
    for name in ("shared", "plugins"):
        (lab.folder / name).mkdir()
    lab.install(f"""
        import os
        os.makedirs({str(lab.folder / "shared" / "cache")!r}, exist_ok=True)
        plugins = os.listdir({str(lab.folder / "plugins")!r}) if os.path.exists({str(lab.folder / "plugins")!r}) else 0
    """)
    lab.script("import LIB", "return LIB.plugins")
    assert lab.run() == []
    (lab.folder / "shared" / "other").touch()
    assert (lab.run(), lab.count()) == ([], 1)
    (lab.folder / "plugins" / "new").touch()
    assert lab.run() == ["new"]


@pytest.mark.parametrize(
    "text",
    [
        """
        from concurrent.futures import ThreadPoolExecutor
        pool = ThreadPoolExecutor(1)
        pool.submit(int).result()
        def works(): return pool.submit(bool, 1).result(20)
        """,
        """
        file = open(__file__, 'rb', buffering=0)
        def works(): return file.read(5) == b'with '
        """,
        """
        import os, tempfile
        folder = tempfile.TemporaryDirectory()
        def works(): return os.mkdir(folder.name + '/mine') is None
        """,
        """
        import os, sys
        if not os.path.samestat(os.fstat(1), os.stat(os.devnull)): works = lambda: True
        else: os._exit(3)
        """,
    ],
    ids=["thread", "open file", "temporary folder", "crash"],
)
def test_fork_unsafe_package_is_imported_by_each_run(lab, text):
    lab.install(text)
    lab.script("import sys", "was_there = 'yaml' in sys.modules\nimport LIB, yaml\nreturn LIB.works(), was_there")
    assert [lab.run() for _ in range(3)] == [(True, False), (True, True), (True, True)]


def test_user_modules_are_never_preloaded_in_fork_server(lab):
    lab.install("import LIB_plugin")
    for gain in (1, 22):
        (lab.folder / f"{lab.name}_plugin.py").write_text(f"gain = {gain}")
        lab.script("import LIB_plugin\nimport LIB", "return LIB.LIB_plugin.gain")
        assert lab.run() == gain


def test_each_process_draws_its_own_random_numbers_unless_a_package_chose_a_seed(lab):
    pytest.importorskip("numpy")
    lab.install("""
        import random, numpy
        free = random, random.Random(), numpy.random, numpy.random.default_rng(), numpy.random.RandomState()
        seeded = random.Random(1), numpy.random.default_rng(1), numpy.random.RandomState(1)
    """)
    lab.script("import LIB", "return [[each.random() for each in group] for group in (LIB.free, LIB.seeded)]")
    (free, seeded), (other_free, other_seeded) = lab.run(), lab.run()
    assert lab.count() == 1
    assert all(one != other for one, other in zip(free, other_free, strict=True))
    assert seeded == other_seeded


def test_random_functions_that_were_imported_by_name_do_not_repeat_themselves(lab):
    pytest.importorskip("numpy")
    top = "from random import gauss, random\nfrom numpy.random import normal"
    lab.script(top, "return random(), gauss(0, 1), normal()", flow="work.map(range(4))")
    assert len({number for numbers in lab.run() for number in numbers}) == 12


def test_restarted_program_reuses_preloaded_imports_for_its_calls(lab, mesh: RealMesh):
    lab.install()
    (lab.site / f"{lab.name}_later.py").write_text("")
    program = lab.fill("""
        import sys, meshflow, LIB
        def look():
            was_there = 'LIB_later' in sys.modules
            import LIB_later
            return LIB.__name__, was_there
        with meshflow.Client() as client:
            print(client.submit(look).result()[1])
    """)
    (lab.folder / "program.py").write_text(program)
    mesh.environment["PYTHONPATH"] += f"{os.pathsep}{lab.site}"
    mesh.start("a")
    mesh.await_ready()
    command = [sys.executable, lab.folder / "program.py"]
    said = [subprocess.check_output(command, env=mesh.environment, text=True, timeout=PATIENCE_S) for _ in range(2)]
    assert said == ["False\n", "True\n"]
    assert lab.count() == 2 + 1


# --- what lasts as long as a process ---

MODEL = """
    import enum, functools
    class Mode(enum.Enum):
        FAST = 1
    @functools.cache
    def model():
        NOTE
        return Mode.FAST, GAIN
    GAIN = 3
"""
USE = "return model()[0] is Mode.FAST and model()[1] * n"


def test_functools_cache_is_shared_within_process_but_not_across_runs(lab):
    lab.script(MODEL, f"model()\nreturn os.getpid(), ({USE[7:]})", flow="work.map(range(12))")
    runs = [lab.run() for _ in range(2)]
    assert [value for _, value in runs[1]] == [3 * n for n in range(12)]
    assert lab.count() == len({pid for run in runs for pid, _ in run}) >= 2


HANDLER = """
    import functools, signal
    @functools.cache
    def watch_workers():
        signal.signal(signal.SIGCHLD, lambda *details: None)
"""


def test_signal_handler_of_a_package_keeps_the_process(lab):
    lab.install(HANDLER)
    lab.script("import LIB", "LIB.watch_workers()\nreturn os.getpid()", flow="work.map(range(8))")
    assert len(set(lab.run())) <= 2


def notes_of_slow_rows(lab, top, body):
    lab.script(top, f"import time\ntime.sleep(0.21)\n{body}", flow="work.map(range(4))")
    run = lab.client.submit(lab.folder / "flow.py")
    run.wait(PATIENCE_S)
    run.result()
    return run.notes


@pytest.mark.parametrize(
    ("top", "body", "name"),
    [
        ("ENCODER = None", "global ENCODER\nENCODER = ENCODER or {'gain': 2}", "ENCODER"),
        ("MODELS = {}", "MODELS.setdefault('a', [1])", "MODELS"),
        ("import functools\nclass A:\n net = functools.cached_property(lambda _: [1])\na = A()", "a.net", "A.net"),
        ("class A:\n net = None", "A.net = A.net or [1]", "A.net"),
        ("LAST = UNUSED = None", "global LAST\nLAST = UNUSED or n", ""),
        (MODEL, "model()", ""),
    ],
    ids=["global", "dictionary", "cached_property", "class attribute", "number", "cached function"],
)
def test_run_names_a_lazy_value_that_each_task_loads_again(lab, top, body, name):
    advice = "to load a model once per process, return it from a function with @functools.cache"
    assert notes_of_slow_rows(lab, top, body) == ([f"each task filled its own copy of {name}; {advice}"] * bool(name))


@pytest.mark.parametrize(
    ("change", "cause"),
    [
        ("import signal\nsignal.signal(signal.SIGUSR1, lambda *details: None)", "a signal handler"),
        ("import threading\nthreading.Thread(target=lambda: time.sleep(9), daemon=True).start()", "a thread"),
    ],
    ids=["handler", "thread"],
)
def test_run_says_why_processes_with_a_model_are_replaced(lab, change, cause):
    (note,) = notes_of_slow_rows(lab, MODEL, f"model()\n{change}")
    assert f"and lost the results of model(), because of {cause}" in note


def test_functools_cache_miss_uses_globals_of_current_task(lab):
    top = "import functools\nlater = []\n@functools.cache\ndef f(n):\n    return later[-1] + (n < 0 and f(n))"
    lab.script(top, "later.append(n)\nreturn f(n)", flow="work.map(range(6))")
    assert lab.run() == list(range(6))


@pytest.mark.parametrize(("decorator", "options"), [("@workflow(warm=True)", {}), ("@workflow", {"warm": True})])
def test_warm_runs_load_a_model_once_until_the_code_is_edited(lab, decorator, options):
    lab.script(MODEL, USE, decorator)
    assert [lab.run(n, **options) for n in range(1, 5)] == [3, 6, 9, 12]
    assert lab.count() == 1
    lab.script(MODEL.replace("GAIN = 3", "GAIN = 5"), USE, decorator)
    assert [lab.run(n, **options) for n in range(1, 3)] == [5, 10]
    assert lab.count() == 2


def test_edit_of_indirectly_imported_code_invalidates_warm_processes(lab, mesh: RealMesh):
    (editable := lab.site.parent / f"{lab.name}-editable").mkdir()
    lab.install("from LIB_plugin import gain")
    lab.script("", "import LIB\nprint('gain', LIB.gain)")
    mesh.environment["PYTHONPATH"] += f"{os.pathsep}{lab.site}{os.pathsep}{editable}"
    mesh.start("a")
    mesh.await_ready()
    for gain in (1, 22):
        (editable / f"{lab.name}_plugin.py").write_text(f"gain = {gain}")
        assert f"gain {gain}" in mesh.cli("submit", "--warm", "--follow", str(lab.folder / "flow.py")).stdout


def test_warm_run_with_different_globals_reloads_model(lab):
    source = lab.folder / "gain"
    lab.script(MODEL.replace("GAIN = 3", f"GAIN = int(__import__('pathlib').Path({str(source)!r}).read_text())"), USE)
    for gain in (3, 4):
        source.write_text(str(gain))
        assert lab.run(1, warm=True) == gain


def test_warm_runs_reset_process_between_tasks_and_cold_runs_use_other_process(lab):
    lab.script("", "found = os.getpid(), os.environ.get('LEFT')\nos.environ['LEFT'] = 'over'\nreturn found")
    first, second, cold = lab.run(warm=True), lab.run(warm=True), lab.run()
    assert first == second == (first[0], None)
    assert cold[0] != first[0]


def test_the_command_line_submits_warm_runs(lab, mesh: RealMesh):
    lab.script(MODEL, f"assert ({USE[7:]}) == 3 * n")
    mesh.start("a")
    mesh.await_ready()
    for n in (1, 2):
        assert mesh.cli("submit", "--warm", "--wait", str(lab.folder / "flow.py"), f"n={n}").returncode == 0
    assert lab.count() == 1


def test_a_file_of_flows_cannot_be_warm(lab):
    (lab.folder / "flows.yaml").write_text("name: nothing")
    with pytest.raises(UsageError, match="only the run of a Python script or function can be warm"):
        lab.client.submit(lab.folder / "flows.yaml", warm=True)


# --- what a fork server prepares besides imports ---


def test_entry_points_are_those_of_the_packages_that_a_task_can_find(lab):
    def provide(folder, name):
        (folder / f"{name}-1.dist-info").mkdir(parents=True)
        (folder / f"{name}-1.dist-info/METADATA").write_text(f"Name: {name}\nVersion: 1\n")
        (folder / f"{name}-1.dist-info/entry_points.txt").write_text(f"[{lab.name}]\n{name} = os:getpid\n")

    lab.install()
    provide(lab.site, "first")
    provide(lab.folder / "more", "third")
    body = f"if n: sys.path.append({str(lab.folder / 'more')!r})\nreturn sorted(entry_points(group=LIB.__name__).names)"
    lab.script("import sys, LIB", f"from importlib.metadata import entry_points\n{body}")
    assert lab.run() == ["first"]
    provide(lab.site, "second")
    assert (lab.run(), lab.run(1)) == (["first", "second"], ["first", "second", "third"])


@pytest.mark.parametrize("queue", ["task", "gpu"])
def test_meshflow_run_preloads_on_node_in_parallel_with_script_import(lab, mesh: RealMesh, queue):
    lab.install(f"""
        import time
        while len(__import__('pathlib').Path({str(lab.notes)!r}).read_text().split()) < 2:  # Each waits for the other.
            time.sleep(0.01)
        gain = __import__('os').environ['GAIN']
    """)
    (lab.folder / "science.py").write_text(lab.fill("from LIB import gain"))
    lab.script("os.environ['GAIN'] = '7'\nimport science", "print('gain', science.gain)")
    script = lab.folder / "flow.py"
    script.write_text(script.read_text().replace("@task", f"@task(queue={queue!r})"))
    mesh.environment["PYTHONPATH"] += f"{os.pathsep}{lab.site}"
    assert "gain 7" in mesh.cli("run", str(script)).stdout
    assert lab.count() == (2 if queue == "task" else 3)
