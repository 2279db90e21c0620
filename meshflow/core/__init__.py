"""Membership, runs and scheduling without I/O: state machines that get messages and the time, and return effects."""
