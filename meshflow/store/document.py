"""The rules of the workflow document for all stores: sections, dotted keys, and the possible requests.

A document has two sections, each a tree of dicts. A dotted key leads through dicts; it cannot lead through lists or
other values. A request is first checked by itself, then against the document. So an invalid request is refused whatever
is stored.

Invariants:
1. A refused change leaves the tree unchanged, because all checks come before the first write.
2. The result does not depend on the order of the items in a request, because overlapping keys are refused.
"""

import itertools

from meshflow.ids import RunId
from meshflow.protocol.requests import CreateDocument, CreateRun, ExtendField, GetField, Pickled, SetFields
from meshflow.store.rules import escape_surrogates
from meshflow.store.values import LargeValueRef, Refusal, native

SECTIONS = ("meta", "data")

MAX_KEY_LEVELS = 32
"""The maximum number of names in a dotted key."""

Tree = dict[str, object]
Path = list[str]


# --- requests, checked ---


def path_to_get(request: GetField) -> Path:
    """The path to the requested value; empty for the whole section.

    Raises:
        Refusal: the section does not exist or the key is malformed.
    """
    _check_section(request.section)
    return path_of(request.key) if request.key else []


def items_to_set(request: SetFields) -> list[tuple[Path, object]]:
    """Paths and the values to store there.

    Raises:
        Refusal: the section does not exist, a key is malformed, two overlap, or a value cannot be stored.
    """
    _check_section(request.section)
    paths = {key: path_of(key) for key in request.items}
    ordered = sorted(paths, key=paths.__getitem__)
    for shorter, longer in itertools.pairwise(ordered):
        if paths[longer][: len(paths[shorter])] == paths[shorter]:
            raise Refusal(f"keys {shorter!r} and {longer!r} overlap; set one after the other")
    return [(paths[key], native(value, key)) for key, value in request.items.items()]


def values_to_add(request: ExtendField) -> tuple[Path, list[object]]:
    """The path of the list and the values to store at its end.

    Raises:
        Refusal: the section does not exist, the key is malformed, or a value cannot be stored.
    """
    _check_section(request.section)
    return path_of(request.key), [native(value, request.key) for value in request.values]


def sections_to_create(request: CreateRun | CreateDocument) -> dict[str, Tree] | None:
    """`{section: tree}` of a new document; None if none is asked for.

    Raises:
        Refusal: a value cannot be stored, or there are other sections than the two allowed ones.
    """
    if request.document is None:
        return None
    for section in request.document:
        _check_section(section)
    return {section: new_section(request.document.get(section, {}), section) for section in SECTIONS}


def new_section(values: object, section: str) -> Tree:
    """The tree of a section with the initial `values`.

    Raises:
        Refusal: a value cannot be stored, or it is not a dict.
    """
    tree = native(values, section)
    if not isinstance(tree, dict):
        raise Refusal(f"section {section!r} cannot be {describe_type(values)}; expected a dict")
    return tree


def no_document(run: RunId) -> Refusal:
    """The error for a request to read from a document that does not exist."""
    return Refusal(f"run {run!r} has no data store; it is removed when its run completes, unless data is to be kept")


def path_of(key: str) -> Path:
    """The names in a dotted key, at least one.

    Raises:
        Refusal: a name is empty, or there are too many.
    """
    path = [escape_surrogates(name) for name in key.split(".")]
    if "" in path:
        raise Refusal(f"key {key!r} has an empty name; expected names separated by single dots")
    if len(path) > MAX_KEY_LEVELS:
        raise Refusal(f"key {key!r} has {len(path)} levels; at most {MAX_KEY_LEVELS} are possible")
    return path


def _check_section(section: str) -> None:
    if section not in SECTIONS:
        raise Refusal(f"data stores have no section {section!r}; expected 'data' or 'meta'")


# --- walks ---


def find(tree: Tree, path: Path) -> tuple[bool, object]:
    """`(True, value)`, or `(False, None)` if the path ends early in a dict.

    Raises:
        Refusal: the path leads through something that is not a dict.
    """
    value: object = tree
    for depth, name in enumerate(path):
        if not isinstance(value, dict):
            raise Refusal(f"key {'.'.join(path)!r} leads through {describe_type(value)} at {'.'.join(path[:depth])!r}")
        if name not in value:
            return False, None
        value = value[name]
    return True, value


def assign(tree: Tree, path: Path, value: object) -> None:
    """Set the value at a path. Missing levels are created.

    Raises:
        Refusal: the path leads through something that is not a dict.
    """
    find(tree, path)
    for name in path[:-1]:
        level = tree.setdefault(name, {})
        assert isinstance(level, dict), f"find() let {path} pass through {level!r}"
        tree = level
    tree[path[-1]] = value


def extend(tree: Tree, path: Path, values: list[object]) -> None:
    """Add values to the end of the list at a path. A missing list and missing levels above it are created. Without
    values, nothing changes.

    Raises:
        Refusal: the existing value is not a list, or the path leads through something that is not a dict.
    """
    exists, existing = find(tree, path)
    if exists and not isinstance(existing, list):
        raise Refusal(f"key {'.'.join(path)!r} holds {describe_type(existing)}; only a list can be extended")
    if isinstance(existing, list):
        existing.extend(values)
    elif values:
        assign(tree, path, values)


def describe_type(value: object) -> str:
    """The name for the type of a value in an error message."""
    match value:
        case None:
            return "None"
        case dict():
            return "a dict"
        case list():
            return "a list"
        case Pickled() | LargeValueRef(is_pickled=True):
            return "a pickled value"
        case LargeValueRef():
            return "bytes"
    return f"a value of type {type(value).__name__}"
