"""The table of all tags in PROTOCOL.md, made of the classes. `python -m tests.protocol_table` writes it anew."""

import re
import typing
from pathlib import Path

from meshflow.protocol import earlier_calls, messages, task_calls, wire  # noqa: F401  (Imports register the tags.)
from meshflow.protocol.structs import TAGS

PAGE = Path(__file__).parents[1] / "PROTOCOL.md"
HEAD = "| Tag | Class | Fields, in the order of the wire |\n|---|---|---|\n"


def table() -> str:
    """As it is to stand in the page."""
    assert wire.PROTOCOL_VERSION, "all classes have been imported with it"
    fields = {tag: ", ".join(f"`{name}`" for name in typing.get_type_hints(cls)) for tag, cls in TAGS.items()}
    rows = [
        f"| {tag} | `{TAGS[tag].__name__}` | {names}{' ' if names else ''}|" for tag, names in sorted(fields.items())
    ]
    return HEAD + "\n".join(rows) + "\n"


if __name__ == "__main__":
    PAGE.write_text(re.sub(re.escape(HEAD) + r"(\|.*\n)+", lambda _: table(), PAGE.read_text()))
