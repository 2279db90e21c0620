"""Workflows, tasks and calls in the form in which they are sent."""
