"""Placement: the one record that says where a job may run, and the one function that matches it to nodes.

*Requirements* (queue, pool, lifetime, resources, folders) exclude a node: a job that no node satisfies waits.
*Preferences* (version, health, packages, hosts to avoid) choose among the remaining nodes, and leave at least one.
The exception is a better node that is being restarted, for which the job waits a limited time (`fits.py`).
"""

import math
from collections.abc import Callable, Collection, Mapping, Sequence
from functools import lru_cache
from typing import NamedTuple

from meshflow.core.dispatch.project_need import ProjectNeed
from meshflow.ids import NodeId
from meshflow.protocol.folders import FIRST_BUILD_WITH_CLIENT_FOLDERS, serving_nodes
from meshflow.protocol.member import HostPath, Member, common_ailment
from meshflow.protocol.needs import NO_NEEDS, Needs
from meshflow.protocol.resources import amounts_of, lacking, total_of
from meshflow.protocol.software import Grade
from meshflow.protocol.waits import Mismatch

Avoided = tuple[tuple[str, int], ...]
"""Ids of nodes and names of hosts, each with a penalty. A node has its own penalty plus that of its host."""


_WORST_COMPLETE = Grade.OTHER + 0.5
"""The grade of a node that has all packages, in less common versions (`fits.py`)."""


class PackageGrades:
    """How well the packages of each node suit some code. `Fits` updates the grades as nodes answer."""

    def __init__(self, used: Collection[NodeId]) -> None:
        self.grades: Mapping[NodeId, float] = {}
        """For the nodes that are known to differ. Lower is better."""
        self.differences: Mapping[NodeId, str] = {}
        """How these nodes differ, for people."""
        self.used = used
        """The nodes that have had jobs with this code."""

    def grade(self, node: NodeId) -> float:
        """The grade of a node. A node that differs a little is as good as one that fits."""
        return max(self.grades.get(node, 0), Grade.NEAR)

    def worst_allowed(self, members: Sequence[Member], waiting: Collection[NodeId] = ()) -> float:
        """No node takes the place of a better one that has had such jobs, and is gone or draining. Nor does a node that
        lacks packages replace a better one that is `waiting` for a folder."""
        present = {member.id for member in members if not member.is_draining}
        limits = [self.grade(node) for node in self.used if node not in present]
        limits += [max(self.grade(node), _WORST_COMPLETE) for node in waiting]
        return min(limits, default=math.inf)


class Exclusions:
    """The nodes that fail some kind of job. `HostFaults` updates them, so that waiting jobs can stay in their line."""

    def __init__(self) -> None:
        self.nodes: Collection[NodeId] = ()


class Constraints(NamedTuple):
    """Where a job may run. Jobs with equal constraints wait in one line of the dispatcher."""

    queue: str
    pool: str = ""
    """The pool whose nodes alone may run the job; empty: any node."""
    needs: Needs = NO_NEEDS
    needs_permanent_node: bool = False
    """Whether the job must not be preempted, which a node with a lifetime might do."""
    packages: PackageGrades | None = None
    """None: no node is known to have other packages."""
    avoided: Avoided = ()
    """Where this very job has failed."""
    exclusions: Exclusions | None = None
    """Where other jobs of its kind fail; None: nowhere so far."""
    folders: tuple[HostPath, ...] = ()
    """The folders of its run, with the hosts to which they were bound."""
    without_folders: tuple[NodeId, ...] = ()
    """The nodes that are known to need these hosts."""
    prefers_newest: bool = False
    """Whether it is a restarted caller, which older versions replay less exactly."""
    project: ProjectNeed | None = None
    """None: it need not see the project folder."""

    def unserved_folder(self, members: Collection[Member]) -> str:
        """One of its folders whose host is down or draining; empty: there is none."""
        for folder in (*self.folders, self.project.host.place) if self.project else self.folders:
            if all(each.is_draining for each in serving_nodes(folder, members)):
                return str(folder)
        return ""

    @property
    def queue_option(self) -> str:
        """The queue and the pool as users write them."""
        return f"{self.queue}@{self.pool}" if self.pool else self.queue


@lru_cache(maxsize=1024)
def parse_queue_option(text: str) -> tuple[str, str]:
    """The queue and the pool in the option `queue` of a task or a node, which users write as `QUEUE[@POOL]`."""
    queue, _, pool = text.rpartition("@")
    return (queue, pool) if queue and pool else (text, "")


