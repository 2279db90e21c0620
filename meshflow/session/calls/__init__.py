"""Calls of functions on the mesh, and their futures."""
