"""While a task is debugged (`client/debugging/`), this process leaves neither files nor notes on volumes."""

from meshflow.volumes.volume import Volume

volume: Volume | None = None
"""What `save_file` writes to meanwhile; None: no task is debugged."""
