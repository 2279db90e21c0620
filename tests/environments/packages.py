"""Tiny wheels and conda packages, for environments that need no network."""

import hashlib
import io
import json
import tarfile
import zipfile
from collections.abc import Mapping, Sequence
from importlib.metadata import distribution
from pathlib import Path


def wheel(folder: Path, name: str, version: str, code: str = "", requires: Sequence[str] = ()) -> Path:
    """A wheel with the module `name`, which has `__version__` and `code`, and a command that prints the version."""
    folder.mkdir(parents=True, exist_ok=True)
    path, info = folder / f"{name}-{version}-py3-none-any.whl", f"{name}-{version}.dist-info"
    needs = "".join(f"Requires-Dist: {each}\n" for each in requires)
    files = {
        f"{name}.py": f"__version__ = {version!r}\ndef main():\n    print(__version__)\n{code}\n",
        f"{info}/METADATA": f"Metadata-Version: 2.1\nName: {name}\nVersion: {version}\n{needs}",
        f"{info}/WHEEL": "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n",
        f"{info}/entry_points.txt": f"[console_scripts]\n{name} = {name}:main\n",
    }
    files[f"{info}/RECORD"] = "".join(f"{each},,\n" for each in (*files, f"{info}/RECORD"))
    with zipfile.ZipFile(path, "w") as archive:
        for each, text in files.items():
            archive.writestr(zipfile.ZipInfo(each), text)
    return path


def task_wheels(folder: Path) -> None:
    """Wheels of the packages that task processes import, from those that are installed."""
    folder.mkdir(parents=True, exist_ok=True)
    for name in ("cloudpickle", "msgpack", "msgspec"):
        found = distribution(name)
        with zipfile.ZipFile(
            folder / f"{name}-{found.version}-py3-none-any.whl", "w", strict_timestamps=False
        ) as archive:
            for file in found.files or ():
                if file.suffix != ".pyc" and file.name not in ("INSTALLER", "REQUESTED"):
                    archive.write(str(file.locate()), str(file))


def requirements_file(path: Path, *lines: str, wheels: str = "wheels") -> Path:
    """A file with these lines, whose packages come only from the folder `wheels` beside it."""
    (path.parent / wheels).mkdir(parents=True, exist_ok=True)
    path.write_text("\n".join(["--no-index", f"--find-links {wheels}", *lines, ""]))
    return path


def conda_package(
    channel: Path, name: str, version: str, files: Mapping[str, str], depends: Sequence[str] = ()
) -> None:
    """Adds a package with these executable files to a local channel."""
    index = {"name": name, "version": version, "build": "0", "build_number": 0, "depends": depends, "subdir": "noarch"}
    index["noarch"] = "generic"
    paths = [{"_path": each, "path_type": "hardlink", "size_in_bytes": len(text)} for each, text in files.items()]
    info = {"info/index.json": json.dumps(index), "info/paths.json": json.dumps({"paths": paths, "paths_version": 1})}
    (folder := channel / "noarch").mkdir(parents=True, exist_ok=True)
    path, listing = folder / f"{name}-{version}-0.tar.bz2", folder / "repodata.json"
    with tarfile.open(path, "w:bz2") as archive:
        for each, text in {**info, **files}.items():
            entry = tarfile.TarInfo(each)
            entry.size, entry.mode = len(text), 0o755
            archive.addfile(entry, io.BytesIO(text.encode()))
    content = json.loads(listing.read_text()) if listing.exists() else {"info": {"subdir": "noarch"}, "packages": {}}
    data = path.read_bytes()
    content["packages"][path.name] = index | {"md5": hashlib.md5(data).hexdigest(), "size": len(data)}
    listing.write_text(json.dumps(content))
