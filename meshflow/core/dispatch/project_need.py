"""The constraint of jobs that use files of their project (`docs/internals/project-folder.md`)."""

from collections.abc import Container

from meshflow.ids import NodeId
from meshflow.protocol.project import ProjectHost


class ProjectNeed:
    """For one kind of job. Its owner updates the nodes, so that waiting jobs can stay in their line."""

    def __init__(self, host: ProjectHost, lacking: Container[NodeId], *, may_wait: bool = True) -> None:
        self.host = host
        self.may_wait = may_wait
        """Whether the jobs wait while the project's host is down. Otherwise they start in the folders of nodes."""
        self.unfit: dict[NodeId, None] = {}
        """The nodes that cannot load the code of these jobs."""
        self._lacking = lacking

    def excludes(self, node: NodeId) -> bool:
        """Whether the node is known to be unable to run the jobs in the project."""
        return node in self._lacking or node in self.unfit
