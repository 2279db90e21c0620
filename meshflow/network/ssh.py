"""Calls functions on another host, over one connection of the system's `ssh`, which knows the user's aliases, jump
hosts, agents and second factors.

The login shell only has to start `sh`, so it may be of any kind. `sh` starts a Python, which prints a mark; all output
before it is from banners and startup files. The Python then gets the text of the modules, and answers calls
(`remote_host.py`).

Invariants:
1. Everything travels on standard input, so no other user of either host sees it.
2. Both ends stop when standard input is closed, so none outlives this process, however it ends.
"""

import atexit
import inspect
import json
import os
import re
import secrets
import shlex
import shutil
import subprocess
import sys
import tempfile
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, nullcontext, suppress
from pathlib import Path
from types import ModuleType
from typing import IO, ParamSpec, TypeVar, cast

from meshflow.errors import MeshflowError, UsageError
from meshflow.network import remote_host
from meshflow.network.private import PrivateFolder
from meshflow.system.platforms import IS_WINDOWS

P = ParamSpec("P")
T = TypeVar("T")

_CONTROL_VARIABLE = "_MESHFLOW_SSH_CONTROL"

_MARK = "meshflow-session"
_BOOT = f"""
import json, sys
print("\\n{_MARK}", flush=True)
for name, text in json.loads(sys.stdin.buffer.readline()):
    module = sys.modules[name] = type(sys)(name)
    exec(compile(text, name, "exec"), vars(module))
sys.modules["{remote_host.__name__}"].serve()
"""
_SCRIPT = """\
for python in {pythons} python3 python; do
    if "$python" -IS -c 'import sys; sys.exit(sys.version_info < (3, 7))' </dev/null >/dev/null 2>&1; then
        exec "$python" -IS -c {boot}
    fi
done; echo 'it has no python3 of version 3.7 or later' >&2; exit 1
"""
_ASKPASS = """\
#!/bin/sh
exec 3<"$0" 4>&1 </dev/tty >/dev/tty
flock 3
trap 'stty echo; echo; exit 1' INT TERM
case $1 in *yes/no*) end= ;; *) end='\\n'; stty -echo ;; esac
printf %s "$1"
IFS= read -r answer
stty echo
printf "$end"
printf '%s\\n' "$answer" >&4
"""
_OPTIONS = ("ClearAllForwardings=yes", "ServerAliveInterval=5", "ServerAliveCountMax=3")
_WITHOUT_CTRL_C = () if IS_WINDOWS else ("sh", "-c", 'trap "" INT; exec "$@"', "sh")
"""Ctrl-C is for this program, which may go on. On Windows, a new process group ignores it."""
_CONNECT_S = 10
_LOGIN_S = 60.0
"""The time for a login at which no person can be asked. A startup file may wait for input that never comes."""
_QUIET_S = 1.0
"""A login that takes longer may wait for a person, who needs the words of the server: a code, or a link."""
_SHOW_S = 0.1
_EXIT_S = 2.0
_ERROR_LINES = 3
_HOST = re.compile(r"[^\s\x00-\x1f\x7f-][^\s\x00-\x1f\x7f]{0,199}(?<!@)")

_prompt_variables: dict[str, str] = {}


class SshError(MeshflowError):
    """A host cannot be reached, or a call has failed there. The message begins with its name."""


def check_host(host: str) -> None:
    """Raises:
    UsageError: ssh would not take this text for a host.
    """
    if not _HOST.fullmatch(host) or "@-" in host:
        raise UsageError(f"{host!r} is not a host; expected a name for ssh, such as lab2 or me@lab2.example.org")


def has_terminal() -> bool:
    """Whether ssh could ask the user on a terminal."""
    if IS_WINDOWS:
        return sys.stdin is not None and sys.stdin.isatty()
    with suppress(OSError), open("/dev/tty", "rb") as terminal:
        return os.tcgetpgrp(terminal.fileno()) == os.getpgrp()
    return False


