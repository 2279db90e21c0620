"""While a task is debugged (`client/debugging/`), this process leaves neither files nor notes on volumes,
and saves no results."""

from meshflow.volumes.volume import Volume

volume: Volume | None = None
"""What `save_file` writes to meanwhile; None: no task is debugged."""
