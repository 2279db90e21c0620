"""Gives a recorded task its declared environment, which is made and entered as by a node.

If the task needs the Python of that environment, it runs in a child process on the same terminal. That has no
connection to the mesh, and gets its `Caller` from this process.
"""

import dataclasses
import os
import signal
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from itertools import count
from multiprocessing.connection import Connection, Pipe
from typing import Any, NoReturn, TypeVar

from meshflow.client.debugging.recorded_task import Caller, RecordedTask
from meshflow.config.config import Config
from meshflow.environments import builds, places
from meshflow.errors import MeshflowError, UsageError, WorkflowError
from meshflow.interpreter.process_environment import assigned
from meshflow.pickling.pickler import format_error
from meshflow.processes.runner import other_python
from meshflow.processes.supervisor.interpreters import interpreter_of
from meshflow.protocol.profile import Interpreter, profile_of
from meshflow.system import pinned_code
from meshflow.system.memory_file import MemoryFile

T = TypeVar("T")

_POLL_S = 0.2
_EXIT_S = 3.0

_START = """\
from meshflow.processes.runner import other_python
(fileno,) = other_python.prepare()
from meshflow.client.debugging.environment import main
main(fileno)
"""


class ProcessEnded(WorkflowError):
    """The task has crashed its process in the declared environment."""


def in_environment(
    function: Callable[[RecordedTask, Caller], T],
    task: RecordedTask,
    caller: Caller,
    config: Config,
    *,
    stays_here: bool = False,
) -> T:
    """Call a function of MeshFlow in the environment of the task. If this cannot be made, the user is told, and it is
    called without. `stays_here`: it must be called in this process, which can only activate the environment.

    Raises:
        Whatever the function raises; from another process, all but MeshFlow's errors as WorkflowError.
    """
    profile = profile_of(task.job.profile)
    if profile.environment is None:
        return function(task, caller)
    try:
        built = builds.make(profile.environment, places.root_of(config.settings.node.environments), caller.tell)
    except UsageError as problem:
        caller.tell(f"warning: task {task.name!r} gets the packages and programs of this host, because {problem}")
        return function(task, caller)
    if profile.runs_functions and stays_here:
        caller.tell(
            f"warning: task {task.name!r} gets the packages of this program, not those of {built.name!r}; the command "
            "`meshflow debug` runs it with these"
        )
    elif profile.runs_functions:
        pinned_code.pin()
    interpreter = interpreter_of(built, profile.runs_functions and not stays_here)
    with assigned({name: text or None for name, text in interpreter.variables}):
        if not interpreter.python:
            return function(task, caller)
        task = dataclasses.replace(task, large_inputs={key: _sendable(each) for key, each in task.large_inputs.items()})
        result: T = _call_in_child(interpreter, partial(function, task), caller)
        return result


def _call_in_child(interpreter: Interpreter, function: Callable[[Caller], object], caller: Caller) -> Any:
    own, theirs = Pipe()
    command = other_python.command(interpreter, _START, [theirs.fileno()])
    with _leaving_interrupts(), subprocess.Popen(command, pass_fds=[theirs.fileno()]) as child, own:
        theirs.close()
        with suppress(EOFError, ConnectionError):
            own.send(function)
            while _awaits_message(own, child):
                name, arguments, number = own.recv()
                if name == "return":
                    return arguments
                if name == "raise":
                    raise arguments
                own.send((number, _answer(getattr(caller, name), arguments)))
    raise ProcessEnded(f"the process of the task has ended with code {child.returncode}")


def _awaits_message(connection: Connection, child: "subprocess.Popen[bytes]") -> bool:
    """False: the child has ended. Its forks may keep the connection open."""
    while not connection.poll(_POLL_S):
        if child.poll() is not None:
            return connection.poll()
    return True


def _answer(function: Callable[..., object], arguments: tuple[object, ...]) -> object:
    try:
        return _sendable(function(*arguments))
    except MeshflowError as problem:
        return problem


def _sendable(value: object) -> Any:
    if isinstance(value, MemoryFile):
        return value.flatten()
    return bytes(value) if isinstance(value, memoryview) else value


@contextmanager
def _leaving_interrupts() -> Iterator[None]:
    """Ctrl-C is meant for the child. It would inherit `SIG_IGN`."""
    with ExitStack() as stack:
        with suppress(ValueError):  # This is not the main thread.
            stack.callback(signal.signal, signal.SIGINT, signal.signal(signal.SIGINT, lambda *_: None))
        yield


def main(fileno: int) -> NoReturn:
    """The child process."""
    os.set_inheritable(fileno, False)
    parent, turn, numbers = Connection(fileno), threading.Lock(), count()

    def ask(name: str, *arguments: object) -> Any:
        with turn:
            number, answered = next(numbers), None
            parent.send((name, arguments, number))
            while answered != number:  # Ctrl-C may have left an earlier answer.
                answered, answer = parent.recv()
        if isinstance(answer, MeshflowError):
            raise answer
        return answer

    try:
        parent.send(("return", parent.recv()(Caller(*(partial(ask, name) for name in Caller._fields))), 0))
    except MeshflowError as problem:
        parent.send(("raise", problem, 0))
    except BaseException as problem:  # Its class may not exist in the parent.
        parent.send(("raise", WorkflowError(format_error(problem)), 0))
    finally:
        exit_soon(0)
    sys.exit(0)


def exit_soon(code: int) -> None:
    """Limit the time that Python may take to end: it stops the pools of a task, but would wait for all its threads."""
    sys.stdout.flush()
    timer = threading.Timer(_EXIT_S, os._exit, [code])
    timer.daemon = True
    timer.start()
