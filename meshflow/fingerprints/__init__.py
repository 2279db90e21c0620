"""Digests that tell whether code and values have changed."""
