"""All task processes hash text alike, so that a restarted or retried task goes through a set in the same order."""

import os

_NAME = "PYTHONHASHSEED"
_SEED = "4700"


def with_hash_seed(environment: dict[str, str]) -> dict[str, str]:
    """The environment in which a fork server starts. The user's own seed stays."""
    return {_NAME: _SEED} | environment


def hide_hash_seed() -> None:
    """Python has read the variable. Tasks and their programs get the user's environment."""
    if os.environ.get(_NAME) == _SEED:
        del os.environ[_NAME]
