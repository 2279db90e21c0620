"""Gives the objects in the inputs of a debugged task the edited classes of its script.

A class of a script travels by value with each of its objects, so these would bring the methods of the run. Objects of a
module's classes find them by name, and here those of the script do the same.
"""

import re
from collections import Counter
from collections.abc import Mapping
from contextlib import suppress

from meshflow.pickling import class_states, pickler
from meshflow.sources.script import Script


def dump_classes(script: Script) -> dict[str, bytes]:
    """The pickled classes of a script by their names. A name that it uses twice is left out, because a pickle does not
    say which one is meant."""
    counts = Counter(re.findall(r"^\s*class\s+(\w+)", script.source.decode(errors="replace"), re.MULTILINE))
    found = {}
    with script.import_context():
        for name, value in [*vars(script.module).items()]:
            if isinstance(value, type) and value.__name__ == name and counts[name] == 1:
                with suppress(Exception):  # Then its objects keep their class, and the user is warned.
                    found[name] = pickler.dumps(value)
    return found


def load_classes(pickles: Mapping[str, bytes]) -> dict[str, type]:
    """Those of them that can be loaded here. They count as classes of the running task, which no input changes."""
    pickler.guard_classes()
    found = {}
    for name, data in pickles.items():
        with suppress(Exception):  # The environment of the task may lack a package that it does not use.
            found[name] = pickler.loads(data)
    class_states.task_classes.update(found.values())
    return found
