"""What a node, its templates and its task processes send each other."""
