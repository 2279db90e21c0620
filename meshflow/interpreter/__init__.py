"""This Python process from within: its modules, import hooks, byte code, variables, library settings."""
