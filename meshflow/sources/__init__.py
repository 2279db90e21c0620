"""The user's files: finding and importing them, their snapshot, and importing them again in a task process."""
