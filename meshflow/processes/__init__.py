"""The processes in which tasks run: starting them from a fork server, sending them tasks, supervising and ending
them."""
