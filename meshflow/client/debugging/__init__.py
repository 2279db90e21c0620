"""Runs one task of a run again in this process: `meshflow debug` and `RunHandle.debug`."""
