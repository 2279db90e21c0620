"""Programs that run beside a node, as clients of its mesh, and the program of a private node."""
