"""The version of MeshFlow. It is defined only here."""

__version__ = "0.3.0.dev0"

BUILD = 9
"""Increased with each change after which older nodes may be unable to manage runs or run jobs. Version 0.1.0 has 3,
and 0.2.0 has 8; 0: nodes without this number."""

OLDEST_BUILD = 8
"""That of the release before. Nodes with a lower one are refused."""

FEATURES_BUILD = 9
"""Nodes with a lower one are *older* (`Member.is_older`): they lack what this release has added to the protocol."""
