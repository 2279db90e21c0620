"""Runs and nodes as people see them, computed without a connection."""
