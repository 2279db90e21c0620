"""Asks uv, within the user's project, which packages a file stands for. It writes only to a temporary folder.

All functions raise RuntimeError, OSError or ValueError.
"""

import os
import platform
import sys
import tempfile
import tomllib
from collections.abc import Iterable
from contextlib import suppress
from importlib.metadata import version
from pathlib import Path
from typing import Any

from meshflow.environments import conda, projects, pylock
from meshflow.environments.builds import activated, activation
from meshflow.environments.files import Wishes, absolute_requirement, folder_in, package_name, without_login
from meshflow.environments.installer import Installer, ask, cache_options, find_uv
from meshflow.environments.lock_entry import Format, LockEntry
from meshflow.environments.packages import FOR_TASKS, own_names
from meshflow.environments.projects import PYPROJECT, Project, read_toml, table
from meshflow.interpreter.python_version import PYTHON
from meshflow.protocol.structs import replace
from meshflow.system.extras import install_command

_PLAIN_OUTPUT = (
    *("--no-header", "--no-annotate", "--no-generate-hashes", "--no-universal", "--strip-extras", "--strip-markers"),
    *("--no-emit-index-url", "--no-emit-find-links", "--no-emit-build-options", "--no-emit-index-annotation"),
)
"""The settings of a project may ask for another form."""
_OTHER_LOCKS = ("poetry.lock", "pdm.lock", "pixi.lock")


def solve(
    path: Path,
    form: Format,
    wishes: Wishes,
    project: Project,
    entry: LockEntry,
    known: list[str],
    *,
    runs_functions: bool,
) -> None:
    """Fill `entry` with the packages of the file at `path`. Versions in the `known` pins are preferred."""
    with tempfile.TemporaryDirectory(prefix="meshflow-lock-") as folder:
        installer = Installer(Path(folder), Path(folder))
        if form is Format.CONDA:
            addresses = conda.solve(
                installer, wishes, entry.overrides, entry.notes.append, runs_functions=runs_functions
            )
            entry.conda = [*map(without_login, addresses)]
        resolver = _Resolver(installer, project, wishes, known, runs_functions)
        if form is Format.CONDA:
            lines = resolver.pip_section(addresses) if wishes.requirements else {}
        elif form is Format.REQUIREMENTS:
            lines = resolver.requirements()
        else:
            entry.python = resolver.choose_python(path, form)
            lines = resolver.unlocked_project(path) if form is Format.PROJECT else resolver.locked_project(path, form)
    if runs_functions:
        _check_task_packages([*lines])
    for pin, line in lines.items():
        if package_name(pin) in own_names():
            continue
        if local := folder_in(pin):
            entry.folders[f"{local.as_uri()}/"] = projects.dependency_digest(local)
            continue
        entry.pip.append(without_login(pin))
        if line != pin:
            entry.files[entry.pip[-1]] = without_login(line)
    if form is Format.PYLOCK:  # It has the addresses of its files, and needs indexes only for their credentials.
        indexes = [each | {"explicit": True, "default": False} for each in project.settings.get("index", ())]
        project = replace(project, settings={"index": indexes} if indexes else {})
    entry.settings = project.lock_lines() if entry.pip else []


def _check_task_packages(pins: list[str]) -> None:
    for name, _, least in FOR_TASKS:
        for pin in pins:
            if pin.startswith(f"{name}==") and not pylock.allows(f">={least}", pin.partition("==")[2]):
                raise RuntimeError(
                    f"it has {pin}, but MeshFlow needs {name}>={least} to run functions; "
                    "allow a newer version, or use this environment only for commands"
                )


