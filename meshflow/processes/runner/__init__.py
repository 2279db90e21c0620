"""What runs in fork servers and task processes. Only these processes of a node unpickle."""
