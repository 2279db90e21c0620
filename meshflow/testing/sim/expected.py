"""The required ends of the tasks of a dag without faults: a second, simple implementation of the rules.

It uses the whole graph at once, without logs, attempts or nodes.
"""

from meshflow.protocol.graph import DagDefinition, TaskSpec
from meshflow.protocol.records import State
from meshflow.testing.sim.programs import Program


def program_of(definition: DagDefinition, task: int) -> Program:
    """The program of the task."""
    spec = definition.spec.tasks[task]
    return Program.decode(definition.payloads[spec.payload]).of(is_split=spec.splits is not None)


def own_state(spec: TaskSpec, program: Program) -> State:
    """The final state of the task if it runs as often as it may."""
    return State.FAILED if program.failures > spec.retries else program.state


def expected_states(definition: DagDefinition) -> list[State]:
    """The end of each task, if the run is not stopped and no node dies too often. Tasks after a failed one count as if
    it had completed, although the run ends there. Instances are tasks of the dag (`checks.py`)."""
    spec = definition.spec
    parents: list[list[int]] = [[] for _ in spec.tasks]
    for edge in spec.edges:
        parents[edge.child].append(edge.parent)
    programs = [program_of(definition, task) for task in range(len(spec.tasks))]
    states: dict[int, State] = {}

    instances = {task.name: None for task in spec.tasks if task.name.endswith("]")}
    split = {name.rpartition("[")[0]: None for name in instances}

    def lets(parent: int, name: str) -> bool:
        if spec.tasks[parent].name in split:
            return False
        if states[parent] is State.SKIPPED:
            return not spec.tasks[parent].propagate_skip
        limit = programs[parent].limit
        return limit is None or name in limit

    while len(states) < len(spec.tasks):
        for task, own in enumerate(spec.tasks):
            if task not in states and all(parent in states for parent in parents[task]):
                runs = not parents[task] or own.force_run or own.name in instances
                runs = runs or any(lets(parent, own.name) for parent in parents[task])
                states[task] = own_state(own, programs[task]) if runs else State.SKIPPED
    return [states[task] for task in range(len(spec.tasks))]
