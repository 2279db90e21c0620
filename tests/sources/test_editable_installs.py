"""Editable installs and compiled code work from a snapshot alone, as on a host that has none of their files."""

import json
import shutil
import subprocess
import sys
import sysconfig
from collections.abc import Mapping
from pathlib import Path

import pytest

from meshflow.dependencies.states import module_state
from meshflow.sources.snapshot import unpack_files
from meshflow.sources.snapshot_builder import take_snapshot
from tests.skips import needs

pytestmark = pytest.mark.slow

TAKE = """
import pickle, site, sys
from pathlib import Path
from meshflow.sources.importer import Origin
from meshflow.sources.snapshot_builder import take_snapshot

site.addsitedir(str(Path("site-packages").resolve()))
script = Path("flows/flow.py").resolve()
found = take_snapshot(script, [str(script.parent)], include_all=False)
origin = Origin(found.name, found.roots, found.packages, left_out=found.left_out)
sys.stdout.buffer.write(pickle.dumps((origin, found.pack()[0])))
"""

ENTER = """
import pickle, sys
from pathlib import Path
from meshflow.sources import importer

origin, files = pickle.load(sys.stdin.buffer)
importer.provider = importer.SnapshotProvider(lambda name: files, Path.cwd)
importer.activate(origin)
import flow
"""

FINDER = """
import os, sys
from importlib.machinery import ModuleSpec
from importlib.util import spec_from_file_location

PLACES = {places!r}

class Finder:
    @staticmethod
    def find_spec(name, path=None, target=None):
        if name not in PLACES:
            return None
        if PLACES[name] is None:
            return ModuleSpec(name, None, is_package=True)
        return spec_from_file_location(name, os.path.abspath(PLACES[name]))

sys.meta_path.append(Finder)
"""

EXTENSION = """
#include <Python.h>
int gain(void);
static struct PyModuleDef module = {PyModuleDef_HEAD_INIT, "fast"};
PyMODINIT_FUNC PyInit_fast(void) {
    PyObject *made = PyModule_Create(&module);
    if (made) PyModule_AddIntConstant(made, "GAIN", gain());
    return made;
}
"""


@pytest.fixture
def host(tmp_path: Path) -> Path:
    return tmp_path / "host"


def write(folder: Path, files: Mapping[str, str]) -> None:
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)


def install(host: Path, name: str, project: str, entry_points: str = "", pth: str = "") -> None:
    origin = {"url": (host / project).as_uri(), "dir_info": {"editable": True}}
    metadata = {"METADATA": f"Name: {name}\nVersion: 1.2\n", "direct_url.json": json.dumps(origin)}
    write(host / f"site-packages/{name}-1.2.dist-info", metadata | {"entry_points.txt": entry_points})
    write(host, {f"site-packages/{name}.pth": pth and str(host / pth)})


def map_names(host: Path, places: Mapping[str, str | None]) -> None:
    finder = {"editable_finder.py": FINDER.format(places=places), "finder.pth": "import editable_finder"}
    write(host / "site-packages", finder)


def printed_elsewhere(host: Path, script: str) -> str:
    write(host, {"flows/flow.py": script})
    packed = subprocess.run([sys.executable, "-c", TAKE], cwd=host, stdout=subprocess.PIPE, check=True).stdout
    shutil.rmtree(host)
    done = subprocess.run([sys.executable, "-c", ENTER], cwd=host.parent, input=packed, capture_output=True)
    assert done.returncode == 0, done.stderr.decode()
    return done.stdout.decode().strip()


def test_modules_import_under_names_mapped_by_editable_install(host: Path) -> None:
    write(host / "project", {"lib/__init__.py": "from .tilt import angle", "lib/tilt.py": "angle = 1"})
    write(host / "project", {"more/__init__.py": "angle = 2", "third/__init__.py": "angle = 3", "one.py": "angle = 4"})
    packages = {"beam": "lib", "beam.optics": "more", "lab.motors": "third"}
    places = {name: f"project/{folder}/__init__.py" for name, folder in packages.items()}
    map_names(host, {**places, "lab": None, "single": "project/one.py"})
    script = """
import beam.optics, single
from lab import motors
print(beam.angle, beam.optics.angle, motors.angle, single.angle, beam.tilt.__file__, beam.optics.__file__)
"""
    assert printed_elsewhere(host, script) == f"1 2 3 4 {host}/project/lib/tilt.py {host}/project/more/__init__.py"


