"""What the calls of a step do to Python environments, judged by their words alone."""

import posixpath
from collections.abc import Iterable, Iterator
from typing import NamedTuple

from meshflow.dependencies.mentions import Words

UV = "uv"
UV_RUN = "run"
UV_SYNC = "sync"
_UV_PIP = "pip"
UV_WITHOUT_SYNC = frozenset(("build", "export", "lock", "tree", _UV_PIP))
"""These subcommands do not install the project."""
_UV_SUBCOMMANDS = frozenset((UV_RUN, UV_SYNC, *UV_WITHOUT_SYNC, "add", "remove", "version", "init", "format", "venv"))

_MODULE_OPTION = "-m"
_CONDAS = ("conda", "mamba", "micromamba")
_INSTALLING = {
    _UV_PIP: ("install", "uninstall", "sync"),
    "setup.py": ("install", "develop"),
    "maturin": ("develop",),
    **dict.fromkeys(("poetry", "pdm", "flit", *_CONDAS), ("install", "sync", "add", "remove", "update")),
}
_ELSEWHERE = frozenset(("-t", "--target", "--prefix", "--root", "--dry-run"))
"""With these options, pip leaves its environment alone."""
_CREATORS = frozenset(("venv", "virtualenv"))
_CREATE = "create"
_VERSION_CHARACTERS = "0123456789."


class UvCall(NamedTuple):
    """One start of uv."""

    subcommand: str
    is_module: bool
    """Whether a Python starts it, whose environment it then prefers."""


def uv_calls(calls: Iterable[Words]) -> Iterator[UvCall]:
    """Also those that another program starts, as in `srun uv run`."""
    for call in calls:
        for at, word in enumerate(call):
            subcommand = _subcommand(call[at + 1 :]) if _program(word) == UV else ""
            if subcommand and (at == 0 or subcommand in _UV_SUBCOMMANDS):
                is_module = word.startswith(_MODULE_OPTION) or call[at - 1 : at] == (_MODULE_OPTION,)
                yield UvCall(subcommand, is_module)


def installation(calls: Iterable[Words]) -> str:
    """The program and subcommand of a call that changes the packages of its environment; empty: there is none."""
    for call in sorted(calls):
        for at, program in enumerate(map(_program, call)):
            if program in _INSTALLING and (subcommand := _subcommand(call[at + 1 :])) in _INSTALLING[program]:
                options = {word.partition("=")[0] for word in call[at + 1 :]}
                if program != _UV_PIP or options.isdisjoint(_ELSEWHERE):
                    return f"{program} {subcommand}"
    return ""


def makes_environment(calls: Iterable[Words], modules: Iterable[str]) -> bool:
    """Whether code with these calls and imports creates an environment of its own."""
    for call in calls:
        programs = [*map(_program, call)]
        if programs[0] in _CONDAS and _CREATE in call:
            return True
        for at, word in enumerate(call):
            is_started = at == 0 or call[at - 1] == _MODULE_OPTION or programs[at - 1] == UV
            if programs[at] in _CREATORS and (is_started or word.startswith(_MODULE_OPTION)):
                return True
    return not _CREATORS.isdisjoint(modules)


def _program(word: str) -> str:
    """`pip` for `bin/pip3.11` and for `-mpip`."""
    return posixpath.basename(word.removeprefix(_MODULE_OPTION)).rstrip(_VERSION_CHARACTERS)


def _subcommand(arguments: Words) -> str:
    return next((word for word in arguments if not word.startswith("-")), "")
