"""`python -m benchmarks [question ...]`: measure, print tables, and write them to `benchmarks/results`."""

import argparse
from importlib import import_module

from benchmarks.measure import answer

QUESTIONS = (
    "first_minute",
    "mesh_growth",
    "history",
    "in_task",
    "path_functions",
    "redis",
    "peers",
)
LONG_QUESTIONS = (
    "blobs",
    "calls",
    "far_laptop",
    "far_node",
    "four_hosts",
    "half_broken",
    "hundred_nodes",
    "lost_hosts",
    "served_folders",
    "project_folder",
    "durable_loop",
    "waiting_orders",
    "shared_limit",
    "million",
    "models",
    "page",
    "real_work",
    "replicas",
    "scheduling_sizes",
    "short_tasks",
    "watch_cost",
)
"""Each takes longer than all others together, so they have to be named."""


def main() -> None:
    """Answer the questions that were named; without any, all but the long ones."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks", description="Measure MeshFlow on this machine.")
    known = (*QUESTIONS, *LONG_QUESTIONS)
    named = f"{', '.join(QUESTIONS)} (all of these if none is named), {', '.join(LONG_QUESTIONS)}"
    parser.add_argument("question", nargs="*", help=f"one of: {named}")
    asked = parser.parse_args().question
    unknown = [name for name in asked if name not in known]
    if unknown:
        parser.error(f"unknown question {unknown[0]!r}; expected one of: {named}")
    for name in asked or QUESTIONS:
        answer(name, import_module(f"benchmarks.{name}").measure)


if __name__ == "__main__":
    main()
