"""The answer to INFO."""

from collections.abc import Iterable
from typing import TYPE_CHECKING

from meshflow.keyspace.version import REDIS_VERSION

if TYPE_CHECKING:
    from meshflow.keyspace.engine import Engine

SECTIONS = ("server", "clients", "memory", "persistence", "stats", "replication", "cpu", "cluster", "keyspace")


def information(engine: "Engine", sections: Iterable[str]) -> bytes:
    """The named sections as Redis writes them, without those that do not exist."""
    found = [(name, _section(engine, name)) for name in SECTIONS if name in sections]
    return "\r\n".join(
        f"# {name.capitalize()}\r\n" + "".join(f"{each}:{value}\r\n" for each, value in section.items())
        for name, section in found
    ).encode()


def _human(size_bytes: int) -> str:
    """A size in the readable form of Redis."""
    power = min(3, max(0, size_bytes.bit_length() - 1) // 10)
    return f"{size_bytes / 1024**power:.2f}{'BKMG'[power]}" if power else f"{size_bytes}B"


def _section(engine: "Engine", name: str) -> dict[str, object]:
    space, process = engine.space, engine.host.environment()
    uptime_s = (space.now_ms - engine.started_ms) // 1000
    memory = int(str(process.get("used_memory", 0)))
    match name:
        case "server":
            return {
                "redis_version": REDIS_VERSION.decode(),
                "redis_git_sha1": "00000000",
                "redis_git_dirty": 0,
                "redis_build_id": engine.host.name,
                "redis_mode": "standalone",
                "os": process.get("os", ""),
                "arch_bits": 64,
                "process_id": process.get("process_id", 0),
                "run_id": engine.host.name,
                "tcp_port": process.get("tcp_port", 0),
                "uptime_in_seconds": uptime_s,
                "uptime_in_days": uptime_s // 86400,
                "executable": "meshflow",
                "config_file": "",
            }
        case "clients":
            return {
                "connected_clients": len(engine.clients),
                "cluster_connections": 0,
                "blocked_clients": sum(each.waiting is not None for each in engine.clients.values()),
            }
        case "memory":
            return {
                "used_memory": memory,
                "used_memory_human": _human(memory),
                "used_memory_rss": memory,
                "maxmemory": engine.settings.max_memory_bytes,
                "maxmemory_human": _human(engine.settings.max_memory_bytes),
                "maxmemory_policy": engine.settings.policy,
                "mem_allocator": "python",
            }
        case "persistence":
            return {"loading": 0, "aof_enabled": 0} | {key: process[key] for key in process if key.startswith("rdb_")}
        case "stats":
            return {
                "expired_keys": 0,
                "evicted_keys": 0,
                **engine.statistics,
                "pubsub_channels": len(engine.channels.by_name),
                "pubsub_patterns": len(engine.channels.by_pattern),
            }
        case "replication":
            return {
                "role": "master",
                "connected_slaves": engine.copy_count,
                "master_replid": engine.host.name,
                "master_repl_offset": 0,
            }
        case "cpu":
            return {"used_cpu_user": process.get("used_cpu_user", 0), "used_cpu_sys": process.get("used_cpu_sys", 0)}
        case "cluster":
            return {"cluster_enabled": 0}
        case "keyspace":
            return {
                f"db{each.index}": f"keys={len(each.values)},expires={len(each.expires_at_ms)},avg_ttl=0"
                for each in space.databases
                if each.values
            }
    return {}
