"""In a task process: notes which installed modules tasks import, so that the node can import them in advance.

An import in advance must have the same effect as that of the task. So if a package is imported while the environment
differs from the one in the job's profile, the log is *spoiled*: the node must not learn from this kind of job.
"""

import os
import sys
from collections.abc import Sequence
from importlib.abc import MetaPathFinder
from types import ModuleType

from meshflow.interpreter import process_environment
from meshflow.interpreter.loaded_modules import is_installed, spec_of
from meshflow.processes.ipc.frames import ImportReport
from meshflow.protocol.profile import profile_of
from meshflow.sources import importer
from meshflow.system.file_stamps import Stamp, stamp

_OWN = (b"MESHFLOW_", b"TRACEPARENT", b"PATH", b"PYTHONPATH")
"""Variables that differ between all tasks, and those that lead to the local packages of an environment."""


class ImportLog(MetaPathFinder):
    """Sees all imports that are not part of the import of a package, and finds no module itself."""

    def __init__(self) -> None:
        self.profile = b""
        """That of the running job."""
        self.imports: dict[str, bool] = {}
        """The modules that were looked for since the last `take_report`, and whether the environment was as
        expected."""
        self._variables = dict(process_environment.environment())
        self._stamped = {*sys.modules}
        self._folders = tuple(f"{entry}/" for entry in sys.path)
        sys.meta_path[:] = [self, *(each for each in sys.meta_path if not isinstance(each, ImportLog))]

    def find_spec(self, fullname: str, path: Sequence[str] | None, target: ModuleType | None = None) -> None:
        """Called by `importlib`."""
        if self.profile and not process_environment.is_package_importing():
            adopted = process_environment.adopted_variables
            expected = {**self._variables, **adopted, **profile_of(self.profile).variables}
            now, pinned = process_environment.environment(), process_environment.pinned_variables
            changed = [name for name in {*expected, *now} if expected.get(name) != now.get(name)]
            foreign = [name for name in changed if not name.startswith(_OWN) and os.fsdecode(name) not in pinned]
            self.imports[fullname] = all(
                process_environment.package_variables.get(name, False) == now.get(name) for name in foreign
            )

    def take_report(self) -> ImportReport | None:
        """The report of the imports since the last call; None: there is nothing to learn."""
        imports, self.imports = self.imports, {}
        names = [name for name in imports if self._is_installed(name)]
        packages = [name for name in names if name.partition(".")[0] not in sys.stdlib_module_names]
        stamps = self._new_stamps() if profile_of(self.profile).warm else ()
        return ImportReport(tuple(names), not all(map(imports.get, packages)), stamps) if names or stamps else None

    def _new_stamps(self) -> tuple[Stamp, ...]:
        """The files that must not change while the process is warm: of packages the top one, of other code all."""
        files = {
            name: getattr(spec_of(sys.modules.get(name)), "origin", None) for name in {*sys.modules} - self._stamped
        }
        self._stamped |= files.keys()
        snapshots = (importer.active.folder,) if importer.active else ()
        return tuple(
            stamp(file)
            for name, file in files.items()
            if isinstance(file, str) and not file.startswith(snapshots) and not ("." in name and is_installed(file))
        )

    def _is_installed(self, name: str) -> bool:
        """Whether a module was imported from where a fork server would find it."""
        origin = getattr(spec_of(sys.modules.get(name)), "origin", None)
        return isinstance(origin, str) and origin.startswith(self._folders) and is_installed(origin)
