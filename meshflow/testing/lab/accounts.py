"""Real accounts on the hosts of a lab. They exist only in the mount namespaces of these hosts."""

import os
import stat
import sys
from collections.abc import Iterator
from pathlib import Path
from shlex import quote

from meshflow.testing.lab.hosts import PACKAGE, Host

_IDS = {"alice": 61001, "bob": 61002}


class Account:
    """The account `alice` or `bob` on a host, or one whose name is a number and which /etc/passwd lacks."""

    def __init__(self, name: str, host: Host, **variables: str) -> None:
        self.host, home, number = host, f"/tmp/{name}", _IDS.get(name) or int(name)
        host.run("install", "-d", "-m700", f"-o{number}", home)
        variables |= {"HOME": home, "PATH": os.defpath, "PYTHONPATH": str(PACKAGE), "USER": "root"}
        self.prefix = ["setpriv", f"--reuid={number}", f"--regid={number}", "--clear-groups", "env", "-i", "-C", home]
        self.prefix += [f"{variable}={value}" for variable, value in variables.items()]
        self.command = [*self.prefix, sys.executable, "-m", "meshflow"]

    def cli(self, *words: str) -> str:
        """The output of a `meshflow` command."""
        return self.host.run(*self.command, *words).strip()

    def write(self, name: str, text: str) -> None:
        """Create a private file in the home folder."""
        self.host.run(*self.prefix, "sh", "-c", f"umask 077; cat > {quote(name)}", text=text)


def account_setup(folder: Path) -> list[str]:
    """The `setup` of a host with the accounts. Their list is written into `folder`."""
    entries = [f"{name}:x:{number}:{number}::/tmp/{name}:/bin/sh\n" for name, number in _IDS.items()]
    (folder / "passwd").write_text("".join(["root:x:0:0::/root:/bin/sh\n", *entries]))
    return [f"mount --bind {quote(str(folder / 'passwd'))} /etc/passwd", *_mounts_for_python()]


def _mounts_for_python() -> Iterator[str]:
    """Python may be in a private folder. On a lab host, a folder with only Python and MeshFlow replaces that folder."""
    closed: dict[Path, list[Path]] = {}
    for path in sorted({Path(each).resolve() for each in (sys.base_prefix, sys.prefix, PACKAGE)}):
        for parent in [each for each in path.parents if not each.stat().st_mode & stat.S_IXOTH][-1:]:
            closed.setdefault(parent, []).append(path)
    for parent, paths in closed.items():
        yield "view=$(mktemp -d -p /tmp); chmod 755 $view"
        for path in paths:
            target = f"$view/{quote(str(path.relative_to(parent)))}"
            yield f"mkdir -p {target}; mount --bind {quote(str(path))} {target}"
        yield f"mount --rbind $view {quote(str(parent))}"
