"""Reads MongoDB URLs without their secrets. pymongo checks whether a URL is valid; this module only divides it."""

import re
import socket
from typing import Any

DEFAULT_DATABASE = "meshflow"
_DEFAULT_PORT = 27017
_LOOPBACK = ("localhost", "127.0.0.1", "[::1]")
_SRV_OPTION = re.compile(r"(?<=[?&])srv[a-z]+=[^&]*&?", re.IGNORECASE)
_HOST = re.compile(r"(\[[^\[\]]*\]|[^:\[\]]*)(:\d*)?")


def store_name(url: str, database: str | None = None) -> str:
    """The name of a store for display and comparison, made from a MongoDB URL: its hosts in order, and the database.

    `database` takes precedence over the one in the URL. Loopback addresses are replaced by the name of this host,
    because they mean another machine on every host. Options are left out, because some are secret.
    """
    scheme, hosts, url_database, _ = _parts(url)
    names = [host.lower().removesuffix(f":{_DEFAULT_PORT}") for host in hosts.split(",")]
    hostname = socket.gethostname()
    for index, name in enumerate(names):
        for loopback in _LOOPBACK:
            if name == loopback or name.startswith(loopback + ":"):
                names[index] = hostname + name.removeprefix(loopback)
    return f"{scheme}://{','.join(sorted(names))}/{database or url_database or DEFAULT_DATABASE}"


def redacted_url(url: str, database: str | None = None) -> str:
    """A MongoDB URL as the user has written it, for messages, but without user, password and options, which may be
    secret. In contrast to `store_name`, the hosts keep their form and order, so that the user recognises them. If the
    host is missing, the text in place of the port may be a password, and is left out."""
    scheme, hosts, url_database, _ = _parts(url)
    names = [host if _HOST.fullmatch(host) else f"{host.partition(':')[0]}:..." for host in hosts.split(",")]
    return f"{scheme}://{','.join(names)}/{database or url_database or DEFAULT_DATABASE}"


def options_of(url: str) -> list[str]:
    """The names of the options in a MongoDB URL, in lower case, because their case has no meaning."""
    return _parts(url)[3]


def auth_source(url: str) -> str:
    """The database in which MongoDB looks up the user of a URL; empty if it names no user."""
    parsed = _parse(url.partition("://")[2])
    if parsed is None or not parsed["username"]:
        return ""
    options = {name.lower(): value for name, value in parsed["options"].items()}
    return str(options.get("authsource") or parsed["database"] or "admin")


def _parts(url: str) -> tuple[str, str, str, list[str]]:
    """The scheme, the hosts, the database and the names of the options."""
    scheme, _, rest = url.partition("://")
    if (parsed := _parse(rest)) is not None:
        hosts = ",".join(_format_host(*node) for node in parsed["nodelist"])
        return scheme, hosts, parsed["database"] or "", [option.lower() for option in parsed["options"]]
    # The password contains characters that should be escaped, or the URL is completely wrong. In both cases, no secret
    # may be shown. An "@" in an option would make the end of the option look like a host.
    if "=" in rest.partition("?")[2].rpartition("@")[0]:
        return scheme, "...", "", []
    hosts, _, database = rest.rpartition("@")[2].partition("?")[0].partition("/")
    return scheme, hosts, database, []


def _parse(rest: str) -> dict[str, Any] | None:
    """The result of pymongo's parser for a URL, which is passed without its scheme: for `mongodb+srv`, pymongo would
    query the DNS. Options that only this scheme allows are left out. None: the URL is malformed."""
    from pymongo.errors import PyMongoError
    from pymongo.uri_parser import parse_uri

    try:
        return dict(parse_uri("mongodb://" + _SRV_OPTION.sub("", rest).rstrip("&"), validate=False))
    except (PyMongoError, ValueError):
        return None


def _format_host(host: str, port: int | None) -> str:
    name = f"[{host}]" if ":" in host else host
    return name if port in (None, _DEFAULT_PORT) else f"{name}:{port}"
