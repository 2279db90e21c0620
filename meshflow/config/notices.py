"""The rules for who is told what, in the section `notify` and in `Client.on`."""

from collections.abc import Iterator, Sequence
from urllib.parse import urlsplit

from meshflow.config.redaction import redact

WHEN = ("failed", "completed", "stopped", "aborted", "cancelled", "ended", "trouble", "waiting")

_WITH_TLS = ("smtps", "smtp+starttls")
_FORMS = "smtps://user@host or smtp+starttls://user@host"


def problems(
    when: Sequence[str],
    has_length: bool,
    webhook: str,
    email: Sequence[str],
    smtp: str,
    prefix: str = "",
    *,
    has_password: bool = False,
) -> Iterator[tuple[str, str]]:
    """The keys with wrong values, each with a sentence. `has_length`: whether `longer_than` is set. `prefix` stands
    before the keys in sentences. `has_password`: whether there is one beside `smtp`."""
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
    if text := _smtp_problem(smtp, has_password):
        yield "smtp", f"'{prefix}smtp' {text}"
    elif has_password and not urlsplit(smtp).username:
        yield "password", f"'{prefix}password' needs a user in '{prefix}smtp', such as smtps://me@mail.example"


def _smtp_problem(smtp: str, has_password: bool) -> str:
    scheme, _, place = smtp.partition("://") if "://" in smtp else ("", "", smtp)
    if scheme not in ("", *_WITH_TLS) or set(place) & set("/?#") or not _has_host(f"//{place}"):
        redacted = redact(smtp.rpartition("@")[2])
        return f"is {redacted!r}; expected host or host:port, or {_FORMS}, with %2F for a slash in the login"
    parts = urlsplit(f"//{place}")
    if "@" in place and not scheme:
        return f"has a login, which needs TLS; write {_FORMS}"
    if parts.username and not (parts.password or has_password):
        return "has a user, but there is no password; set 'notify.password_file'"
    return ""


def _has_host(address: str) -> bool:
    try:
        parts = urlsplit(address)
        return bool(parts.hostname) and parts.port != 0 and address.isprintable() and " " not in address
    except ValueError:
        return False
