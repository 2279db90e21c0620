"""Notices when the user changes the channels in `.condarc` or its variables, so that a conda file is solved again.

The last settings are kept in the user's cache, and not in the lock file. So a colleague or a node with other settings
still gets the locked packages. The files are read directly, because conda starts too slowly for each submission.
"""

import os
import re
import shutil
import socket
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from meshflow.config.document import parse_yaml
from meshflow.config.texts import read_text
from meshflow.environments.places import cache_folder, digest_of
from meshflow.errors import UsageError
from meshflow.system.durable_files import replace_file

_FOLDERS = (
    *("/etc/conda", "/var/lib/conda", "$CONDA_ROOT", "$MAMBA_ROOT_PREFIX", "~/micromamba", "~/.local/share/mamba"),
    *("$XDG_CONFIG_HOME/conda", "~/.config/conda", "~/.conda", "$XDG_CONFIG_HOME/mamba", "~/.config/mamba", "~/.mamba"),
    *("~", "$CONDA_PREFIX"),
)
_FILES = (".condarc", "condarc", "condarc.d/*.y*ml", ".mambarc", "mambarc", "mambarc.d/*.y*ml")
_CHANNEL_SETTING = re.compile(r"\w*channels|channel_(alias|priority)")


class ChannelSettings:
    """The settings for one use of the conda file at `path`. `has_nodefaults`: the file rules out further channels."""

    def __init__(self, path: Path, use: str, *, has_nodefaults: bool) -> None:
        settings = [(name, value) for name, value in _settings() if _CHANNEL_SETTING.fullmatch(name)]
        self._digest = digest_of(
            [(name, value) for name, value in settings if name != "channels" or not has_nodefaults]
        )
        self._record = cache_folder() / "locks" / f"{digest_of(str(path), use, socket.gethostname())}.channels"
        self._last_digest = ""
        with suppress(OSError):
            self._last_digest = self._record.read_text()

    @property
    def have_changed(self) -> bool:
        """Whether this user has used the file with other settings."""
        return self._last_digest not in ("", self._digest)

    def record(self) -> None:
        """Remember the settings, if the cache can be written."""
        if self._last_digest != self._digest:
            with suppress(OSError):
                self._record.parent.mkdir(parents=True, exist_ok=True)
                replace_file(self._record, self._digest.encode())


def _settings() -> Iterator[tuple[str, str]]:
    for file in dict.fromkeys(map(os.path.realpath, _setting_files())):
        with suppress(OSError, UsageError):  # The solver reports a damaged file.
            content = parse_yaml(read_text(Path(file)), file, "texts")
            if isinstance(content, dict):
                yield from sorted((name, os.path.expandvars(str(value))) for name, value in content.items())
    for variable, value in sorted(os.environ.items()):
        program, _, name = variable.lower().partition("_")
        if program in ("conda", "mamba"):
            yield name, value


def _setting_files() -> Iterator[Path]:
    programs = map(shutil.which, (os.environ.get("CONDA_EXE", ""), "conda", "mamba"))
    installations = [Path(each).resolve().parent.parent for each in programs if each]
    folders = [Path(os.path.expanduser(os.path.expandvars(each))) for each in _FOLDERS]
    for folder in (*installations, *folders):
        for pattern in _FILES:
            with suppress(OSError):
                yield from sorted(folder.glob(pattern))
    yield from (Path(os.environ[name]) for name in ("CONDARC", "MAMBARC") if name in os.environ)
