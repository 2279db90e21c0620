"""What task processes must know of stored snapshots and cached results, without the imports of `core/upkeep/`."""

FILES = "files"
"""The blob with all files, in the form of `sources/snapshot.py`."""

MAX_RESULT_BYTES = 64 * 1024 * 1024
"""Larger results are kept in parts (`protocol/parts.py`), because they do not fit into a message."""

ANSWER_S = 10.0
"""If there is no answer within this time, the task or call runs without it. The time is longer than a busy host needs,
and short compared to the work that a result may save."""
