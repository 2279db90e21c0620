"""Writes the state diagram of ARCHITECTURE.md from the table of transitions: `python -m tests.state_diagram`."""

import re

from meshflow.core.owner.task_states import TRANSITIONS, WAITING
from tests.source_tree import ROOT

PAGE = ROOT / "ARCHITECTURE.md"
BLOCK = re.compile(r"```mermaid\nstateDiagram-v2\n.*?```", re.DOTALL)


def diagram():
    """A transition from all waiting states is drawn once, from the box around them."""
    inside, outside = [], []
    for sources, target, event in TRANSITIONS:
        names = ["waiting"] if sources == WAITING else [source.name for source in sources]
        is_inside = {*sources, target} <= {*WAITING}
        (inside if is_inside else outside).extend(f"{name} --> {target.name}: {event}" for name in names)
    lines = ["state waiting {", *(f"    {line}" for line in inside), "}", "[*] --> UPSTREAM", *outside]
    return "\n".join(["```mermaid", "stateDiagram-v2", *(f"    {line}" for line in lines), "```"])


if __name__ == "__main__":
    PAGE.write_text(BLOCK.sub(diagram(), PAGE.read_text()))
