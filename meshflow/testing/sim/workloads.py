"""Workflows for schedules of faults: small, with random shapes, and with results that can be checked."""

import random
from dataclasses import replace
from functools import partial
from itertools import pairwise

from meshflow.core.worker.bookings import Capacity
from meshflow.ids import RunId
from meshflow.protocol.graph import DagDefinition, WorkflowSpec
from meshflow.protocol.job_adapter import write_needs
from meshflow.protocol.needs import Needs
from meshflow.protocol.records import State, Stop
from meshflow.protocol.resources import CPUS, GPUS, MEMORY
from meshflow.testing.sim.cluster import Cluster
from meshflow.testing.sim.programs import Options, Program, define, workflow

_DURATIONS_S = (0.001, 0.02, 0.3, 1.0)
_NEEDS = {CPUS: (0, 1, 2), MEMORY: (0, 1 << 30, 5 << 30), GPUS: (0, 0, 1, 2), "detector": (0, 0, 0, 1)}

CAPACITY = Capacity(8 << 30, ("a", "b"), (("detector", 1),))
"""With two slots, it is enough for each task."""

_JOINS = (("join_dags", "mine"), ("join_dags", ""))


def random_workflow(
    rng: random.Random, number: int, max_tasks: int = 9, *, has_streams: bool = False, has_needs: bool = False
) -> tuple[WorkflowSpec, list[DagDefinition]]:
    """A workflow with branches, limits, retries, priorities, `at_most_once`, and sub-dags with joins. In one of four
    workflows, a task fails, aborts the workflow, or ends itself early. `has_streams`: most tasks are mapped over the
    results of others. `has_needs`: most tasks need a part of `CAPACITY`."""
    names = [f"t{index}" for index in range(rng.randint(2, max_tasks))]
    edges = [
        (names[parent], name)
        for index, name in enumerate(names)
        for parent in range(index)
        if rng.random() < 2.0 / max(2, index)
    ]
    tasks: dict[str, Program] = {}
    options: dict[str, Options] = {}
    for name in names:
        failures = 1 if rng.random() < 0.15 else 0
        children = [child for parent, child in edges if parent == name]
        tasks[name] = _program(rng, children, failures)
        options[name] = {
            "retries": failures,
            "retry_delay_s": rng.choice((0.0, 0.05)),
            "at_most_once": failures == 0 and rng.random() < 0.1,
            "force_run": rng.random() < 0.05,
            "propagate_skip": rng.random() < 0.9,
            "priority": rng.randint(0, 2),
        }
    if rng.random() < 0.25:
        _add_failure(rng, tasks, rng.choice(names))
    _map_some(random.Random(repr(edges)), tasks, edges, options)
    if has_streams:
        _stream_most(rng, tasks, edges, options)
    _enlarge_some(random.Random(repr(names + edges)), tasks, options)
    if has_needs:
        _give_needs(rng, tasks, options)
    main = define("main", tasks, edges, options)
    sub = {"s1": Program(0.01), "s2": Program(0.02, (("start_dag", "leaf"), *rng.choice((_JOINS[:1], ()))))}
    dags = [
        main,
        define("sub", sub, [("s1", "s2")], autostart=False),
        define("leaf", {"l": Program(0.005)}, [], autostart=False),
    ]
    return workflow(f"random{number}", dags), dags


def _program(rng: random.Random, children: list[str], failures: int) -> Program:
    limit = None
    if children and rng.random() < 0.2:
        limit = tuple(child for child in children if rng.random() < 0.5)
    signals: tuple[tuple[str, str], ...] = ()
    if rng.random() < 0.1:
        signals = (("start_dag", "sub"),) * rng.randint(1, 3)
        if rng.random() < 0.7:
            signals += (rng.choice(_JOINS),)
    return Program(rng.choice(_DURATIONS_S), signals, limit=limit, failures=failures)


def _map_some(
    rng: random.Random, tasks: dict[str, Program], edges: list[tuple[str, str]], options: dict[str, Options]
) -> None:
    """Make some tasks mapped."""
    for name in tasks:
        if rng.random() < 0.15:
            tasks[name] = replace(tasks[name], rows=rng.choice((0, 1, 2, 5)))
            parents = [parent for parent, child in edges if child == name]
            options[name]["splits"] = tuple(parent for parent in parents if rng.random() < 0.5)


