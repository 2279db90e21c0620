"""The connection of a program to a mesh, and the event loop that serves it."""
