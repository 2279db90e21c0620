"""Finds the dependencies whose states have changed since they were recorded."""

import os
from collections.abc import Callable, Iterable
from typing import NamedTuple

from meshflow.dependencies import states
from meshflow.dependencies.environment import variable_state
from meshflow.dependencies.paths import CodeVersion, stream_dependency
from meshflow.protocol.dependencies import Dependency, Kind, decode
from meshflow.sources import program

ON_DISK = (Kind.MODULE, Kind.READ, Kind.EXISTS, Kind.LINK, Kind.LISTED, Kind.TREE, Kind.WROTE, Kind.VARIABLE)
"""What a process can look at on its own host."""
ON_VOLUMES = (Kind.INPUT, Kind.INPUTS, Kind.SAVED)


class RecordedResult(NamedTuple):
    """The result of a call that has used something."""

    result: object
    record: bytes

    def is_valid(self, code: bytes, identity: str) -> bool:
        """Whether the program that sends this pickled function would get the same result now, for a call whose random
        numbers have this identity. It does not know the environment variables of the nodes."""
        found = [each for each in decode(self.record).dependencies if each.kind is not Kind.VARIABLE]
        others = [each for each in found if each.kind is not Kind.STREAM or each.name != identity]
        return are_valid_locally(others, CodeVersion.from_snapshot(None, program.origin_of(code)))


def current_state(dependency: Dependency, code: CodeVersion) -> str:
    """The current state of a dependency of one of the kinds `ON_DISK`."""
    if dependency.kind is Kind.VARIABLE:
        return variable_state(dependency.name)
    path = code.path_of(dependency.name)
    match dependency.kind:
        case Kind.MODULE:
            return states.module_state(path, code.values_digest(dependency.name))
        case Kind.EXISTS:
            return states.kind_of(states.status_of(path))
        case Kind.LINK:
            return states.link_state(path)
        case Kind.LISTED:
            return states.folder_state(path, dependency.detail, code.entries_of(dependency.name))
        case Kind.TREE:
            return states.tree_state(path)
        case _:
            return states.file_state_like(path, dependency.state)


def differences(dependencies: Iterable[Dependency], state: Callable[[Dependency], str]) -> dict[Dependency, str]:
    """Those dependencies whose `state` differs, each with it."""
    found = {each: state(each) for each in dict.fromkeys(dependencies)}
    return {each: current for each, current in found.items() if current != each.state}


def are_valid_locally(dependencies: Iterable[Dependency], code: CodeVersion) -> bool:
    """Whether a call in this process would find the same files and modules. Those on volumes are not looked at."""
    for each in dependencies:
        if each.kind is Kind.UNKNOWN or (each.kind is Kind.CWD and each.name != os.getcwd()):
            return False
        if each.kind is Kind.STREAM and each != stream_dependency():
            return False
        if each.kind in ON_DISK and current_state(each, code) != each.state:
            return False
    return True
