"""The environment variables of a node as dependencies. A record has only the digests of their values."""

import os
import re

from meshflow.hashes import blake2b
from meshflow.interpreter.process_environment import OF_HOST, environment
from meshflow.protocol.dependencies import ABSENT, DIGITS, Dependency, Kind

is_of_host = re.compile(
    f"{OF_HOST}|LANG|TMP|TEMP|HOST|SHELL|TERM|JOB_ID|.*_NUM_THREADS|.*_VISIBLE_DEVICES"
    "|(?:LC|SSH|SLURM|PBS|LSB|SGE|LIGHTFLOW)_.*"
).fullmatch
"""Such a variable tells where a task runs, and does not count."""


def variable_state(name: str) -> str:
    """A digest of its current value; `ABSENT` if it is not set."""
    value = environment().get(os.fsencode(name))
    return ABSENT if value is None else blake2b(value, digest_size=DIGITS // 2).hexdigest()


def variable_dependency(name: str) -> Dependency:
    """The note that the variable has its current value."""
    return Dependency(Kind.VARIABLE, name, variable_state(name))
