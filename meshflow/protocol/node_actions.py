"""The requests of a task that its own node answers."""

FETCH_DATA = "fetch_data"
"""The action by which a task asks its node for the file of large data (`pickling/run_data.py`). It goes to no run."""

FIND_FILES = "find_files"
"""The action by which a task asks its node for the folder of the store's files (`store/value_files.py`)."""

LEND_SLOT = "lend_slot"
RECLAIM_SLOT = "want_slot"
"""Messages from a task that only its node gets: the task waits for something of its own, and does not need its slot;
the task no longer waits."""
