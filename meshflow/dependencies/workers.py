"""The workers of `multiprocessing` whose reads nobody observes. Only those that the running task forks report them."""

import sys


def has_fork_server() -> bool:
    """Whether this process has used the start method `forkserver`, whose later workers begin without any event."""
    return "multiprocessing.popen_forkserver" in sys.modules


def has_earlier_workers() -> bool:
    """Before a call: whether workers of an earlier one are alive, as those of a kept `DataLoader`. joblib keeps its own
    for any caller."""
    module = sys.modules.get("multiprocessing.process")
    workers = module.active_children() if module else ()
    return any(not type(each).__module__.startswith(("joblib.", "loky.")) for each in workers)
