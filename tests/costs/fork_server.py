"""A real fork server, whose task processes write the calls of each job as a line of JSON to a descriptor."""

import json
import os
import sys
import time
from collections.abc import Iterator

from meshflow.processes.runner import chains, fork_server, runner
from meshflow.processes.runner.node_link import NodeLink
from tests.costs.counting import Calls, fix_clocks, hide_checkout


def main(control: int, report: int) -> None:
    fix_clocks()
    runner.wall_clock = time.time
    chains.wall_clock = time.time
    hide_checkout()
    calls, jobs = Calls(), NodeLink.tasks

    def counted_jobs(link: NodeLink) -> Iterator[object]:
        calls.take()
        for job in jobs(link):
            yield job
            os.write(report, json.dumps(calls.take()).encode() + b"\n")

    NodeLink.tasks = counted_jobs
    fork_server.main(control, node_name="node")


if __name__ == "__main__":
    main(*map(int, sys.argv[1:]))
