"""The list of commands in `docs/redis-commands.md`, between `<!-- commands -->` and `<!-- /commands -->`.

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
import textwrap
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
The lists below cover every Redis 7.0 command. *This node* is the node that your program is connected to.
[commands.json](../tests/suites/commands.json) records how many of redis-py's tests pass and fail for each command.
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
        print(f"{PAGE.relative_to(ROOT)} has no place for it:\n\n{listing()}")
        return
    PAGE.write_text(filled(old), encoding="utf-8")
    print(f"{PAGE.relative_to(ROOT)}: {'up to date' if filled(old) == old else 'written'}")


# --- the list ---


def filled(text: str) -> str:
    """The page with the list as it should be."""
    return _PLACE.sub(lambda place: place[1] + listing() + place[2], text)


def facts() -> dict[str, Counts]:
    """The commands of Redis, by type."""
    found: dict[str, Counts] = json.loads(FACTS.read_text(encoding="utf-8"))
    return found


def here() -> set[str]:
    """The names of all commands that the keyspace has."""
    return {command.name for command in COMMANDS.values()}


def listing() -> str:
    """All commands of Redis: by type those that work as there, and the others by their difference."""
    known = here()
    same: dict[str, list[str]] = {}
    different: dict[str, list[str]] = {}
    missing: dict[str, list[str]] = {}
    for group, commands in facts().items():
        for name in commands:
            if name not in known:
                missing.setdefault(DIFFERENCES[name], []).append(name)
            elif name in DIFFERENCES:
                different.setdefault(DIFFERENCES[name], []).append(name)
            else:
                same.setdefault(group.replace("-", " ").capitalize(), []).append(name)
    sections = {
        "Same as in Redis": [f"**{group}:** {_spelled(names)}" for group, names in same.items()],
        "Supported with differences": [f"{_spelled(names)}: {text}" for text, names in different.items()],
        "Not supported": [f"{_spelled(names)}: {text}" for text, names in missing.items()],
    }
    return _ABOUT + "".join(f"\n### {title}\n\n{_as_list(items)}" for title, items in sections.items())


def _spelled(names: list[str]) -> str:
    return ", ".join(name.replace("|", " ").upper() for name in names)


def _as_list(items: list[str]) -> str:
    return "".join(
        textwrap.fill(f"- {item}.", 120, subsequent_indent="  ", break_on_hyphens=False) + "\n" for item in items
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
