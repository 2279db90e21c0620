"""Checks the keys of SSH servers with OpenSSH's files `known_hosts`, as `StrictHostKeyChecking=accept-new` does.

paramiko's own reader knows neither patterns nor `@revoked`, and its writer replaces the whole file.

Invariants:
1. The key is checked before the login, so a server with another key gets no password.
2. Lines are only appended, under a lock. So of processes that meet a new host at once, the first decides on its key.

Source: sshd(8), "SSH_KNOWN_HOSTS FILE FORMAT".
"""

import hashlib
import hmac
import logging
import os
import shlex
from base64 import b64decode, b64encode
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Any, NamedTuple

from meshflow.system.platforms import fcntl

USER_FILE = "~/.ssh/known_hosts"
_OTHER_FILES = ("~/.ssh/known_hosts2", "/etc/ssh/ssh_known_hosts", "/etc/ssh/ssh_known_hosts2")
_HASHED = "|1|"
_REVOKED = "@revoked"
_SSH_PORT = 22

_log = logging.getLogger(__name__)


class HostKeyRefused(Exception):
    """The server may be another one than it claims to be."""


class _Entry(NamedTuple):
    marker: str
    kind: str
    key: str
    file: str
    line: int


@dataclass(frozen=True, slots=True)
class KnownHost:
    """A server. As paramiko's `transport_factory`, it makes connections that check its key."""

    host: str
    port: int
    file: str
    """Where new hosts are remembered."""
    accepts_new: bool = True

    @property
    def name(self) -> str:
        """Its name in the files."""
        return self.host.lower() if self.port == _SSH_PORT else f"[{self.host.lower()}]:{self.port}"

    def __call__(self, *arguments: Any, **options: Any) -> Any:
        """A transport of paramiko."""
        import paramiko

        library_log = logging.getLogger("paramiko")
        if not library_log.level and library_log.getEffectiveLevel() == logging.INFO:
            library_log.setLevel(logging.WARNING)  # Each connection would add three lines to the output of a task.
        transport = paramiko.Transport(*arguments, **options)
        kinds, security = {each.kind for each in self._entries() if not each.marker}, transport.get_security_options()
        # A server has keys of several kinds, and shows the first that the client asks for.
        security.key_types = sorted(security.key_types, key=lambda kind: _kind_of_key(kind) not in kinds)
        start = transport.start_client

        def start_and_check(*arguments: Any, **options: Any) -> None:
            try:
                start(*arguments, **options)
                key = transport.get_remote_server_key()
                self.check(key.get_name(), key.get_base64())
            except BaseException:
                transport.close()
                raise

        transport.start_client = start_and_check
        return transport

    def check(self, kind: str, key: str) -> None:
        """Accept the key that the server has shown, which is in base64. A new host is remembered.

        Raises:
            HostKeyRefused: the key has changed or is revoked, or the host is new and `accepts_new` is false.
            OSError: one of the files cannot be read.
        """
        if self._is_known(kind, key):
            return
        if not self.accepts_new:
            raise HostKeyRefused(f"{self.name} is not in {self.file}; log in once with ssh as the user of this node")
        try:
            Path(self.file).parent.mkdir(0o700, parents=True, exist_ok=True)
            with open(self.file, "a+b", opener=lambda path, flags: os.open(path, flags, 0o600)) as file:
                with suppress(OSError):  # Some network file systems have no locks.
                    fcntl.flock(file, fcntl.LOCK_EX)
                if not self._is_known(kind, key):
                    file.seek(0)
                    before = file.read().decode(errors="replace")
                    name = _hashed(self.name, os.urandom(20)) if _HASHED in before else self.name
                    start = "\n" if before and not before.endswith("\n") else ""
                    file.write(f"{start}{name} {kind} {key}\n".encode())
        except OSError as problem:
            _log.warning("the key of %s cannot be remembered, so a change would not be noticed: %s", self.name, problem)

    def _is_known(self, kind: str, key: str) -> bool:
        entries = list(self._entries())
        digest = b64encode(hashlib.sha256(b64decode(key)).digest()).decode().rstrip("=")
        description = f"the host key of {self.name} ({kind} SHA256:{digest})"
        for each in entries:
            if each.marker == _REVOKED and each.key == key:
                raise HostKeyRefused(
                    f"{description} is revoked in {each.file}, line {each.line}; ask its administrator"
                )
        known = [each for each in entries if not each.marker]
        if known and key not in (each.key for each in known):
            old = next((each for each in known if each.kind == kind), known[0])
            raise HostKeyRefused(
                f"{description} has changed: it is not the one in {old.file}, line {old.line}. Somebody may pose as "
                f"the server. If its administrator confirms the new key, run this on {os.uname().nodename}: "
                f"{shlex.join(['ssh-keygen', '-f', old.file, '-R', self.name])}"
            )
        return bool(known)

    def _entries(self) -> Iterator[_Entry]:
        for file in (self.file, *map(os.path.expanduser, _OTHER_FILES)):
            try:
                text = Path(file).read_text("utf-8-sig", errors="replace")
            except (FileNotFoundError, NotADirectoryError):
                continue
            for number, line in enumerate(text.split("\n"), 1):
                words = line.split()
                marker = words.pop(0) if words and words[0].startswith("@") else ""
                match words:
                    case [hosts, kind, key, *_] if not hosts.startswith("#") and _matches(hosts, self.name):
                        yield _Entry(marker, kind, key, file, number)


def accepting_policy() -> type:
    """The policy for paramiko's own check, which follows that of `KnownHost`. It neither writes nor warns."""
    import paramiko

    policy: type = paramiko.AutoAddPolicy
    return policy


def _kind_of_key(algorithm: str) -> str:
    return "ssh-rsa" if algorithm.startswith("rsa-sha2-") else algorithm


def _hashed(name: str, salt: bytes) -> str:
    return f"{_HASHED}{b64encode(salt).decode()}|{b64encode(hmac.digest(salt, name.encode(), 'sha1')).decode()}"


def _matches(hosts: str, name: str) -> bool:
    if hosts.startswith(_HASHED):
        with suppress(ValueError):
            return hosts == _hashed(name, b64decode(hosts.split("|")[2]))
        return False
    found = [each for each in hosts.lower().split(",") if _matches_pattern(each.removeprefix("!"), name)]
    return bool(found) and not any(each.startswith("!") for each in found)


def _matches_pattern(pattern: str, name: str) -> bool:
    if "*" not in pattern and "?" not in pattern:
        return pattern == name
    return fnmatchcase(name, pattern.replace("[", "[[]"))
