"""How many large results may wait for slower work, in runs and in chains of calls."""

BACKLOG_BYTES = 32 * 2**20
"""A smaller backlog is always allowed."""

SPARE_COUNT = 2
"""So many results may wait besides one for each slot."""
