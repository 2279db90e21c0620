"""The one way in which benchmarks start Ray. Standard library only.

Ray asks the metadata services of clouds where it runs, even if its statistics are off, unless a file in the home folder
tells it. So it gets a home with this file, and it starts only in a network from which no route leads out.

`python -m benchmarks.ray_start OPTION ...` is `ray start` for a host of a lab.
"""

import json
import os
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from types import ModuleType

APART = (
    *("unshare", "--map-root-user", "--net", "--pid", "--mount-proc", "--kill-child"),
    *("sh", "-c", 'ip link set lo up && "$@"; exit $?', "sh"),
)
"""The beginning of a command that has only a loopback interface, and whose processes all end with it."""

_INNER_ROUTES = {"10.213.77.0/24", "fe80::/64"}
"""Those of a host in a lab."""


def environment(home: Path) -> dict[str, str]:
    """Prepare a temporary home. Returns the variables with which Ray may start.

    Raises:
        SystemExit: a route leads out of the network of this process.
    """
    listed = [subprocess.check_output(["ip", "-json", family, "route"]) or "[]" for family in ("-4", "-6")]
    routes = {route["dst"] for each in listed for route in json.loads(each)}
    if outer := routes - _INNER_ROUTES:
        raise SystemExit(f"Ray starts only in a network without a way out, and this one has a route to {min(outer)}")
    (home / "ray_bootstrap_config.yaml").write_text("provider: {type: local}\n", encoding="ascii")
    variables = {"HOME": str(home), "RAY_TMPDIR": str(home), "RAY_USAGE_STATS_ENABLED": "0"}
    # Without other hosts, loopback only, as is the default on other platforms.
    return variables if routes else variables | {"RAY_ENABLE_WINDOWS_OR_OSX_CLUSTER": "0"}


@contextmanager
def started(address: str = "local", **options: object) -> Iterator[ModuleType]:
    """The module `ray`, which has a new node, or is connected to `address`. `options` are those of `ray.init`."""
    # With a short name, because the path of a socket in it has at most 107 characters.
    with tempfile.TemporaryDirectory(prefix="", ignore_cleanup_errors=True) as home:
        os.environ.update(environment(Path(home)))
        import ray

        ray.init(address, include_dashboard=False, log_to_driver=False, logging_level="ERROR", **options)
        try:
            yield ray
        finally:
            ray.shutdown()


if __name__ == "__main__":
    program = Path(sys.executable).with_name("ray")
    os.execve(program, [program, "start", *sys.argv[1:]], os.environ | environment(Path(tempfile.gettempdir())))
