"""Adds packages to a snapshot that only commands and notebooks import.

Each has a root of its own, from which tasks do not import. `tasks/command_packages.py` decides for each attempt whether
commands get it. Such a root is stored as an entry with `MOVED` whose target is its own number, so that earlier versions
load it.
"""

from collections.abc import Sequence
from dataclasses import replace

from meshflow.hashes import blake2b
from meshflow.sources.snapshot import MOVED, NAME_BYTES, Snapshot


def command_root_numbers(roots: Sequence[str]) -> list[int]:
    """The numbers of the roots that `with_command_packages` has added."""
    return [number for number, root in enumerate(roots) if root.endswith(f"{MOVED}{number}")]


def with_command_packages(snapshot: Snapshot, packages: Snapshot) -> Snapshot:
    """The snapshot with the files of another one, unless they were added before."""
    roots = [*snapshot.roots]
    starts = tuple([f"{number}/" for number in command_root_numbers(roots)])
    added_before = {path for place, path in snapshot.paths.items() if place.startswith(starts)}
    numbers: dict[str, int] = {}
    places: dict[str, str] = {}
    for place in [place for place, path in packages.paths.items() if path not in added_before]:
        number, _, inside = place.partition("/")
        if top_entry(place) not in numbers:
            numbers[top_entry(place)] = len(roots)
            roots.append(f"{packages.roots[int(number)]}{MOVED}{len(roots)}")
        places[f"{numbers[top_entry(place)]}/{inside}"] = place
    if not places:
        return snapshot
    for real, is_moved, target in (root.partition(MOVED) for root in packages.roots):
        if is_moved and top_entry(target) in numbers:
            roots.append(f"{real}{MOVED}{numbers[top_entry(target)]}/{target.partition('/')[2]}")
    digests = {place: packages.digests[former] for place, former in places.items()}
    paths = {place: packages.paths[former] for place, former in places.items()}
    name = blake2b(repr((snapshot.name, sorted(digests.items()))).encode(), digest_size=NAME_BYTES)
    return replace(
        snapshot,
        name=name.hexdigest(),
        roots=tuple(roots),
        digests={**snapshot.digests, **digests},
        paths={**snapshot.paths, **paths},
    )


def top_entry(place: str) -> str:
    """The path in a snapshot of the top-level file or folder that contains this path."""
    return "/".join(place.split("/")[:2])