@lru_cache(maxsize=1024)
def requirements(queue_option: str, needs: Needs = NO_NEEDS, at_most_once: bool = False) -> Constraints:
    """The constraints that follow from the options of a task or call. A job with a duration is never preempted,
    because a node takes the job only if it has that much time left."""
    return Constraints(*parse_queue_option(queue_option), needs, at_most_once and not needs.duration_s)


class Match(NamedTuple):
    """The result of `match`."""

    nodes: dict[NodeId, None]
    """The nodes that may get the job, in the order of the members."""
    mismatches: dict[NodeId, Mismatch]
    """Why each other node may not."""


def match(constraints: Constraints, members: Sequence[Member]) -> Match:
    """Decide which of the living members may run a job."""
    mismatches = {each.id: found for each in members if (found := _unmet_requirement(constraints, each))}
    waiting: list[NodeId] = []
    if constraints.without_folders and constraints.unserved_folder(members):
        waiting = [each.id for each in members if each.id in constraints.without_folders and each.id not in mismatches]
        mismatches |= {each.id: Mismatch.FOLDER for each in members if each.id in constraints.without_folders}
    if constraints.folders and any(folder.is_of_client for folder in constraints.folders):
        outdated = [each.id for each in members if each.build < FIRST_BUILD_WITH_CLIENT_FOLDERS]
        mismatches = dict.fromkeys(outdated, Mismatch.FOLDER) | mismatches
    if constraints.project is not None and can_get_project(constraints, members):
        lacking_project = [each.id for each in members if constraints.project.excludes(each.id)]
        mismatches = dict.fromkeys(lacking_project, Mismatch.FOLDER) | mismatches
    for name, _ in constraints.needs.named if constraints.needs.named and any(each.limits for each in members) else ():
        without = [each.id for each in members if name not in amounts_of(each.resources)]
        if len(without) < len(members):  # A limit with the same name is no instrument.
            mismatches = dict.fromkeys(without, Mismatch.RESOURCES) | mismatches
    able = [each for each in members if each.id not in mismatches]

    if constraints.needs.borrowed:  # Only the node of the lender will take the job.
        return Match({each.id: None for each in able}, mismatches)

    def prefer(cost: Callable[[Member], float], mismatch: Mismatch, limit: float = math.inf) -> list[Member]:
        best = min([limit, *map(cost, able)])
        mismatches.update({each.id: mismatch for each in able if cost(each) > best})
        return [each for each in able if each.id not in mismatches]

    harmless = ("", common_ailment(members))  # If most nodes have the same problem, their hosts are not the cause.
    able = prefer(lambda each: each.ailment not in harmless, Mismatch.UNHEALTHY)
    if packages := constraints.packages:
        able = prefer(lambda each: packages.grade(each.id), Mismatch.PACKAGES, packages.worst_allowed(members, waiting))
    if constraints.prefers_newest:
        able = prefer(lambda each: -each.build, Mismatch.PACKAGES)
    if penalties := dict(constraints.avoided):
        able = prefer(lambda each: penalties.get(each.id, 0) + penalties.get(each.host, 0), Mismatch.AVOIDED)
    if exclusions := constraints.exclusions:
        able = prefer(lambda each: each.id in exclusions.nodes, Mismatch.AVOIDED)
    return Match({each.id: None for each in able}, mismatches)


def can_get_project(constraints: Constraints, members: Collection[Member]) -> bool:
    """Whether the host of the project can run a job that needs it, now or when the host is back. If not, the job
    starts in the folder of its node, as on the computer of a detector."""
    need = constraints.project
    assert need is not None, constraints
    servers = [each for each in serving_nodes(need.host.place, members) if each.slots]
    if constraints.needs.borrowed:  # The node of the lender runs it.
        return False
    able = [each for each in servers if not need.excludes(each.id) and not _unmet_requirement(constraints, each)]
    if not need.may_wait:
        return any(not each.ailment for each in able)
    if any(not each.is_draining for each in servers):
        return bool(able)
    queues = map(parse_queue_option, need.host.queues)
    return (constraints.queue, constraints.pool) in queues and not (constraints.needs.named or constraints.needs.gpus)


def _unmet_requirement(constraints: Constraints, member: Member) -> Mismatch | None:
    if (constraints.queue, constraints.pool) not in map(parse_queue_option, member.queues):
        return Mismatch.QUEUE
    if member.is_draining and not constraints.needs.borrowed:
        return Mismatch.DRAINING
    if constraints.needs_permanent_node and member.is_guest:
        return Mismatch.LIFETIME
    needs = constraints.needs
    if needs != NO_NEEDS and (not member.resources or lacking(needs.declared.amounts, total_of(member))):
        return Mismatch.RESOURCES
    return None