@contextmanager
def prompts_in_turn() -> Iterator[None]:
    """Sessions that are opened at the same time within this block ask for passwords one after the other."""
    with tempfile.TemporaryDirectory() as folder:
        program = Path(folder, "askpass")
        program.write_text(_ASKPASS)
        program.chmod(0o700)
        if has_terminal() and os.access(program, os.X_OK) and "SSH_ASKPASS_REQUIRE" not in os.environ:
            _prompt_variables.update(SSH_ASKPASS=str(program), SSH_ASKPASS_REQUIRE="force")
        try:
            yield
        finally:
            _prompt_variables.clear()


def login_environment() -> dict[str, str]:
    """The variables for a process that logs in, so that it takes its turn in `prompts_in_turn`."""
    return {**os.environ, **_prompt_variables}


def share_connection() -> None:
    """From now on, the sessions of this process and of its children use the connection of the first, with its login.

    Raises:
        BadFolder: there is no private place for its socket.
    """
    # TMPDIR may be too long for the path of a socket, which ssh removes at its end.
    folder = PrivateFolder(Path(f"/tmp/meshflow-{os.getuid()}"), "ssh", "ControlPath, a setting of ssh")
    os.environ[_CONTROL_VARIABLE] = str(folder.ready() / secrets.token_hex(8))


def ssh_command(host: str, *, may_ask: bool) -> list[str]:
    """The command that starts `sh` on the host. The user's settings for ssh hold, except those for terminals."""
    printed = subprocess.run(["ssh", "-G", "--", host], stdin=subprocess.DEVNULL, capture_output=True).stdout
    pairs = (line.partition(" ") for line in os.fsdecode(printed).splitlines())
    configured = {name for name, _, value in pairs if value != "none"}
    options = [*_OPTIONS, *([] if may_ask else ["BatchMode=yes"])]
    # The time for the connection includes that for the password of a jump host.
    if "connecttimeout" not in configured and not (may_ask and configured & {"proxyjump", "proxycommand"}):
        options.append(f"ConnectTimeout={_CONNECT_S}")
    if "remotecommand" in configured:
        options.append("RemoteCommand=none")
    words = [word for option in options for word in ("-o", option)]
    if control := os.environ.get(_CONTROL_VARIABLE):
        words += ["-o", "ControlMaster=auto"]
        words += [] if "controlpath" in configured else ["-o", "ControlPersist=no", "-S", control]
    return ["ssh", "-T", "-x", *words, "--", host, "sh"]


def printable_lines(lines: Sequence[str]) -> list[str]:
    """Those with any text, without the signs that would control a terminal."""
    return [text for line in lines if (text := "".join(filter(str.isprintable, line))).strip()]


