"""The rules for who is told what, in the section `notify` and in `Client.on`."""

from collections.abc import Iterator, Sequence
from urllib.parse import urlsplit

WHEN = ("failed", "completed", "stopped", "aborted", "cancelled", "ended", "waiting")


def problems(
    when: Sequence[str], has_length: bool, webhook: str, email: Sequence[str], smtp: str, prefix: str = ""
) -> Iterator[tuple[str, str]]:
    """The keys with wrong values, each with a sentence. `has_length`: whether `longer_than` is set. `prefix` stands
    before the keys in sentences."""
    states, length = f"'{prefix}when'", f"'{prefix}longer_than'"
    expected = f"expected {', '.join(WHEN[:-1])} or {WHEN[-1]}"
    if not when:
        yield "when", f"{states} is empty; {expected}"
    for word in when:
        if word not in WHEN:
            yield "when", f"{states} contains {word!r}; {expected}"
    if "waiting" in when and not has_length:
        yield "when", f"{states} contains 'waiting', so {length} must say how long, such as 10m"
    if has_length and "waiting" not in when:
        yield "longer_than", f"{length} is only for runs that wait; add 'waiting' to {states}"
    if webhook and not (webhook.startswith(("https://", "http://")) and _has_host(webhook)):
        # The address is a secret.
        yield "webhook", f"'{prefix}webhook' is no address that begins with https:// or http:// and has no blanks"
    for address in email:
        if "@" not in address or not address.isprintable():
            yield "email", f"'{prefix}email' contains {address!r}; expected a mail address, such as me@lab.example"
    if "/" in smtp or "@" in smtp or not _has_host(f"//{smtp}"):
        shown = smtp.rpartition("@")[2]
        yield "smtp", f"'{prefix}smtp' is {shown!r}; expected host or host:port, without a scheme or a login"


def _has_host(address: str) -> bool:
    try:
        parts = urlsplit(address)
        return bool(parts.hostname) and parts.port != 0 and address.isprintable() and " " not in address
    except ValueError:
        return False
