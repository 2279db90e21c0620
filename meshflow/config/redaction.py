"""Settings without their secrets, for display.

Secrets are recognized by the names of their keys, and in URLs by their position: the password of the user, and options
whose names indicate a secret. Names of files are not secret (`password_file`).
"""

import re
from typing import Any

_HOST = re.compile(r"(\[[^\[\]]*\]|[^:\[\]]*)(:\d*)?")
_LOGIN = re.compile(r"^([^/\s:@]+:)[^/\s]+@")
"""`user:password@` of a URL without a scheme."""
_SECRET_WORDS = ("password", "secret", "token", "authmechanismproperties", "webhook")
_HIDDEN = "***"


def redact(value: Any, word: str = "") -> Any:
    """A copy of `value`, the value of the key `word`, with `***` in the place of every secret."""
    if isinstance(value, dict):
        return {key: redact(child, str(key)) for key, child in value.items()}
    if isinstance(value, list):
        return [redact(child, word) for child in value]
    if value and _is_secret(word):
        return _HIDDEN
    return _redact_url(value) if isinstance(value, str) else value


def _is_secret(word: str) -> bool:
    return any(secret in word.lower() for secret in _SECRET_WORDS) and not word.lower().endswith("_file")


def _redact_url(text: str) -> str:
    """`text` without the secrets of a URL `scheme://user:password@place?option=value`."""
    scheme, separator, rest = text.partition("://")
    if not separator:
        return _LOGIN.sub(rf"\1{_HIDDEN}@", text)
    # Use the last "@" and the first "?" after it, because a password may contain unescaped ones.
    user, at, place = rest.rpartition("@")
    name, colon, _ = user.partition(":")
    place, mark, options = place.partition("?")
    redacted = [
        option if not _is_secret(option.partition("=")[0]) else f"{option.partition('=')[0]}={_HIDDEN}"
        for option in options.split("&")
    ]
    login = f"{name}:{_HIDDEN}" if at and colon else user
    if not at:  # without the host, a password may be in the place of the port
        hosts, slash, path = place.partition("/")
        place = ",".join(map(_redact_host, hosts.split(","))) + slash + path
    return f"{scheme}{separator}{login}{at}{place}{mark}{'&'.join(redacted)}"


def _redact_host(host: str) -> str:
    return host if _HOST.fullmatch(host) else f"{host.partition(':')[0]}:{_HIDDEN}"
