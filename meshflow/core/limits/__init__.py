"""Limits of concurrency and rate (`docs/internals/limits.md`).

gate.py         counts one limit, for a dag run or for the mesh
permits.py      the permits that one node wants and holds
counter.py      grants the permits of the whole mesh
mesh_limits.py  reads the limits, and finds or becomes the counter
"""
