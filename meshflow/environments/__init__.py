"""Declared environments: the submitter turns a file into a lock (`locks.py`), and each host makes it (`builds.py`)."""
