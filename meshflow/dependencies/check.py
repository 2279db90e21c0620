"""Finds the dependencies whose states have changed since they were recorded."""

import os
from collections.abc import Callable, Iterable
from typing import NamedTuple

from meshflow.dependencies import states
from meshflow.dependencies.places import Code, stream
from meshflow.protocol.dependencies import Dependency, Kind, decode
from meshflow.sources import program

ON_DISK = (Kind.MODULE, Kind.READ, Kind.EXISTS, Kind.LINK, Kind.LISTED, Kind.TREE, Kind.WROTE)
ON_VOLUMES = (Kind.INPUT, Kind.INPUTS, Kind.SAVED)


class RecordedResult(NamedTuple):
    """The result of a call that has used something."""

    result: object
    record: bytes

    def holds(self, code: bytes, identity: str) -> bool:
        """Whether the program that sends this pickled function would get the same result now, for a call whose random
        numbers have this identity."""
        found = decode(self.record).dependencies
        others = [each for each in found if each.kind is not Kind.STREAM or each.name != identity]
        return hold_here(others, Code.of(None, program.origin_of(code)))


def state_of(dependency: Dependency, code: Code) -> str:
    """The current state of a dependency of one of the kinds `ON_DISK`."""
    path = code.path_of(dependency.name)
    match dependency.kind:
        case Kind.MODULE:
            return states.of_module(path, code.values_in(dependency.name))
        case Kind.EXISTS:
            return states.kind_of(states.status_of(path))
        case Kind.LINK:
            return states.of_link(path)
        case Kind.LISTED:
            return states.of_folder(path, dependency.detail, code.entries_of(dependency.name))
        case Kind.TREE:
            return states.of_tree(path)
        case _:
            return states.of_file_as(path, dependency.state)


def differences(dependencies: Iterable[Dependency], state: Callable[[Dependency], str]) -> dict[Dependency, str]:
    """Those dependencies whose `state` differs, each with it."""
    found = {each: state(each) for each in dict.fromkeys(dependencies)}
    return {each: now for each, now in found.items() if now != each.state}


def hold_here(dependencies: Iterable[Dependency], code: Code) -> bool:
    """Whether a call in this process would find the same files and modules. Those on volumes are not looked at."""
    for each in dependencies:
        if each.kind is Kind.UNKNOWN or (each.kind is Kind.CWD and each.name != os.getcwd()):
            return False
        if each.kind is Kind.STREAM and each != stream():
            return False
        if each.kind in ON_DISK and state_of(each, code) != each.state:
            return False
    return True
