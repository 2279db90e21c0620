"""Counts MeshFlow's calls and imports, prints what has changed, and rewrites tests/costs/counts.json."""

import argparse
import sys
from importlib.util import find_spec

from tests.costs import record
from tests.costs.measure import measure


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m tests.costs", description=__doc__)
    parser.add_argument("--reason", default="", help="why counts have risen; it is kept in the file")
    reason = parser.parse_args().reason
    if sys.version_info[:2] != record.PYTHON:
        sys.exit("the counts are those of Python {}.{}; use that version".format(*record.PYTHON))
    if find_spec("pandas") is None:
        sys.exit("one of the counts needs pandas; install it: make extras")
    recorded, counts = record.read(), measure()
    for case, now in counts.items():
        if (before := recorded["counts"].get(case)) != now:
            print(record.describe(case, before, now) if before else f"{case}: {sum(now.values())} (new)")
    try:
        record.write(record.update(recorded, counts, reason))
    except ValueError as problem:
        sys.exit(str(problem))


if __name__ == "__main__":
    main()
