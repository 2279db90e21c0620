"""Playing scenarios in tests."""

from meshflow.testing.sim.scenario import Scenario, Simulation
from meshflow.testing.sim.violation import Violation

VARIED = range(80)
"""Seeds that catch broken variants, and pass without."""


def play(scenario: Scenario) -> Simulation:
    """Play and check a scenario; whatever goes wrong, the command that replays it is told."""
    simulation = Simulation(scenario)
    try:
        simulation.run()
    except Exception as problem:
        raise Violation(f"{problem!r}; to see it again: {scenario.command}") from problem
    return simulation
