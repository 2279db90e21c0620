"""What can go wrong with the files of a volume."""

from meshflow.errors import WorkflowError


class MissingFile(WorkflowError):
    """A required file does not exist."""


class FileChanged(WorkflowError):
    """The file under a key differs from the one that was written, and no copy of that version was kept."""


class DiskFull(WorkflowError):
    """The disk with the working folders of steps is full."""


class VolumeFailed(WorkflowError):
    """A volume cannot be reached, or refuses a request."""