@pytest.mark.parametrize("way", ["path", "link", "beside the script"])
def test_a_package_finds_its_version_and_the_plugins_of_other_projects(host: Path, way: str) -> None:
    package = """
from importlib.metadata import entry_points, version
__version__ = version("beam-tools")
plugins = [each.load() for each in entry_points(group="beam.readers")]
"""
    project = "flows" if way == "beside the script" else "my project"
    write(host, {f"{project}/beam/__init__.py": package, "other/tiff.py": "NAME = 'tiff'", "other/command.py": "?"})
    install(host, "beam_tools", project, pth="" if way == "link" else project)
    install(host, "readers", "other", "[console_scripts]\nc = command:main\n[beam.readers]\nt = tiff:NAME [x]", "other")
    if way == "link":
        (host / "site-packages/beam").symlink_to(host / project / "beam")
    assert printed_elsewhere(host, "import beam\nprint(beam.__version__, beam.plugins)") == "1.2 ['tiff']"


def build(path: Path, source: str, *needed: Path, folder: str = "") -> Path:
    include = sysconfig.get_path("include")
    if not shutil.which("cc") or not Path(include, "Python.h").exists():
        pytest.skip(needs("cc"))
    path.parent.mkdir(parents=True, exist_ok=True)
    options = ["-shared", "-fPIC", f"-I{include}", f"-Wl,-soname,{path.name}", f"-Wl,-rpath,$ORIGIN/{folder}"]
    subprocess.run(["cc", *options, "-o", path, "-xc", "-", "-xnone", *needed], input=source, text=True, check=True)
    return path


@pytest.mark.parametrize(
    ("module", "folder"), [("fast", "."), ("fast", "../lib"), ("beam.fast", ".libs"), ("beam.fast", "../beam.libs")]
)
def test_snapshot_includes_transitive_shared_libraries_of_extension(host: Path, module: str, folder: str) -> None:
    path = host / "flows" / f"{module.replace('.', '/')}.so"
    write(host, {"flows/beam/__init__.py": ""})
    base = build(path.parent / folder / "libbase-1a2b.so.3.1", "int base(void) { return 6; }")
    gain = build(base.with_name("libgain.so.1"), "int base(void); int gain(void) { return base() + 1; }", base)
    build(path, EXTENSION, gain, folder=folder)
    assert printed_elsewhere(host, f"import {module}\nprint({module}.GAIN)") == "7"


@pytest.mark.parametrize(("module", "library"), [("gain", "libgain.so.1"), ("beam.gain", "libgain.so")])
def test_snapshot_includes_library_loaded_with_ctypes(host: Path, module: str, library: str) -> None:
    path = host / "flows" / f"{module.replace('.', '/')}.py"
    build(path.with_name(library), "int gain(void) { return 7; }")
    path.write_text(f"import ctypes, pathlib\nlib = ctypes.CDLL(pathlib.Path(__file__).with_name({library!r}))")
    write(host, {"flows/beam/__init__.py": ""})
    assert printed_elsewhere(host, f"import {module}\nprint({module}.lib.gain())") == "7"


def test_changed_shared_library_changes_module_fingerprint(host: Path) -> None:
    write(host, {"flow.py": "import fast"})
    gain = build(host / "lib/libgain.so.1", "int gain(void) { return 7; }")
    module = build(host / "fast.so", EXTENSION, gain, folder="lib")
    before = module_state(str(module))
    build(gain, "int gain(void) { return 8; }")
    assert module_state(str(module)) != before
    files = {
        path: data for path, (_, data) in unpack_files(take_snapshot(host / "flow.py", [str(host)]).pack()[0]).items()
    }
    assert "0/lib/libgain.so.1" in files
