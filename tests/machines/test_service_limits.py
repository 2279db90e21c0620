"""A service of systemd takes over the resource limits of the shell in which `up` was typed."""

import subprocess
import sys

PROGRAM = """
import os, resource
from meshflow.machines.node_supervisor import adopt_limits
resource.setrlimit(resource.RLIMIT_NOFILE, (50, 100))
resource.setrlimit(resource.RLIMIT_CPU, (500, 1000))
os.setuid(os.getuid() or 65534)  # Root may raise hard limits.
for kind, shell in (("NOFILE", (80, 400)), ("NOFILE", (200, 400)), ("CPU", (resource.RLIM_INFINITY,) * 2)):
    warnings = adopt_limits([(getattr(resource, f"RLIMIT_{kind}"), shell)])
    print(resource.getrlimit(getattr(resource, f"RLIMIT_{kind}"))[0], any(kind in each for each in warnings))
"""


def test_soft_limit_above_hard_limit_of_service_is_lowered_with_warning():
    said = subprocess.check_output([sys.executable, "-c", PROGRAM], text=True)
    assert said.splitlines() == ["80 False", "100 True", "1000 True"]
