"""Run scenarios from the command line.

    python -m meshflow.testing.sim --seed 7
    python -m meshflow.testing.sim --seeds 0-999 --trouble rough
    python -m meshflow.testing.sim --seeds 0-299 --trouble sequence

One seed always gives the same simulation. A range of seeds gives one line for each seed that broke an invariant. The
exit code is 1 if there is one.
"""

import argparse
import sys
import traceback
from collections.abc import Sequence
from dataclasses import fields

from meshflow.testing.sim.report import format_report
from meshflow.testing.sim.scenario import TROUBLES, Scenario, Simulation


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the command, and return its exit code. `arguments` None: those of this process."""
    options = _parser().parse_args(arguments)
    if options.seeds is not None:
        return _run_all(options)
    simulation = Simulation(_scenario(options, options.seed))
    problem = _run(simulation)
    print("\n".join(format_report(simulation, is_verbose=options.verbose)))
    print("every invariant holds" if not problem else f"\n{problem}\nagain: {simulation.scenario.command}")
    return 1 if problem else 0


def _run_all(options: argparse.Namespace) -> int:
    first, last = options.seeds
    bad_count, refused_count, slowest_s = 0, 0, 0.0
    for seed in range(first, last + 1):
        simulation = Simulation(_scenario(options, seed))
        problem = _run(simulation)
        if problem:
            bad_count += 1
            print(f"{problem.splitlines()[-1]}\n    {simulation.scenario.command}", flush=True)
        refused_count += simulation.cluster.refused_append_count()
        slowest_s = max(slowest_s, simulation.final_s)
    print(
        f"{bad_count} of {last - first + 1} seeds broke an invariant; stale owners were refused {refused_count} times;"
        f" all runs ended within {slowest_s:.1f} s after the faults"
    )
    return 1 if bad_count else 0


def _run(simulation: Simulation) -> str:
    """The error of a simulation; empty: there is none."""
    try:
        simulation.run()
    except Exception:
        # Broken invariants of the core are assertions, and its bugs can raise any error. This command looks for both.
        return traceback.format_exc().rstrip()
    return ""


def _scenario(options: argparse.Namespace, seed: int) -> Scenario:
    return Scenario(seed, *[getattr(options, field.name) for field in fields(Scenario)[1:]])


def _range(text: str) -> tuple[int, int]:
    first, _, last = text.partition("-")
    return int(first), int(last or first)


def _parser() -> argparse.ArgumentParser:
    plain = Scenario(0)
    parser = argparse.ArgumentParser(prog="python -m meshflow.testing.sim", description="Simulate a mesh under faults.")
    which = parser.add_mutually_exclusive_group()
    which.add_argument("--seed", type=int, default=1, help="what to draw everything from (default: 1)")
    which.add_argument("--seeds", type=_range, metavar="A-B", help="play all these instead, and tell which went wrong")
    parser.add_argument("--nodes", type=int, default=plain.nodes, help="nodes at the start (default: three to five)")
    parser.add_argument("--trouble", choices=TROUBLES, default=plain.trouble, help="which faults (default: usual)")
    parser.add_argument("--runs", type=int, default=plain.runs, help=f"workflows to submit (default: {plain.runs})")
    parser.add_argument(
        "--callers", type=int, default=plain.callers, help=f"workflows with calls and waits (default: {plain.callers})"
    )
    parser.add_argument("--tasks", type=int, default=plain.tasks, help=f"most tasks of a dag (default: {plain.tasks})")
    parser.add_argument("--retry", action="store_true", help="retry what did not complete, under more faults")
    parser.add_argument("--streams", action="store_true", help="map most tasks over the results of others")
    parser.add_argument("--needs", action="store_true", help="let most tasks need cpus, memory or devices")
    parser.add_argument("--verbose", action="store_true", help="show every event and every execution")
    return parser


if __name__ == "__main__":
    sys.exit(main())