class _Resolver:
    """The calls of uv for one lock. The public methods return the line that installs each package, by its pin."""

    def __init__(
        self, installer: Installer, project: Project, wishes: Wishes, known: list[str], runs_functions: bool
    ) -> None:
        self._installer, self._project, self._wishes = installer, project, wishes
        self._known, self._runs_functions = known, runs_functions
        self._python, self._variables = sys.executable, dict(os.environ)
        self._task_packages = {name: f"{name}>={least}" for name, _, least in FOR_TASKS if runs_functions}

    def requirements(self) -> dict[str, str]:
        """For a requirements file."""
        return self._with_files(self._compile_for_use([self._input("in.txt", self._wishes.requirements)]))

    def unlocked_project(self, path: Path) -> dict[str, str]:
        """For a project without `uv.lock`. `uv export` would write one."""
        content = read_toml(path)
        if other := next((each for each in _OTHER_LOCKS if path.with_name(each).exists()), None):
            raise RuntimeError(
                f"uv cannot read its {other}; export a pylock.toml or a requirements file, and name that"
            )
        inputs = [str(path)] if "project" in content or "build-system" in content else []
        inputs += [f"--group={path}:{each}" for each in projects.default_groups(content)]
        if not inputs:
            raise RuntimeError("it has no table [project], so it declares no dependencies")
        pins = [each for each in self._compile_for_use(inputs) if _is_from_index(each)]
        added = self._input("added.txt", [each for each in pins if package_name(each) in self._task_packages])
        return self._compile_files([*inputs, added, "-c", self._installer.write("chosen.txt", pins)])

    def locked_project(self, path: Path, form: Format) -> dict[str, str]:
        """For `uv.lock` and `pylock.toml`."""
        if form is Format.PYLOCK:
            lines = self._select(read_toml(path), path)
        else:
            exported = self._uv("export", "--locked", "--format=pylock.toml", "--project", str(path.parent))
            lines = self._select(tomllib.loads(exported), self._project.root / PYPROJECT)
        present = {*map(package_name, lines)}
        if missing := [each for name, each in self._task_packages.items() if name not in present]:
            with suppress(RuntimeError):  # Tasks then get the packages of their node.
                lines |= self._with_files(self._compile([self._input("added.txt", missing)]))
        return {pin: lines[pin] for pin in sorted(lines, key=package_name)}

    def pip_section(self, addresses: list[str]) -> dict[str, str]:
        """What pip adds to the packages of conda. These must be installed to tell, for their names may differ."""
        installer, wishes = self._installer, self._wishes
        conda.create(installer, addresses)
        self._python = installer.python
        self._variables = activated(activation(installer.prefix, wishes.variables), os.environ)
        before, present = (
            self._uv("pip", "freeze").splitlines(),
            self._uv("pip", "list", "--format=freeze").splitlines(),
        )
        install = ["install", "-r", self._input("in.txt", wishes.requirements), "-c"]
        named = {*map(package_name, wishes.specs)} - {*map(package_name, wishes.requirements)}
        try:
            self._resolve(*install, installer.write("kept.txt", present))
        except RuntimeError:  # It may replace the packages of conda, except those that the file has asked for.
            self._resolve(
                *install, installer.write("kept.txt", [each for each in present if package_name(each) in named])
            )
        pins = [each for each in self._uv("pip", "freeze").splitlines() if each not in before]
        return self._with_files(pins, {*map(package_name, present)} - {*map(package_name, pins)})

    def choose_python(self, path: Path, form: Format) -> str:
        """Use the Python that a project asks for, and return its minor version."""
        content = read_toml(path) if form is Format.PYLOCK else table(read_toml(path.with_name(PYPROJECT)), "project")
        required = str(content.get("requires-python", ""))
        pinned = "" if self._runs_functions else projects.pinned_python(path.parent, self._project.root)
        if pylock.allows(required, platform.python_version()) and (not pinned or f"{pinned}.".startswith(f"{PYTHON}.")):
            return PYTHON
        if self._runs_functions:
            raise RuntimeError(
                f"it requires Python {required}, but functions need Python {platform.python_version()}, "
                "which this program has; only commands can run with another"
            )
        self._python = pinned or required
        self._uv("venv", "--no-project", str(self._installer.prefix))
        self._python = self._installer.python
        found = self._installer.run([self._python, "--version"]).split()[1]
        if not pylock.allows(required, found):
            raise RuntimeError(f"it requires Python {required}, but .python-version asks for {pinned}")
        return found.rpartition(".")[0]

    def _uv(self, *arguments: str) -> str:
        if not (uv := find_uv()):
            raise RuntimeError(f"uv is missing; install it with: {install_command(['uv'])}")
        command = [uv, *arguments, "--color=never", "--python", self._python]
        try:
            return ask(command, self._project.root, self._variables)
        except RuntimeError as problem:
            if "--index-strategy" not in str(problem):
                raise
            advice = "To search all indexes as pip does, set UV_INDEX_STRATEGY=unsafe-best-match where you submit."
            raise RuntimeError(f"{problem}\n{advice}") from None

    def _input(self, name: str, requirements: list[str]) -> str:
        """Hashes are checked at the build, and the packages that MeshFlow adds have none."""
        options = [each for each in self._wishes.options if each != "--require-hashes"]
        return self._installer.write(name, [*options, *requirements])

    def _resolve(self, *arguments: str) -> str:
        options, write = self._wishes.options, self._installer.write
        common = ["-c", write("constraints.txt", self._wishes.constraints)] if self._wishes.constraints else []
        common += ["--excludes", write("own.txt", own_names()), *["--prerelease=allow"] * ("--pre" in options)]
        return self._uv("pip", *arguments, *common, *cache_options([*options, *self._project.lock_lines()]))

    def _compile(self, inputs: list[str]) -> list[str]:
        preferred = [*filter(_is_from_index, self._known), *(f"{name}=={version(name)}" for name, _, _ in FOR_TASKS)]
        output = self._installer.write("pins.txt", preferred)
        self._resolve("compile", *inputs, *_PLAIN_OUTPUT, "-o", output)
        return [each for each in Path(output).read_text("utf-8").splitlines() if each and not each.startswith("#")]

    def _compile_for_use(self, inputs: list[str]) -> list[str]:
        if self._task_packages:
            with suppress(RuntimeError):  # A folder of wheels may lack them. Tasks then get those of their node.
                return self._compile([*inputs, self._installer.write("added.txt", [*self._task_packages.values()])])
        return self._compile(inputs)

    def _with_files(self, pins: list[str], of_conda: Iterable[str] = ()) -> dict[str, str]:
        """Nodes lack the project, so the packages from its indexes get the addresses of their files."""
        pins = [each.removeprefix("-e ") for each in pins]
        pins = [
            each if "file:" in each else absolute_requirement(each, self._project.root / PYPROJECT) for each in pins
        ]
        from_index, lines = [*filter(_is_from_index, pins)], {}
        if any(map(folder_in, pins)):  # A folder may name an index for each of its dependencies.
            chosen = self._input("chosen.txt", [*self._wishes.requirements, *from_index])
            lines = self._compile_files([chosen, "--excludes", self._installer.write("of-conda.txt", [*of_conda])])
        elif from_index and self._project.has_sources:
            lines = self._compile_files([self._input("chosen.txt", from_index), "--no-deps"])
        by_name = {package_name(pin): line for pin, line in lines.items()}
        return {pin: by_name.get(package_name(pin), pin) if _is_from_index(pin) else pin for pin in pins}

    def _compile_files(self, inputs: list[str]) -> dict[str, str]:
        output = self._installer.prefix.with_name("pylock.toml")
        redirected = ["-o", str(output)] if "output-file" in self._project.settings else []  # Spare the user's file.
        text = self._resolve("compile", *inputs, "--format=pylock.toml", *redirected)
        return self._select(tomllib.loads(text), output if redirected else self._project.root / PYPROJECT)

    def _select(self, lock: dict[str, Any], file: Path) -> dict[str, str]:
        settings = self._project.settings
        names = {*map(package_name, settings.get("no-binary-package", ()))}
        return pylock.select(lock, file, self._python, lambda name: settings.get("no-binary") is True or name in names)


def _is_from_index(pin: str) -> bool:
    return "==" in pin and " @ " not in pin
