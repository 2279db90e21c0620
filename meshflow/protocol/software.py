"""The packages that work was written with, and how well those of a Python fit them.

Invariants:
1. A package that the work does not import makes no difference.
2. Only a grade from `Grade.OTHER` on keeps work from a node, and only while another node fits better.
"""

from collections.abc import Container, Mapping
from enum import IntEnum
from typing import NamedTuple

from meshflow.ids import RunId
from meshflow.protocol.structs import Struct

PYTHON_PACKAGE = "Python"
"""The name under which the minor version of the interpreter is among the versions of packages."""

_MAX_NAMED = 4


class Role(IntEnum):
    """Why a package counts."""

    NEEDED = 0
    """The code refers to it."""
    POSSIBLE = 1
    """The user's files import it, so the code may, or its values may be of its classes."""
    INDIRECT = 2
    """One of the others requires it."""


class Package(NamedTuple):
    """A distribution that the submitter has."""

    name: str
    """In lower case and with underscores."""
    version: str
    """Empty: it is unknown."""
    role: Role
    module: str = ""
    """Its top-level module that the work imports."""


class Software(Struct):
    """The Python from which work was submitted."""

    packages: tuple[Package, ...]
    python: str
    folders: tuple[str, ...]
    """Those on its module path into which packages were installed."""
    digest: str
    """Of all that it has, as in `Member.software`."""


class Grade(IntEnum):
    """How well a Python fits; lower is better."""

    SAME = 0
    NEAR = 1
    """A package differs in the last number of its version, or is an indirect one."""
    OTHER = 2
    LACKING = 3
    UNLOADABLE = 4
    """The work has been tried there, and could not be loaded."""


class Fit(Struct):
    """The result of `compare`."""

    grade: Grade = Grade.SAME
    differences: str = ""
    """For people, after the word `has`."""
    pins: tuple[str, ...] = ()
    """The requirements that would mend it."""
    python: str = ""
    versions: str = ""
    """Its versions of the packages that differ by more than the last number."""


class AskFit(Struct, tag=52):
    """How well would you fit the jobs of `run` with this profile? Answered by FitAnswer."""

    number: int
    run: RunId
    profile: bytes


class FitAnswer(Struct, tag=53):
    """The fit of the sender for the profile with this `profile_key`. A node also sends it unasked, with the first such
    job of a run that it accepts although it differs, and before each that it returns for this reason."""

    number: int
    run: RunId
    key: str
    fit: Fit


def compare(software: Software, python: str, versions: Mapping[str, str], modules: Container[str]) -> Fit:
    """How well a `python` fits that has these top-level modules, and these versions of distributions."""
    found: list[tuple[Grade, str, Package]] = []
    for package in software.packages:
        name, wanted = package.name.replace("_", "-"), package.version
        version = versions.get(package.name, "" if package.module in modules else None)
        if version is None and package.role is Role.NEEDED:
            found.append((Grade.LACKING, f"no {name}", package))
        elif version is not None and wanted and version != wanted:
            is_near = not version or package.role is Role.INDIRECT or _minor(version) == _minor(wanted)
            text = f"{name} {version or 'of an unknown version'} instead of {wanted}"
            found.append((Grade.NEAR if is_near else Grade.OTHER, text, package))
    found.sort(key=lambda each: -each[0])
    texts = [text for _, text, _ in found[:_MAX_NAMED]]
    texts += [f"{len(found) - _MAX_NAMED} more differences"] if len(found) > _MAX_NAMED else []
    pins = tuple(_pin(package) for grade, _, package in found if grade >= Grade.OTHER)
    versions_text = " ".join(text for grade, text, _ in found if grade is Grade.OTHER)
    return Fit(found[0][0] if found else Grade.SAME, ", ".join(texts), pins, python, versions_text)


def _minor(version: str) -> list[str]:
    return version.partition("+")[0].split(".")[:2]


def _pin(package: Package) -> str:
    name = package.name.replace("_", "-")
    return f"{name}=={package.version}" if package.version else name
