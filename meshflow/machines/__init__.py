"""More machines: nodes over ssh and in batch jobs, files for other systems that start nodes, and checks of hosts."""
