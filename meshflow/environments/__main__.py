"""The process of `builds.make_command`."""

import json
import signal
import sys
from pathlib import Path

from meshflow.environments.builds import make
from meshflow.errors import UsageError
from meshflow.protocol.environment import Environment
from meshflow.protocol.structs import msgspec

if __name__ == "__main__":
    for each in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
        signal.signal(each, lambda number, _: sys.exit(f"the build was stopped by {signal.Signals(number).name}"))
    try:
        print(make(msgspec.convert(json.load(sys.stdin.buffer), Environment), Path(sys.argv[1])).to_json())
    except UsageError as problem:
        sys.exit(str(problem))
