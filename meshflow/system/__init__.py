"""Processes, descriptors and shared memory of Linux."""
