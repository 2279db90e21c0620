"""A unit that runs one node.

Source: systemd.syntax(7) for quotes, systemd.unit(5) for `%`, systemd.service(5) for `$`.
"""

import re
from pathlib import Path

from meshflow.errors import UsageError
from meshflow.machines.deploy.launch import Launch

_PLAIN = re.compile(r"[\w@%+=:,./-]+", re.ASCII)
_UNPRINTABLE = re.compile("[\x00-\x1f\x7f\udc80-\udcff]")

_SYSTEM_HEAD = """\
# Save as /etc/systemd/system/meshflow.service, then:
#   sudo systemctl daemon-reload && sudo systemctl enable --now meshflow
"""
_USER_HEAD = """\
# Save as ~/.config/systemd/user/meshflow.service, then:
#   systemctl --user daemon-reload && systemctl --user enable --now meshflow
"""
_LINGER = """\
# So that it starts with the host, and outlives your sessions:
#   loginctl enable-linger {user}
"""
_UNIT = """
[Unit]
Description=MeshFlow node
{order}
[Service]
Type=notify
{user}WorkingDirectory={folder}
{variables}ExecStart={command}
# SIGTERM goes to the node alone, which drains: running tasks have ten minutes to finish.
KillMode=mixed
TimeoutStopSec=10min
# A task that runs out of memory does not end the node.
OOMPolicy=continue
Restart=on-failure
RestartSec=5s

[Install]
WantedBy={target}
"""


def unit(launch: Launch, folder: Path, user: str, *, is_for_user: bool) -> str:
    """The unit of a node of `user` that works in `folder`, for the manager of the system or for that of the user.

    Raises:
        UsageError: systemd cannot take the folder.
    """
    if _UNPRINTABLE.search(str(folder)):
        raise UsageError(f"systemd cannot work in the folder {str(folder)!r}; call this in another one")
    # The node is found in the runtime folder, and that of a user exists only while systemd needs it.
    session = re.match(r"/run/user/(\d+)/", dict(launch.variables).get("MESHFLOW_RUNTIME_DIR", ""))
    needed = " ".join(["network-online.target", *([f"user-runtime-dir@{session[1]}.service"] if session else [])])
    # systemd refuses these signs in the name of a program, or reads them in two ways.
    has_odd_path = re.search(r"""["'\\$]""", launch.python) or _UNPRINTABLE.search(launch.python)
    # SELinux lets the manager of the system start a shell, but no program in a home folder.
    shell = ["/bin/sh", "-c", 'exec "$@"', "sh"] if has_odd_path or not is_for_user else []
    words = [*shell, launch.python, "-P", "-m", "meshflow", "node", *launch.words()]
    head = _USER_HEAD if is_for_user else _SYSTEM_HEAD
    return (head + (_LINGER.format(user=user) if is_for_user or session else "")) + _UNIT.format(
        order="" if is_for_user else f"Wants={needed}\nAfter={needed}\n",
        user="" if is_for_user else f"User={user.replace('%', '%%')}\n",
        folder=str(folder).replace("%", "%%") + ("/" if str(folder).endswith((" ", "\\")) else ""),
        variables="".join(f"Environment={_quoted(f'{name}={value}')}\n" for name, value in launch.variables),
        command=" ".join(_quoted(word.replace("$", "$$")) for word in words),
        target="default.target" if is_for_user else "multi-user.target",
    )


def _quoted(word: str) -> str:
    word = word.replace("%", "%%")
    if _PLAIN.fullmatch(word):
        return word
    escaped = word.replace("\\", "\\\\").replace('"', '\\"')
    return '"' + _UNPRINTABLE.sub(lambda found: f"\\x{ord(found[0]) & 0xFF:02x}", escaped) + '"'