class SshSession:
    """A Python on `host` that has `remote_host` and these `modules`, which may import only the standard library and
    those before them. `pythons` are tried before the host's own. Only one thread may use it at a time.

    Raises:
        UsageError: `host` is not the name of a host.
        SshError: the login has failed, or the host has no Python.
    """

    def __init__(
        self, host: str, modules: Sequence[ModuleType] = (), pythons: Sequence[str] = (), *, may_ask: bool = True
    ) -> None:
        check_host(host)
        if shutil.which("ssh") is None:
            raise SshError(f"{host}: this computer has no program ssh; install OpenSSH's client")
        self.host = host
        may_ask = may_ask and (has_terminal() or "SSH_ASKPASS" in os.environ)
        self._errors = tempfile.TemporaryFile()  # noqa: SIM115  # A master of ssh that stays would keep a pipe open.
        self._process = subprocess.Popen(
            [*_WITHOUT_CTRL_C, *ssh_command(host, may_ask=may_ask)],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=self._errors,
            env=login_environment(),
            start_new_session=not may_ask,
            creationflags=getattr(subprocess, "CREATE_NEW_PROCESS_GROUP", 0),
        )
        self.reader, self.writer = cast(IO[bytes], self._process.stdout), cast(IO[bytes], self._process.stdin)
        self._pid, self._is_open, self._last_words = os.getpid(), False, ""
        atexit.register(self.close)
        timer = threading.Timer(threading.TIMEOUT_MAX if may_ask else _LOGIN_S, self._process.terminate)
        timer.daemon = True
        timer.start()
        try:
            with self._showing_errors() if may_ask and has_terminal() and not IS_WINDOWS else nullcontext():
                self._open(modules, pythons)
        except BaseException:
            self.close()
            raise
        finally:
            timer.cancel()

    @contextmanager
    def _showing_errors(self) -> Iterator[None]:
        """ssh writes banners, and the instructions for a second factor, to its standard error."""
        is_over = threading.Event()

        def show() -> None:
            shown_bytes, wait_s = 0, _QUIET_S
            with suppress(OSError, ValueError), open("/dev/tty", "w", errors="replace", buffering=1) as terminal:
                while not is_over.wait(wait_s) and not self._is_open:
                    text, end, _ = os.pread(self._errors.fileno(), 1 << 16, shown_bytes).rpartition(b"\n")
                    shown_bytes, wait_s = shown_bytes + len(text + end), _SHOW_S
                    if lines := printable_lines(text.decode(errors="replace").split("\n")):
                        print(f"\n{self.host.rpartition('@')[2]} says:", *lines, sep="\n", file=terminal)

        (thread := threading.Thread(target=show, daemon=True)).start()
        try:
            yield
        finally:
            is_over.set()
            thread.join()

    def _open(self, modules: Sequence[ModuleType], pythons: Sequence[str]) -> None:
        self._write(_SCRIPT.format(pythons=shlex.join(filter(None, pythons)), boot=shlex.quote(_BOOT)))
        if f"{_MARK}\n".encode() not in self._lines():
            raise self._failure()
        self._is_open = True
        self._errors.truncate(self._errors.seek(0))
        self._write(json.dumps([(each.__name__, inspect.getsource(each)) for each in (remote_host, *modules)]) + "\n")

    def call(self, function: Callable[P, T], /, *arguments: P.args, **_: P.kwargs) -> T:
        """The result of a function of the modules. Arguments are positional. They and the result travel as JSON.

        Raises:
            SshError: the function has raised an error, or the connection has ended.
        """
        self._write(json.dumps([function.__module__, function.__name__, arguments]) + "\n")
        for line in self._lines():
            with suppress(ValueError, TypeError):  # A program that a startup file has left running may print too.
                result, error = json.loads(line)
                if error:
                    raise SshError(f"{self.host}: {error}")
                return cast(T, result)
        raise self._failure()

    def _lines(self) -> Iterator[bytes]:
        with suppress(ValueError):  # Another thread has closed the session.
            yield from iter(self.reader.readline, b"")

    def _write(self, text: str) -> None:
        with suppress(OSError, ValueError):  # The reader notices the end.
            self.writer.write(os.fsencode(text))
            self.writer.flush()

    def _failure(self) -> SshError:
        """The connection has ended. Returns the error, in the last words of ssh."""
        with suppress(subprocess.TimeoutExpired):
            self._process.wait(_EXIT_S)
        self.close()
        ended = "the ssh connection has ended" if self._is_open else "its shell has ended, or waits for input"
        return SshError(f"{self.host}: {self._last_words or ended}")

    def close(self) -> None:
        """End the session and its ssh. Any thread may call this, at any time."""
        if self._pid != os.getpid():
            return
        self._pid = 0
        atexit.unregister(self.close)
        self._process.terminate()
        self._process.wait()
        with self._errors, suppress(OSError), self.writer:
            self._errors.seek(0)
            lines = self._errors.read().decode(errors="replace").split("\n")
            lines = [line for line in lines if line.endswith("\r")] or lines  # Those of ssh, without a banner.
            self._last_words = "; ".join(map(str.strip, printable_lines(lines)[-_ERROR_LINES:]))
        self.reader.close()
