"""What a node, its fork servers and its task processes send each other."""
