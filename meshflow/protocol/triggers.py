"""The fields of signals that tell a task what became of its sub-dags. Nodes of version 0.4.0 ignore them."""

REPORTS_REUSE = "reports_reuse"
"""An argument of the request: the task wants to know."""

IS_REUSED = "is_reused"
"""In the answer: an earlier request has started this dag run."""

IS_CUT_SHORT = "is_cut_short"
"""In the answer to a task that waits for dag runs: the run is stopping, and one of them has not completed."""
