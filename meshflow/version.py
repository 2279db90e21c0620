"""The version of MeshFlow. It is defined only here."""

__version__ = "0.5.0.dev0"

BUILD = 11
"""Increased with each change after which older nodes may be unable to manage runs or run jobs. Version 0.1.0 has 3,
0.2.0 has 8, 0.3.0 has 9, and 0.4.0 has 10; 0: nodes without this number."""

OLDEST_BUILD = 10
"""That of the release before. Nodes with a lower one are refused."""
