"""Creating runs, and reading and controlling them."""
