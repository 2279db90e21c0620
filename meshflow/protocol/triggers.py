"""The fields with which a trigger learns that `start_dag` has started nothing. Nodes of version 0.4.0 ignore them."""

REPORTS_REUSE = "reports_reuse"
"""An argument of the request: the task wants to know."""

IS_REUSED = "is_reused"
"""In the answer: an earlier request has started this dag run."""
