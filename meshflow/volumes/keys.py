"""The names of files on a volume: `docs/a.txt`, or `docs/` for the tree of all files below it."""

import re
from collections.abc import Collection, Iterable, Sequence
from fnmatch import fnmatchcase
from itertools import filterfalse

from meshflow.errors import UsageError

RESERVED = ".meshflow"
"""The folder of a volume that belongs to MeshFlow."""

ALL = "./"
"""As an output: everything that the step has written. As an input: everything that earlier steps have made."""

is_ordinary = re.compile(r"[^/.~\0][^/\0]*(?:/[^/.\0][^/\0]*)*").fullmatch
"""A quick test that the keys of most files pass, and nothing else."""

_MAX_LISTED = 20
_BRACES = re.compile(r"(?<!\$)\{([A-Za-z_]\w*)\}(?=(\w?))", re.ASCII)
_in_cache = re.compile(r"(?:^|/)(?:__pycache__|\.ipynb_checkpoints)/").search
_is_litter = re.compile(r"(?:^|/)(?:\.(?:cache|config|java|venv|\w+_cache)/|\.nfs\w+$|\.Rhistory$)").search
_PLACEHOLDER = re.compile(r"\$\w+|\$\{\w+\}")


class BadKey(UsageError):
    """A text cannot be the name of a file on a volume."""


def validate_key(key: object) -> str:
    """The unchanged key, which may also be the key of a tree.

    Raises:
        BadKey: the key would lead out of the volume, or has more than one spelling.
    """
    if type(key) is str and is_ordinary(key):
        return key
    if key == ALL:
        return ALL
    if not isinstance(key, str) or not key:
        raise BadKey(f"a file is named {key!r:.80}, but must have a text that is not empty")
    if _is_roundabout(key) or "\0" in key:
        raise BadKey(
            f"a file cannot be named {key!r:.200}: write its path relative to the volume's root, as in 'docs/a.txt', "
            "without '.' and '..'"
        )
    if key.partition("/")[0] == RESERVED:
        raise BadKey(f"a file cannot be named {key!r:.200}: {RESERVED!r} is reserved for files that were replaced")
    return key


def _is_roundabout(path: str) -> bool:
    path = f"/{path.removesuffix('/')}/"
    return "//" in path or "/./" in path or "/../" in path


def is_plain(path: str) -> bool:
    """Whether a path is spelt as a key."""
    return path == ALL or not (_is_roundabout(path) or path.startswith("~/"))


def is_outside(name: str) -> bool:
    """Whether a name that `places.locate` has given is that of an input outside of the volume."""
    return name.startswith(("/", "../"))


def misspelling(name: str, *, is_written: bool = False) -> str:
    """How to write a name that looks like a pattern of another system; empty: it does not."""
    if _BRACES.search(name):
        spelling = _BRACES.sub(lambda each: f"${{{each[1]}}}" if each[2] else f"${each[1]}", name)
        return f"the file name {name!r} has a name in braces; a placeholder is written as in {spelling!r}"
    if "*" in name and is_written:
        folder = name.partition("*")[0].rpartition("/")[0] or "results"
        return (
            f"{name!r} is no pattern: only inputs may have a *; write a placeholder such as $sample, or name a folder "
            f"for all files below it, such as {folder + '/'!r}"
        )
    if "**" in name:
        return f"the file name {name!r} has **; a * never spans a slash, and 'raw/' is all files below raw"
    if "*" in name and is_tree(name):
        return f"a * matches files, and {name!r} names folders; write {name + '*'!r}"
    return ""


def spelling_hint(key: str, *, is_written: bool = False) -> str:
    """The same, for the end of a message about a missing file."""
    return (found := misspelling(key, is_written=is_written)) and f"; {found}"


def is_tree(key: str) -> bool:
    """Whether the key means all files below a directory."""
    return key.endswith("/")


def without_caches(keys: Iterable[str], wanted: str) -> list[str]:
    """The keys without what Python and Jupyter leave beside the files that they use, unless `wanted` names this."""
    return list(keys if _in_cache(wanted) else filterfalse(_in_cache, keys))


def is_scratch(key: str, patterns: Sequence[str]) -> bool:
    """Whether programs leave such a file by themselves, or it fits one of the `scratch` of a step."""
    return bool(_in_cache(key) or _is_litter(key)) or any(fits_scratch(key, pattern) for pattern in patterns)


def fits_scratch(key: str, pattern: str) -> bool:
    """For one pattern in the `scratch` of a step."""
    glob = _PLACEHOLDER.sub("*", pattern.removeprefix(ALL)) + "*" * is_tree(pattern)
    return fnmatchcase(key, glob) or fnmatchcase(key, f"*/{glob}")


def covers(key: str, other: str) -> bool:
    """Whether `key` includes everything that `other` includes."""
    return key in (other, ALL) or (is_tree(key) and other.startswith(key))


def covering(key: str) -> list[str]:
    """The key, and the trees that contain it, from the inside out; without `ALL`."""
    found, at = [key], len(key) - 1
    while (at := key.rfind("/", 0, at)) >= 0:
        found.append(key[: at + 1])
    return found


def trees_of(key: str) -> list[str]:
    """The folders above a file, or down to a tree, from the outside in; without `ALL`."""
    found, at = [], 0
    while key != ALL and (at := key.find("/", at) + 1):
        found.append(key[:at])
    return found


def format_keys(keys: Collection[str], most: int = _MAX_LISTED) -> str:
    """Keys for a message: the first ones, and the number of the others."""
    more = f" and {len(keys) - most} more" if len(keys) > most else ""
    return ", ".join(sorted(keys)[:most]) + more
