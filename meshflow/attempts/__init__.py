"""The one path from a job to its result. Read `pipeline.py` first, then `host.py` and `reuse.py`."""
