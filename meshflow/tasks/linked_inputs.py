"""Warns of steps that ask for the target of a link, of which they get a copy.

A link in the working folder would not help: a step could change the original, or put the link into an archive.
"""

import glob
import logging
import os
from collections.abc import Iterable, Iterator, Mapping
from itertools import islice

from meshflow.volumes.keys import ALL, is_tree
from meshflow.volumes.patterns import Pattern

_MAX_MATCHES = 200

_log = logging.getLogger(__name__)


def warn_of_copied_links(copied: Mapping[str, Iterable[str]], project: str) -> None:
    """`copied` has texts for `Pattern`, by the names of the steps that resolve paths."""
    found = {step: link for step, texts in copied.items() if (link := next(_links(texts, project), ""))}
    if found:
        step = min(found)
        _log.warning(
            "note: task %r%s looks at links, but gets a copy of the link %s; if it needs the link or its target, "
            "declare the link in inputs=, and give the step copy_inputs=False",
            *(step, f" (and {len(found) - 1} more)" if len(found) > 1 else "", found[step]),
        )


def _links(texts: Iterable[str], project: str) -> Iterator[str]:
    for text in sorted({*texts} - {ALL}):
        parts = Pattern(f"{text}*" if is_tree(text) else text).literals
        for key in islice(glob.iglob("*".join(map(glob.escape, parts)), root_dir=project), _MAX_MATCHES):
            path = os.path.join(project, key)
            if os.path.islink(path) and os.path.isfile(path):
                yield key
