"""This Python process from within: its modules and their origins, import hooks, byte code, variables, library settings."""
