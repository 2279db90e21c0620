"""A *path* identifies a task in all attempts of its callers, and in retries. Unlike the numbers in names, a path does
not depend on timing or on code.

The path of a task of the dag is its name. That of a called task has its *root*, which is the task of the dag above it;
a digest of the sites of all calls in between; and its local name. An instance has a tag in place of its index.
"""

from collections import Counter
from collections.abc import Iterable

from meshflow.ids import short_digest

_AFTER_ROOT = "\n"


def call_path(caller_path: str, site: str) -> str:
    """The beginning of the paths of the tasks of a call."""
    root, rest = split_root(caller_path)
    return f"{root}{_AFTER_ROOT}{_digest(f'{rest} {site}')}"


def split_root(path: str) -> tuple[str, str]:
    """The path of the root, and the rest."""
    root, separator, rest = path.partition(_AFTER_ROOT)
    return root, separator + rest


def instance_paths(map_path: str, labels: Iterable[str]) -> list[str]:
    """A different path for each instance. A row with a label keeps its path if other rows are added or removed."""
    counts, paths = Counter[str](), []
    for label in labels:
        counts[label] += 1
        paths.append(f"{map_path}[{_digest(label)}.{counts[label]}]")
    return paths


def _digest(text: str) -> str:
    return short_digest(text.encode(errors="surrogatepass"))
