"""What runs in templates and task processes. Only these processes of a node unpickle."""
