"""Lists of hosts, as people type them: `lab2,lab3`, `n[01-03,7]` as Slurm and pdsh write them, or a file of these."""

import re
from collections.abc import Iterable, Iterator
from pathlib import Path

from meshflow.config.texts import BadText, read_text
from meshflow.errors import UsageError

_MAX_HOSTS = 1000

_NAME = re.compile(r"(?:\[[^\]]*\]|[^,])+")
_RANGES = re.compile(r"\[(\d{1,9}(?:-\d{1,9})?(?:,\d{1,9}(?:-\d{1,9})?)*)\]")
_WITH_PORT = re.compile(r"(?:[^:]*@)?([^:]+):(\d+)")
_FILE = re.compile(r"(?!ssh://).*/.*|.*\.(?:txt|lst|list|hosts)")


def hosts_of(words: Iterable[str]) -> tuple[str, ...]:
    """Each host once. A word with a slash, or a suffix such as `.txt`, is a file of them.

    Raises:
        UsageError: a file cannot be read, a word names no host, one has a port, or they are too many.
    """
    hosts: dict[str, None] = {}
    for word in words:
        names = [name.strip() for name in _NAME.findall(_listed_in(word) if _FILE.fullmatch(word) else word)]
        if not names:
            raise UsageError(f"{word!r} is not a host, nor a list or file with any")
        for host in (each for name in names for each in _expanded(name)):
            if found := _WITH_PORT.fullmatch(host):
                raise UsageError(
                    f"{host!r} has a port, which ssh takes from ~/.ssh/config; write `Host {found[1]}` and "
                    f"`Port {found[2]}` there, and leave the port out here"
                )
            hosts[host] = None
            if len(hosts) > _MAX_HOSTS:
                raise UsageError(f"{word!r} names more than {_MAX_HOSTS} hosts")
    return tuple(hosts)


def _listed_in(file: str) -> str:
    """Its words, without comments."""
    try:
        lines = read_text(Path(file)).splitlines()
    except (OSError, BadText) as problem:
        raise UsageError(f"the file of hosts {file!r} cannot be read: {problem}") from None
    words = [word for line in lines for word in line.partition("#")[0].split()]
    if setting := next((word for word in words if "=" in word), None):
        raise UsageError(f"{file!r} has {setting!r}, but may only name hosts; give options such as --slots instead")
    return ",".join(words)


def _expanded(name: str) -> Iterator[str]:
    found = _RANGES.search(name)
    if found is None:
        yield name
        return
    for part in found[1].split(","):
        first, _, last = part.partition("-")
        if int(last or first) < int(first):
            raise UsageError(f"the range {part} in {name!r} runs backwards")
        for number in range(int(first), int(last or first) + 1):
            yield from _expanded(f"{name[: found.start()]}{number:0{len(first)}}{name[found.end() :]}")
