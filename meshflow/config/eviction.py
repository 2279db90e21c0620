"""Redis's policies for removing keys when the memory is full."""

POLICIES = ("noeviction", "allkeys-lru", "allkeys-random", "volatile-lru", "volatile-random", "volatile-ttl")
