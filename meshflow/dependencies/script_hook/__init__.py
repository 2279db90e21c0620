"""A folder for the `PYTHONPATH` of commands (`dependencies/script_lookups.py`)."""
