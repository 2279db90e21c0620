"""Whether a result still holds: the one verdict for retry, cache, receipts and the dry run.

They differ only in their `View`: in what they can look at, and how.
"""

import os
import sys
from collections.abc import Callable, Iterable
from functools import partial
from typing import NamedTuple, assert_never

from meshflow.dependencies import states
from meshflow.dependencies.paths import CodeVersion, stream_dependency
from meshflow.dependencies.shell_variables import checked_state
from meshflow.protocol.dependencies import TRACED, Dependency, Kind, changed_entries, decode, reason_of
from meshflow.sources import program
from meshflow.system import file_systems

ON_DISK = (Kind.MODULE, Kind.READ, Kind.EXISTS, Kind.LINK, Kind.LISTED, Kind.TREE, Kind.WROTE, Kind.VARIABLE)
"""What a process can look at on its own host."""
ON_VOLUMES = (Kind.INPUT, Kind.INPUTS, Kind.SAVED)

_OTHER = "other"
"""The state of a folder or a stream that is not the recorded one."""

Look = Callable[[Dependency], str]
"""Gives the current state of a dependency."""


def trusted(dependency: Dependency) -> str:
    """The look at what cannot be judged from here, or is judged in another way."""
    return dependency.state


class View(NamedTuple):
    """How the dependencies of each sort are looked at."""

    files: Look
    variables: Look
    folder: Look
    stream: Look
    inputs: Look
    saved: Look
    document: Look
    runs: Look
    is_traced: bool = False
    """Whether only the result of a traced attempt will do."""

    def state_of(self, dependency: Dependency) -> str:
        """The current state of any dependency."""
        match dependency.kind:
            case Kind.MODULE | Kind.READ | Kind.EXISTS | Kind.LINK | Kind.LISTED | Kind.TREE | Kind.WROTE:
                return self.files(dependency)
            case Kind.VARIABLE:
                return self.variables(dependency)
            case Kind.CWD:
                return self.folder(dependency)
            case Kind.STREAM:
                return self.stream(dependency)
            case Kind.INPUT | Kind.INPUTS:
                return self.inputs(dependency)
            case Kind.SAVED:
                return self.saved(dependency)
            case Kind.GET:
                return self.document(dependency)
            case Kind.RUN:
                return self.runs(dependency)
            case Kind.APPENDED | Kind.SET | Kind.PUSH | Kind.PACKAGE:  # No result depends on these.
                return dependency.state
            case Kind.UNKNOWN:
                return dependency.name
            case _:
                assert_never(dependency.kind)


def own_view(code: CodeVersion) -> View:
    """What a task in this process would find without its mesh. Its input files are in the key of its result, and its
    saved files are put back."""
    return View(
        files=partial(current_state, code=code),
        variables=checked_state,
        folder=lambda each: each.state if each.name in (os.getcwd(), states.stand_ins.get(os.getcwd())) else _OTHER,
        stream=lambda each: each.state if each == stream_dependency() else _OTHER,
        inputs=trusted,
        saved=trusted,
        document=trusted,
        runs=trusted,
    )


def stream_named(identity: str) -> Look:
    """The look from a process that does not have the seeds of the task. They are in its key."""
    return lambda each: each.state if each.name == identity else _OTHER


def first_change(dependencies: Iterable[Dependency], view: View) -> str:
    """Why a result with these dependencies no longer holds; empty: it does."""
    lacks_trace = view.is_traced
    for each in dependencies:
        state = view.state_of(each)
        if state != each.state:
            return reason_of(each, state, next(iter(changed_entries(each, state)), ""))
        if each == TRACED:
            lacks_trace = False
    return "it was not traced" if lacks_trace else ""


def differences(dependencies: Iterable[Dependency], view: View) -> dict[Dependency, str]:
    """All that have changed, each with its state. A retry must tell those apart that the run itself has changed."""
    found = {each: view.state_of(each) for each in dict.fromkeys(dependencies)}
    return {each: state for each, state in found.items() if state != each.state}


class RecordedResult(NamedTuple):
    """The result of a call that has used something."""

    result: object
    record: bytes

    def is_valid(self, code: bytes, identity: str) -> bool:
        """Whether the program that sends this pickled function would get the same result now, for a call whose random
        numbers have this identity. It does not know the environment variables of the nodes."""
        view = own_view(CodeVersion.from_snapshot(None, program.origin_of(code)))
        view = view._replace(variables=trusted, stream=stream_named(identity))
        host, used = decode(self.record)
        if host != os.uname().nodename and any(_is_on_own_disk(each) for each in used):
            return False  # The call has seen another disk.
        return not first_change(used, view)


def _is_on_own_disk(dependency: Dependency) -> bool:
    is_path = dependency.kind in ON_DISK and dependency.name.startswith("/")
    is_program = dependency.state.endswith(" bytes")
    return is_path and not is_program and file_systems.is_local(dependency.name)


def current_state(dependency: Dependency, code: CodeVersion) -> str:
    """The current state of a file, folder or module of this host."""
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
        case Kind.READ if not dependency.name.startswith("/") and " " not in dependency.state:
            return states.file_state(path, sys.maxsize)  # A script in a snapshot has a digest, however large it is.
        case _:
            return states.file_state_like(path, dependency.state)
