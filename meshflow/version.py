"""The version of MeshFlow. It is defined only here."""

__version__ = "0.4.0.dev0"

BUILD = 10
"""Increased with each change after which older nodes may be unable to manage runs or run jobs. Version 0.1.0 has 3,
0.2.0 has 8, and 0.3.0 has 9; 0: nodes without this number."""

OLDEST_BUILD = 9
"""That of the release before. Nodes with a lower one are refused."""

FEATURES_BUILD = 10
"""Nodes with a lower one are *older* (`Member.is_older`): they lack what this release has added to the protocol."""
