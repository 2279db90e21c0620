"""The history of foreground runs: those that `meshflow run` and `meshflow retry` run on a private node.

The private node writes into the store of the user's mesh, so every reader of that store finds these runs, and the cache
is shared. `RunRecord.foreground` names the command, and keeps all other nodes from managing the run.
"""

NODE_NAME = "local"
"""The name of the private node."""

OPTIONS_BLOB = "foreground"
"""The blob of a workflow run with the options of its node, for a retry."""