def _stream_most(
    rng: random.Random, tasks: dict[str, Program], edges: list[tuple[str, str]], options: dict[str, Options]
) -> None:
    """Map most tasks over lists of one length. Most of them follow their parents, and some have large rows."""
    count = rng.choice((1, 2, 4))
    for name, program in tasks.items():
        if program.rows is not None or rng.random() < 0.7:
            tasks[name] = replace(program, rows=count, has_large_rows=rng.random() < 0.4)
            splits = tuple(parent for parent, child in edges if child == name and rng.random() < 0.85)
            options[name] |= {"splits": splits, "follows": tuple(each for each in splits if rng.random() < 0.9)}


def _give_needs(rng: random.Random, tasks: dict[str, Program], options: dict[str, Options]) -> None:
    """Let most tasks need something, and some of them more memory than they say."""
    for name in tasks:
        if rng.random() < 0.75:
            options[name]["needs"] = write_needs(
                Needs.of({each: rng.choice(counts) for each, counts in _NEEDS.items()})
            )
        if rng.random() < 0.15 and not options[name]["at_most_once"]:
            tasks[name] = replace(tasks[name], peak_bytes=3 << 30)


def _enlarge_some(rng: random.Random, tasks: dict[str, Program], options: dict[str, Options]) -> None:
    """Make the results of some tasks large, and persist some of them."""
    for name in tasks:
        tasks[name] = replace(tasks[name], is_large=rng.random() < 0.4)
        options[name]["persist"] = rng.random() < 0.1


def _add_failure(rng: random.Random, tasks: dict[str, Program], name: str) -> None:
    """Let one task fail, end itself early, or abort or stop the workflow."""
    program = tasks[name]
    match rng.randrange(5):
        case 0:
            tasks[name] = Program(program.duration_s, state=State.FAILED)
        case 1:
            tasks[name] = Program(program.duration_s, state=State.ABORTED)
        case 2:
            tasks[name] = Program(program.duration_s, state=State.STOPPED)
        case 3:
            tasks[name] = Program(program.duration_s, state=State.STOPPED, limit=())
        case _:
            tasks[name] = Program(program.duration_s, (("stop_workflow", ""),))


def submit_random(
    cluster: Cluster, rng: random.Random, count: int, max_tasks: int, within_s: float, **kinds: bool
) -> None:
    """Submit `count` random workflows within the next seconds. Every second one is submitted through a node, and one of
    ten is asked to stop soon after. `kinds` are for `random_workflow`."""

    def submit(number: int) -> None:
        workflow = random_workflow(rng, number, max_tasks, **kinds)
        if number % 2:
            cluster.submit_via_node(*workflow, partial(stop_sometimes, cluster, rng))
        else:
            stop_sometimes(cluster, rng, cluster.submit(*workflow))

    for number in range(count):
        cluster.world.clock.after(rng.uniform(0.0, within_s), partial(submit, number))


def stop_sometimes(cluster: Cluster, rng: random.Random, run: RunId) -> None:
    """Ask one of ten runs to stop within a second."""
    if rng.random() < 0.1:
        stop = rng.choice((Stop.STOP, Stop.CANCEL))
        cluster.world.clock.after(rng.uniform(0.0, 1.0), lambda: cluster.ask_stop(run, stop))


def flat(count: int, duration_s: float) -> tuple[WorkflowSpec, list[DagDefinition]]:
    """A workflow of `count` independent tasks."""
    dag = define("flat", {f"t{index}": Program(duration_s) for index in range(count)}, [])
    return workflow("flat", [dag]), [dag]


def chain(count: int, duration_s: float) -> tuple[WorkflowSpec, list[DagDefinition]]:
    """A workflow of `count` tasks. Each task depends on the previous one."""
    names = [f"t{index}" for index in range(count)]
    dag = define("chain", {name: Program(duration_s) for name in names}, list(pairwise(names)))
    return workflow("chain", [dag]), [dag]
