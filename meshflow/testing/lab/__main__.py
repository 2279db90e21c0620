"""`python -m meshflow.testing.lab SCRIPT [ARGUMENT ...]`: run a program on a host without a node, beside a new mesh."""

import argparse
import sys
import tempfile
import time
from pathlib import Path

from meshflow.testing.lab.nodes import running_mesh
from meshflow.testing.lab.spaces import LabFailed


def main() -> int:
    """Print the bytes of each host after the program has ended. Returns its exit code."""
    parser = argparse.ArgumentParser(prog="python -m meshflow.testing.lab", description=__doc__)
    parser.add_argument("--slots", default="1,1,1,1", help="of each host with a node (default: %(default)s)")
    parser.add_argument("--python", action="append", help="of the next host; the last one also of all further hosts")
    parser.add_argument("--keep", type=Path, help="a new folder for the logs and the folders of the hosts")
    parser.add_argument("script", type=Path, help="the program")
    parser.add_argument("arguments", nargs=argparse.REMAINDER)
    given = parser.parse_args()
    slots, script = [int(count) for count in given.slots.split(",")], given.script.resolve()
    with (
        tempfile.TemporaryDirectory(prefix="lab-") as temporary,
        running_mesh(given.keep or Path(temporary), slots, given.python or (), shared=[script]) as mesh,
    ):
        hosts, began_at = mesh.lab.hosts, time.monotonic()
        before = {name: host.traffic() for name, host in hosts.items()}
        code = hosts["program"].start(hosts["program"].python, script, *given.arguments).wait()
        print(f"ended with {code} after {time.monotonic() - began_at:.1f} s", file=sys.stderr)
        for name, host in hosts.items():
            used = host.traffic() - before[name]
            print(f"{name}: {used.received_bytes / 1e6:.1f} MB in, {used.sent_bytes / 1e6:.1f} out", file=sys.stderr)
    return code


if __name__ == "__main__":
    try:
        sys.exit(main())
    except LabFailed as problem:
        sys.exit(str(problem))
