"""The workers of `multiprocessing` whose reads nobody observes. Only those that the running task forks report them."""

import sys

_FRESH_STARTS = ("multiprocessing.popen_spawn_posix", "multiprocessing.popen_forkserver")
"""Python imports these modules when it starts such a worker."""


def has_started_fresh_workers() -> bool:
    """Whether this process has started a worker without forking itself."""
    return not sys.modules.keys().isdisjoint(_FRESH_STARTS)


def has_earlier_workers() -> bool:
    """Before a call: whether workers of an earlier one are alive, as those of a kept `DataLoader`. joblib keeps its own
    for any caller."""
    module = sys.modules.get("multiprocessing.process")
    workers = module.active_children() if module else ()
    return any(not type(each).__module__.startswith(("joblib.", "loky.")) for each in workers)
