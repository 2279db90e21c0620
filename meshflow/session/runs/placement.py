"""Where the tasks of a run start: in its project folder, on the nodes of one pool, and under `strace`.

The pool is stored in the option `queue` of each task, as users write it: `QUEUE@POOL`. Owners read it into the
constraints of the task (`core/dispatch/constraints.py`).
"""

import dataclasses
import logging
import os
import re
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from itertools import combinations

from meshflow.errors import UsageError
from meshflow.packing.bundles import bound_to_folder, in_project
from meshflow.packing.submission import Submission
from meshflow.protocol import wire
from meshflow.protocol.catalog import POOLS, pools_in
from meshflow.protocol.graph import DagDefinition, Placement, Tasks, WorkflowSpec, compact
from meshflow.protocol.limits import limit_of
from meshflow.protocol.pools import Pool, own_queue
from meshflow.protocol.profile import Profile, profile_of
from meshflow.protocol.project import READ_ON_IMPORT, Project
from meshflow.protocol.structs import replace
from meshflow.session.connection.mesh import Mesh
from meshflow.session.runs.folders import with_folders
from meshflow.session.runs.part import Part, restricted
from meshflow.session.runs.project import with_earlier_project
from meshflow.sources.profiling import digest

_ACCOUNT = re.compile(r"(?:^| )(?:-A|-P|--account)[ =]?(\S+)")

_MAX_PRIORITY = 10**9

_LOG = logging.getLogger(__name__)


def placed(submission: Submission, placement: Placement) -> Submission:
    """The submission for this place."""
    dags = submission.dags
    if placement.is_here:
        dags = {name: _in_folder(dag, placement.folder) for name, dag in dags.items()}
    project = submission.spec.project
    if project is not None:  # A loader checks its folders itself (`client/load_checks.py`).
        dags = {
            name: dag if name == submission.spec.loader else _in_project(dag, project) for name, dag in dags.items()
        }
    if placement.pool:
        dags = {name: _in_pool(dag, placement.pool) for name, dag in dags.items()}
    if placement.is_traced:
        dags = _directed(dags, is_traced=True)
    return dataclasses.replace(submission, spec=replace(submission.spec, placement=placement), dags=dags)


def prioritized(submission: Submission, priority: int) -> Submission:
    """The submission with this priority, which is added to that of each task.

    Raises:
        UsageError: the priority is no whole number, or too large.
    """
    if isinstance(priority, bool) or not isinstance(priority, int) or abs(priority) > _MAX_PRIORITY:
        raise UsageError(
            f"priority is {priority!r}, but must be a whole number from -{_MAX_PRIORITY} to {_MAX_PRIORITY}"
        )
    if priority == submission.spec.priority:
        return submission
    dags = {name: replace(dag, spec=replace(dag.spec, priority=priority)) for name, dag in submission.dags.items()}
    return dataclasses.replace(submission, spec=replace(submission.spec, priority=priority), dags=dags)


def placed_like(submission: Submission, spec: WorkflowSpec | None, mesh: Mesh, *, is_dry: bool = False) -> Submission:
    """The submission for the place of an earlier one. `is_dry`: it will not run. Raises: as `check_placement`."""
    _warn_of_repeated_limits(submission)
    submission = with_folders(submission, mesh, spec, is_dry=is_dry)
    if spec is None or spec.placement is None:
        return submission
    submission = prioritized(submission, spec.priority)
    if spec.project is not None:
        submission = with_earlier_project(submission, spec.project)
    if spec.placement.pool:
        check_placement(submission, spec.placement, mesh)
    return placed(restricted(submission, Part(spec.placement.only, spec.placement.until)), spec.placement)


def remaking(submission: Submission) -> Submission:
    """The submission that makes those results again which were made with other versions than would run now.

    Raises:
        UsageError: it is a flow of flows.
    """
    if submission.has_parts:
        raise UsageError("a flow of flows packs its flows only when it runs; use --remake on each of them")
    return dataclasses.replace(submission, dags=_directed(submission.dags, needs_same_versions=True))


def _directed(dags: dict[str, DagDefinition], **directives: bool) -> dict[str, DagDefinition]:
    return {
        name: replace(dag, spec=dag.spec.with_directives(replace(dag.spec.directives, **directives)))
        for name, dag in dags.items()
    }


def _warn_of_repeated_limits(submission: Submission) -> None:
    counts = Counter(limit for dag in submission.dags.values() for limit in dag.spec.limits)
    for limit, count in counts.items():
        if count > 1:
            _LOG.warning("task %r is in %d dags, each of which has its whole limit", limit_of(limit).name, count)


def _in_folder(dag: DagDefinition, folder: str) -> DagDefinition:
    return _repacked(dag, lambda bundle: bound_to_folder(bundle, folder), lambda profile: _warm_in(profile, folder))


