"""What can go wrong with the files of a volume."""

from meshflow.errors import WorkflowError


class MissingFile(WorkflowError):
    """A required file does not exist. `is_host_fault` is false if the file would be missing on every host."""

    def __init__(self, message: str = "", *, is_host_fault: bool = True) -> None:
        super().__init__(message)
        self._is_host_fault = is_host_fault


class FileChanged(WorkflowError):
    """The file under a key differs from the one that was written, and no copy of that version was kept."""


class DiskFull(WorkflowError):
    """The disk with the working folders of steps is full."""

    _is_host_fault = True


class VolumeFailed(WorkflowError):
    """A volume cannot be reached, or refuses a request."""

    _is_host_fault = True


class RepeatStep(Exception):
    """The attempt of a step is discarded. It must run again with these further files and folders of the project."""

    def __init__(self, keys: frozenset[str]) -> None:
        super().__init__(keys)
        self.keys = keys
