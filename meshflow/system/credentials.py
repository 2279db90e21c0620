"""The user and groups under which a command runs."""

import os
from collections.abc import Callable
from dataclasses import dataclass

from meshflow.system.platforms import grp, pwd


@dataclass(frozen=True, slots=True)
class Identity:
    """The numeric ids of a command; None: the id of this process."""

    user: int | None = None
    group: int | None = None
    groups: tuple[int, ...] | None = None
    """Supplementary groups. They and `group` must be set before `user`, while that is still permitted."""


def resolve(user: int | str | None, group: int | str | None) -> Identity:
    """The ids of a user and a group given by name or id.

    If both are given, the command gets the supplementary groups of the user, so it keeps none of the rights of this
    process. If only one is given, nothing else changes, as in Lightflow. Without root's rights, supplementary groups
    cannot be set.

    Raises:
        ValueError: this host does not know the name.
    """
    user_id = _id_of("user", user, lambda name: pwd.getpwnam(name).pw_uid)
    group_id = _id_of("group", group, lambda name: grp.getgrnam(name).gr_gid)
    if user_id is None or group_id is None or os.geteuid() != 0:
        return Identity(user_id, group_id)
    return Identity(user_id, group_id, _groups_of(user_id, group_id))


def _id_of(kind: str, given: int | str | None, look_up: Callable[[str], int]) -> int | None:
    if not isinstance(given, str):
        return given
    try:
        return look_up(given)
    except KeyError as exc:
        raise ValueError(f"unknown {kind} {given!r} on this host") from exc


def _groups_of(user_id: int, group_id: int) -> tuple[int, ...]:
    try:
        name = pwd.getpwuid(user_id).pw_name
    except KeyError:  # An id without an account is in no further group.
        return (group_id,)
    return tuple(os.getgrouplist(name, group_id))
