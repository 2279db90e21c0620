"""How commands differ from those of Redis 7.0, in a few words each. `commands.py` puts them in a table."""

_BY_WORDS = {
    # --- missing commands ---
    "there is no append-only file: nodes have copies, and save to the store": "bgrewriteaof",
    "the mesh manages copies itself": """
        cluster|count-failure-reports cluster|failover cluster|replicas cluster|replicate cluster|slaves failover psync
        replconf sync""",
    "the mesh manages slots itself": """
        cluster|addslots cluster|addslotsrange cluster|bumpepoch cluster|delslots cluster|delslotsrange
        cluster|flushslots cluster|reset cluster|saveconfig cluster|set-config-epoch cluster|setslot""",
    "nodes find each other: `meshflow node --join`": "cluster|forget cluster|links cluster|meet",
    "the keys of a slot are not listed": "cluster|countkeysinslot cluster|getkeysinslot",
    "for tests of Redis itself": "debug pfdebug pfselftest",
    "for moves between Redis servers; use DUMP and RESTORE": "migrate restore-asking",
    "no modules": "module|load module|loadex module|unload",
    "settings are in the configuration of the node": "config|rewrite",
    "users are not saved in a file": "acl|load acl|save",
    "stop a node on its own host": "shutdown",
    "clients are not notified of changed keys": "client|caching",
    "no debugger": "script|debug",
    "latencies are not recorded": "latency|doctor latency|graph latency|histogram",
    # --- commands that do less ---
    "always empty: latencies are not recorded": "latency|history latency|latest latency|reset",
    "always empty": "command|docs module|list",
    "ON is refused: clients are not notified of changed keys": "client|tracking",
    "always off": "client|getredir client|trackinginfo",
    "changes nothing": "asking client|no-evict memory|purge readonly readwrite",
    "refused: use BGSAVE": "save",
    "saves to the store of the mesh": "bgsave",
    "only NO ONE, which changes nothing": "replicaof slaveof",
    "always a master; copies are not listed": "role",
    "returns the number of copies at once: every answered write is in all of them": "wait",
    "refused: scripts are stopped automatically": "function|kill script|kill",
    "always refused: there is no LFU": "object|freq",
    "always 0": "object|idletime",
    "always 1": "object|refcount",
    "only three values": "memory|stats",
    "returns no information": "memory|doctor memory|malloc-stats",
    "an estimate": "memory|usage",
    "values of the radix tree are estimated": "xinfo|stream",
    "without tips and key specifications": "command command|info",
    "in steps of a millisecond": "time",
    "draws nothing": "lolwut",
    "IDLETIME and FREQ change nothing": "restore",
    "fewer settings; only this node": "config|get config|set",
    "fewer values; keys only on the node that leads them": "info",
    # --- commands about a single node ---
    "only users of this node": "acl|deluser acl|dryrun acl|setuser acl|users auth",
    "only users of this node; rules as they were given": "acl|getuser acl|list",
    "only this node": "acl|log config|resetstat",
    "only clients of this node": "client|kill client|list client|pause client|unblock client|unpause monitor",
    "only requests that this node has executed": "slowlog|get slowlog|len slowlog|reset",
    "reaches all nodes; counts only subscribers on this node": "publish spublish",
    "only subscribers on this node": """
        pubsub|channels pubsub|numpat pubsub|numsub pubsub|shardchannels pubsub|shardnumsub""",
    # --- commands that depend on the leader, or have other limits ---
    "only nodes with a copy": "cluster|nodes",
    "EXEC is refused if the leader has changed since": "watch",
    "stopped after 2 s": "eval eval_ro evalsha evalsha_ro fcall fcall_ro",
    "`~` trims by the number of entries, not by their size": "xadd xtrim",
    # --- commands that do more ---
    "elements that a client has not received are put back": """
        blmpop blpop brpop bzmpop bzpopmax bzpopmin lmpop lpop rpop spop zmpop zpopmax zpopmin""",
}

DIFFERENCES = {name: words for words, names in _BY_WORDS.items() for name in names.split()}
"""By command, subcommands as `config|get`."""
