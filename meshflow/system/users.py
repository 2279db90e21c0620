"""The user for whom this process acts, as `account@host` (`docs/internals/runs.md#users`)."""

import os
import socket
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from functools import cache

from meshflow.system.platforms import NeedsLinux, pwd

_acting_user: ContextVar[str | None] = ContextVar("acting_user", default=None)


def current_user(inherited: Callable[[], str] = str) -> str:
    """The user to record for a submission, a stop or a sent value: that of `acting_as`, or else the `inherited` one,
    or else that of this process."""
    user = _acting_user.get()
    return (inherited() or process_user()) if user is None else user


@contextmanager
def acting_as(user: str) -> Iterator[None]:
    """In this block, the current thread or coroutine acts for another user. Empty: for an unknown user."""
    token = _acting_user.set(user)
    try:
        yield
    finally:
        _acting_user.reset(token)


def process_user() -> str:
    """The account and the host of this process. `USER` is ignored, because it may be inherited from another account."""
    account = account_name(os.geteuid()) if hasattr(os, "geteuid") else os.environ.get("USERNAME", "unknown")
    return f"{account}@{socket.gethostname()}".encode(errors="backslashreplace").decode()


@cache
def account_name(user_id: int) -> str:
    """The name of an account, or its number if this host has no name for the account."""
    with suppress(KeyError, NeedsLinux):
        return pwd.getpwuid(user_id).pw_name
    return str(user_id)
