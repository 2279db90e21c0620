"""The table of commands in `docs/redis-commands.md`, between `<!-- commands -->` and `<!-- /commands -->`.

    python -m tests.suites.commands            # write it
    python -m tests.suites.commands --count    # first look again which commands Redis has, and how tests end

What is here is what the keyspace has registered. What Redis has, and how many tests of redis-py use each command, is
in `commands.json`, which `--count` makes with a real `redis-server`. It runs the tests against both, for some fail with
Redis, too: those are not counted. A test fails while the page says something else.
"""

import argparse
import json
import os
import re
import subprocess
import sys
import tempfile
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import redis

from benchmarks.peer.services import redis_server
from meshflow.keyspace import engine as _engine  # noqa: F401  # It registers all commands.
from meshflow.keyspace.table import COMMANDS
from tests.source_tree import ROOT
from tests.suites.differences import DIFFERENCES
from tests.suites.mesh import ThreeNodes

PAGE = ROOT / "docs" / "redis-commands.md"
FACTS = Path(__file__).parent / "commands.json"
PLUGIN = Path(__file__).parent / "plugin"

_PLACE = re.compile(r"(<!-- commands -->\n).*?(<!-- /commands -->)", re.DOTALL)

_ABOUT = """\
All commands of Redis 7.0. *Tests* counts the tests of redis-py (the Redis client for Python) that use a command and
pass on a mesh. `3 of 4` means that one of four tests fails here, but passes with Redis. *This node* is the node that
your program is connected to.
"""

Counts = dict[str, list[int]]
"""By command: how many tests with it have passed, and how many have failed."""


def main() -> None:
    """Bring the page up to date."""
    parser = argparse.ArgumentParser(prog="python -m tests.suites.commands")
    parser.add_argument("--count", action="store_true", help="run redis-py's tests first, which takes some minutes")
    if parser.parse_args().count:
        FACTS.write_text(_as_lines(count()), encoding="utf-8")
    old = PAGE.read_text(encoding="utf-8") if PAGE.exists() else ""
    if not _PLACE.search(old):
        print(f"{PAGE.relative_to(ROOT)} has no place for it:\n\n{table()}")
        return
    PAGE.write_text(filled(old), encoding="utf-8")
    print(f"{PAGE.relative_to(ROOT)}: {'up to date' if filled(old) == old else 'written'}")


# --- the table ---


def filled(text: str) -> str:
    """The page with the table as it should be."""
    return _PLACE.sub(lambda place: place[1] + table() + place[2], text)


def facts() -> dict[str, Counts]:
    """The commands of Redis, by type."""
    found: dict[str, Counts] = json.loads(FACTS.read_text(encoding="utf-8"))
    return found


def here() -> set[str]:
    """The names of all commands that the keyspace has."""
    return {command.name for command in COMMANDS.values()}


def table() -> str:
    """All commands of Redis, a table for each type."""
    known, parts = here(), [_ABOUT]
    for group, commands in facts().items():
        has = sum(name in known for name in commands)
        parts.append(f"**{group.replace('-', ' ').capitalize()}**: {has} of {len(commands)}\n")
        parts.append("| command | here | tests | difference |\n|---|---|---:|---|")
        parts += [_row(name, counts, is_here=name in known) for name, counts in commands.items()]
        parts.append("")
    return "\n".join(parts)


def _row(name: str, counts: list[int], *, is_here: bool) -> str:
    passed, failed = counts
    tests = f"{passed} of {passed + failed}" if failed else str(passed or "")
    return (
        f"| {name.replace('|', ' ').upper()} | {'yes' if is_here else 'no'} | {tests} | {DIFFERENCES.get(name, '')} |"
    )


# --- what it is made of ---


def count() -> dict[str, Counts]:
    """Ask a real Redis for its commands, and see how the tests of redis-py that use each end here."""
    with redis_server() as url:
        groups = _commands_of(url)
        expected = _tests_against(url)
    with ThreeNodes(1) as mesh:
        found = _tests_against(f"redis://127.0.0.1:{mesh.ports[0]}/0")
    counts = {name: [0, 0] for names in groups.values() for name in names}
    for test, (has_passed, requests) in found.items():
        if expected.get(test, (False,))[0]:
            for name in {_name_of(request, counts) for request in requests} & set(counts):
                counts[name][not has_passed] += 1
    return {group: {name: counts[name] for name in names} for group, names in groups.items()}


def _name_of(request: str, known: Mapping[str, object]) -> str:
    """The command of a request, of which there are the first two words."""
    both = request.replace(" ", "|")
    return both if both in known else request.partition(" ")[0]


def _commands_of(url: str) -> dict[str, list[str]]:
    """By type. HELP is left out, and so is what means nothing without a subcommand."""
    client: Any = redis.Redis.from_url(url, protocol=3, decode_responses=True)
    groups: dict[str, list[str]] = {}
    for name, about in sorted(client.execute_command("COMMAND DOCS").items()):
        inner = about.get("subcommands", {})
        names = sorted(each for each in inner if not each.endswith("|help"))
        groups.setdefault(about["group"], []).extend([name, *names] if not inner or name == "command" else names)
    return dict(sorted(groups.items()))


def _tests_against(url: str) -> dict[str, tuple[bool, list[str]]]:
    """By test of redis-py: whether it passes, and what it sends."""
    with tempfile.TemporaryDirectory() as folder:
        notes = Path(folder) / "tests.json"
        plugin = {"PYTHONPATH": str(PLUGIN), "PYTEST_PLUGINS": "used_commands", "USED_COMMANDS": str(notes)}
        command = [sys.executable, "-m", "tests.suites", "redis-py", "--url", url]
        subprocess.run(command, cwd=ROOT, env=os.environ | plugin, check=False)  # Some tests fail.
        found: dict[str, tuple[bool, list[str]]] = json.loads(notes.read_text(encoding="utf-8"))
        return found


def _as_lines(groups: dict[str, Counts]) -> str:
    """A line for each command, so that changes can be read."""
    parts = (
        f'"{group}": {{\n' + ",\n".join(f"  {json.dumps(name)}: {each}" for name, each in counts.items()) + "\n }"
        for group, counts in groups.items()
    )
    return "{\n " + ",\n ".join(parts) + "\n}\n"


if __name__ == "__main__":
    main()
