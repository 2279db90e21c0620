"""Starts the program that runs a notebook, on the node or in a container.

The program works on a copy in its own folder, because two runs may use the same notebook, and the same output, at the
same time.
"""

import os
import shutil
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from meshflow.interpreter.misfit import python_for_programs
from meshflow.notebooks.kernel_session import CANNOT_RUN
from meshflow.protocol.profile import ACTIVATED
from meshflow.sources import importer
from meshflow.system.process_group import Sink, StopSignal, running

_PROGRAM = Path(__file__).with_name("kernel_session.py")

_FOLDER = "/session"
"""The folder of an execution inside a container."""


@dataclass(frozen=True, slots=True)
class Session:
    """One execution of a notebook."""

    folder: Path
    """The folder for this execution only, with the notebook in it."""
    output: Path
    """The file to which the notebook is written after each cell."""
    workspace: Path
    """The working directory of the task."""
    kernel: str
    """The name of the kernel; empty: the one in the notebook."""
    results: tuple[str, ...]
    """The variables whose final values are in `values`."""
    env: Mapping[str, str]
    linked: Sequence[str] = ()
    """The folders of the inputs that are links."""
    subfolder: str = ""
    """The folder below the workspace in which the kernel starts."""

    @property
    def notebook(self) -> Path:
        """The path of the running notebook."""
        return self.folder / "notebook"

    @property
    def values(self) -> Path:
        """The path of a pickled dictionary with the values."""
        return self.folder / "values"

    def error(self) -> str:
        """What a cell has raised, in a sentence; empty: no cell has failed."""
        try:
            return (self.folder / "error").read_text(encoding="utf-8", errors="replace")
        except OSError:
            return ""

    def run_on_node(self, stdout: Sink, stderr: Sink, stop: StopSignal | None) -> int:
        """Run it in the environment of this node. Returns the exit code of `kernel_session`; raises as
        `ProcessGroup.wait`."""
        # -P: Python must not import modules from the folder of the program.
        program = (python_for_programs(), "-P", str(_PROGRAM), *self._arguments(str))
        python_path = {} if importer.active is None else {"PYTHONPATH": importer.active.python_path}
        env = {**os.environ, **python_path, **self.env}
        if importer.active is not None and importer.active.command_roots:
            env |= importer.active.with_local_paths(env)
        with running(program, stdout=stdout, stderr=stderr, cwd=self.workspace, env=env) as group:
            code = group.wait(stop)
        if code == CANNOT_RUN and ACTIVATED not in os.environ:  # Nothing may be installed into a declared environment.
            from meshflow.system.extras import install_advice, is_installed

            if not is_installed("notebook"):
                stderr.feed(f"for the extra 'notebook', on that node {install_advice('notebook')}\n".encode())
        return code

    def run_in_container(
        self, image: str, runtime: str | None, stdout: Sink, stderr: Sink, stop: StopSignal | None
    ) -> int:
        """Run the notebook in a container, which can access only `folder`, the workspace and `linked`. `output` must be
        in the workspace. Raises the exceptions of `run_container`."""
        from meshflow.containers.order import WORKSPACE, ContainerSpec, Mount  # Few notebooks need it.
        from meshflow.containers.running import find_runtime, run_container

        def map_path(path: Path) -> str:
            is_own = path.is_relative_to(self.folder)
            return f"{_FOLDER}/{path.name}" if is_own else os.path.relpath(path, self.workspace)

        program = ("python", map_path(Path(shutil.copy(_PROGRAM, self.folder))), *self._arguments(map_path))
        mounts = (
            Mount(str(self.workspace), WORKSPACE, is_writable=True),
            Mount(str(self.folder), _FOLDER, is_writable=True),
            *(Mount(each, each) for each in self.linked),
        )
        spec = ContainerSpec(image, program, mounts, self.env, os.geteuid(), os.getegid())
        return run_container(find_runtime(runtime, image), spec, stdout, stderr, stop=stop)

    def _arguments(self, map_path: Callable[[Path], str]) -> tuple[str, ...]:
        paths = (self.notebook, self.output, self.workspace / self.subfolder, self.values)
        return (*map(map_path, paths), self.kernel, *self.results)
