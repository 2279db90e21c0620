"""Reads requirements files and conda files into one form, without comments, includes and relative paths."""

import os
import re
from pathlib import Path
from urllib.parse import unquote

from meshflow.config.texts import read_text
from meshflow.errors import UsageError
from meshflow.passwords import HIDDEN, hide_passwords
from meshflow.protocol.structs import Struct, field

_OPTION = re.compile(r"(--[\w-]+|-\w)[\s=]*(.*)")
_LONG = {"-r": "--requirement", "-c": "--constraint", "-e": "--editable", "-f": "--find-links", "-i": "--index-url"}
_LOCAL = re.compile(
    r"""(?P<name>[\w.-]+(?:\[.*?\])?\s*@\s*)?
    (?P<path>(?:[./~]|file:|[\w.-]+/|[\w.+-]+\.(?:whl|zip|tar\.gz)\b).*?)
    (?P<rest>(?:\[.*?\])?\s*(?:;.*|\s--hash.*)?)""",
    re.VERBOSE,
)
_LOGIN = re.compile(r"(?:(?<=http://)|(?<=https://))[^/\s]+(?=@)|(?<=/t/)[\w-]{20,}(?=/)")
"""Or the token of a conda channel."""
_NO_DEFAULTS = "nodefaults"
_WITH_VARIABLE = re.compile(r"://[^/\s]*\$\{\w+\}@")


class Wishes(Struct):
    """What a file asks for. Local files have `file:` addresses."""

    requirements: list[str] = field(default_factory=list)
    constraints: list[str] = field(default_factory=list)
    options: list[str] = field(default_factory=list)
    """The lines that say where pip's packages come from."""
    specs: list[str] = field(default_factory=list)
    """The packages of conda."""
    channels: list[str] = field(default_factory=list)
    variables: dict[str, str] = field(default_factory=dict)
    has_nodefaults: bool = False
    """Whether the channels of the user's `.condarc` are ruled out."""


def without_login(line: str) -> str:
    """A line as it may be kept. A password that is a variable stays, and each host expands it."""
    if _WITH_VARIABLE.search(line):
        return line
    return hide_passwords(_LOGIN.sub(HIDDEN, line) if re.search("https?://", line) else line)


def package_name(line: str) -> str:
    """The one spelling of the name in a line of pip or conda."""
    return re.sub("[-_.]+", "-", re.split(r"[^\w.-]", line.rpartition("::")[2])[0]).lower()


def local_path(address: str) -> Path:
    """The path in a `file:` address."""
    return Path(unquote(re.sub(r"^file:(//(localhost)?)?|#.*", "", address), errors="surrogateescape"))


def read_requirements(path: Path) -> Wishes:
    """Raises UsageError or OSError."""
    wishes = Wishes()
    _add(wishes, wishes.requirements, read_text(path), (path,))
    return wishes


def read_conda(path: Path) -> Wishes:
    """Raises UsageError or OSError."""
    from meshflow.config.document import parse_yaml

    content = parse_yaml(read_text(path), "it", "texts")
    if not isinstance(content, dict) or not isinstance(content.get("dependencies"), list):
        raise UsageError("it has no list `dependencies`, so it is no environment file of conda")
    channels, variables = content.get("channels") or [], content.get("variables") or {}
    if not isinstance(channels, list) or not isinstance(variables, dict):
        raise UsageError("`channels` must be a list, and `variables` a mapping")
    variables = {name: str(value) for name, value in variables.items()}
    wishes = Wishes(variables=variables, has_nodefaults=_NO_DEFAULTS in channels)
    for channel in map(str, channels):
        if channel != _NO_DEFAULTS:
            wishes.channels.append(address_of(channel, path) if channel.startswith((".", "/", "~")) else channel)
    for each in content["dependencies"]:
        if isinstance(each, str):
            wishes.specs.append(each)
        elif isinstance(each, dict) and [*each] == ["pip"] and isinstance(each["pip"] or [], list):
            _add(wishes, wishes.requirements, "\n".join(map(str, each["pip"] or [])), (path,))
        else:
            raise UsageError(f"{each!r} among `dependencies` is neither a package nor a list `pip`")
    return wishes


def _add(wishes: Wishes, packages: list[str], text: str, files: tuple[Path, ...]) -> None:
    """`text` is from the last of the `files`, each of which includes the next."""
    for written in re.sub(r"(?m)(^|\s)#.*", "", text).replace("\\\n", " ").splitlines():
        line = " ".join(written.split())
        found = _OPTION.fullmatch(line)
        option, value = (_LONG.get(found[1], found[1]), found[2].strip("\"'")) if found else ("", line)
        if option in ("--requirement", "--constraint"):
            included = local_path(address_of(value, files[-1]))
            if "://" in value or included in files:
                raise UsageError(f"{line!r} must name a local file that does not include this one")
            target = packages if option == "--requirement" else wishes.constraints
            _add(wishes, target, read_text(included), (*files, included))
        elif option in ("--find-links", "--index-url", "--extra-index-url"):
            wishes.options.append(f"{option} {address_of(value, files[-1])}")
        elif option not in ("", "--editable"):
            wishes.options.append(line)
        elif value:
            packages.append(absolute_requirement(value, files[-1]))


def absolute_requirement(line: str, file: Path) -> str:
    """A requirement of `file`, with a `file:` address in place of a path."""
    if local := _LOCAL.fullmatch(line):
        return f"{local['name'] or ''}{address_of(local['path'], file)}{local['rest'].replace(';', ' ;', 1)}"
    return line


def folder_in(pin: str) -> Path | None:
    """The folder from which a pin would be installed; None: it names a version, a file or a repository."""
    address = pin.rpartition(" @ ")[2]
    return local_path(address) if address.startswith("file:") and local_path(address).is_dir() else None


def address_of(written: str, file: Path) -> str:
    """The absolute address for a path or an address in `file`."""
    if re.match(r"(?!file:)\S+://|\$\{", written):
        return written
    path = local_path(written) if written.startswith("file:") else os.path.expanduser(written)
    return Path(os.path.abspath(file.parent / path)).as_uri()
