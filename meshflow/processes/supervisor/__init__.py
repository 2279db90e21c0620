"""The node's side of task processes: starting them, giving them jobs, and ending them."""