def _in_project(dag: DagDefinition, project: Project) -> DagDefinition:
    encoded = wire.encode(Project(project.folders, ()))
    has_settings = any(os.fsencode(name) in project.names for name in READ_ON_IMPORT)

    def change_profile(profile: Profile) -> Profile:
        profile = _warm_in(profile, project.path)
        return replace(profile, folder=project.folders[0].path) if has_settings else profile

    dag = _repacked(dag, lambda bundle: in_project(bundle, encoded), change_profile)
    return replace(dag, spec=replace(dag.spec, project=project.host))


def _warm_in(profile: Profile, folder: str) -> Profile:
    """Runs in different folders share no processes."""
    return replace(profile, warm=digest(profile.warm, folder)) if profile.warm else profile


def _repacked(
    dag: DagDefinition,
    change_bundle: Callable[[bytes], tuple[str, bytes]],
    change_profile: Callable[[Profile], Profile],
) -> DagDefinition:
    bundles = {old: change_bundle(data) for old, data in dag.payloads.items()}
    spec = _with_tasks(dag, "payload", {old: new for old, (new, _) in bundles.items()}).spec

    def own(encoded: bytes) -> bytes:
        profile = profile_of(encoded)
        changed = change_profile(profile)
        return encoded if changed is profile else changed.encoded()

    others = tuple((own(profile), tuple(bundles[old][0] for old in codes)) for profile, codes in spec.other_profiles)
    return DagDefinition(replace(spec, profile=own(spec.profile), other_profiles=others), dict(bundles.values()))


def _in_pool(dag: DagDefinition, pool: str) -> DagDefinition:
    return _with_tasks(dag, "queue", {queue: own_queue(queue, pool) for queue in _queues([dag])})


def _with_tasks(dag: DagDefinition, field: str, new: dict[str, str]) -> DagDefinition:
    """The dag in whose tasks the values of a field are replaced."""
    tasks = Tasks.of(dag.spec.tasks)
    shapes = {id(each): each._replace(**{field: new[getattr(each, field)]}) for each in tasks.kinds()}  # type: ignore[arg-type]
    return replace(dag, spec=replace(dag.spec, tasks=compact(tasks.names, [shapes[id(each)] for each in tasks.shapes])))


def _queues(dags: Iterable[DagDefinition]) -> set[str]:
    return {each.queue for dag in dags for each in Tasks.of(dag.spec.tasks).kinds()}


def check_placement(submission: Submission, placement: Placement, mesh: Mesh) -> None:
    """Warns if it names no pool, although the choice makes a difference.

    Raises:
        UsageError: its tasks cannot run in this place.
    """
    name, members = submission.spec.name, mesh.living()
    if placement.is_here and not placement.folder:
        raise UsageError(f"workflow {name!r} cannot start here, because the current folder no longer exists")
    _warn_of_repeated_limits(submission)
    if not placement.pool and sum(len(each.pools) for each in members) < 2:
        return
    pools = {each.name: each.value for each in pools_in(mesh.perform([POOLS.all()])[0]) if not each.value.is_closed}
    queues = _queues(submission.dags.values()) | ({*submission.part_queues} - {"workflow", "dag"})
    if placement.pool:
        _check_pool(placement.pool, pools, queues)
    else:
        _warn_of_shared_queues(name, [*pools.values()], queues)


def _check_pool(name: str, pools: dict[str, Pool], queues: set[str]) -> None:
    if name not in pools:
        known = f"the pools are {', '.join(pools)}" if pools else "this mesh has none; see: meshflow up --help"
        raise UsageError(f"there is no pool {name!r}; {known}")
    template = pools[name].template
    if template.queues == template.shared_queues(name):
        raise UsageError(f"pool {name!r} was made by an older version, and cannot be chosen; repeat its `meshflow up`")
    if unserved := sorted(queue for queue in queues if own_queue(queue, name) not in template.queues):
        served = ", ".join(template.shared_queues(name))
        raise UsageError(f"there are tasks for the queue {unserved[0]!r}, but pool {name!r} serves only {served}")


def _warn_of_shared_queues(workflow: str, pools: Sequence[Pool], queues: set[str]) -> None:
    names = {
        pool.name: None
        for pair in combinations(pools, 2)
        if queues.intersection(*(each.template.queues for each in pair)) and _project(pair[0]) != _project(pair[1])
        for pool in pair
    }
    if names:
        _LOG.warning(
            "the tasks of %r may run in any of the pools %s, which have different setups or accounts; choose one with "
            "--pool NAME (pool=NAME)",
            *(workflow, ", ".join(names)),
        )


def _project(pool: Pool) -> tuple[str, ...]:
    template = pool.template
    accounts = _ACCOUNT.findall(" ".join(template.words)) or [template.variables.get("SBATCH_ACCOUNT", "")]
    return template.setup, template.python, accounts[-1]
