"""`meshflow web`: the page of the mesh."""

import errno
import logging
import re
import secrets
import socket
import ssl
import sys
import webbrowser
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any
from urllib.parse import urlsplit

import click

from meshflow.cli.base import _options, command, hint, load_config, mesh_options, open_reader
from meshflow.cli.web_process import PORT, check_packages
from meshflow.errors import UsageError
from meshflow.system.platforms import IS_WINDOWS, NeedsLinux

if TYPE_CHECKING:
    from meshflow.config.settings import WebSettings

_FILE = click.Path(exists=True, dir_okay=False)
_WILDCARD_HOSTS = ("0.0.0.0", "::")


@command("web")
@click.option(
    "--port",
    type=click.IntRange(0, 65535),
    default=PORT,
    show_default=True,
    help="Port to listen on; 0 picks a free one.",
)
@click.option("--bind", metavar="ADDRESS", help="Address to listen on.  [default: the first --host, or 127.0.0.1]")
@click.option("--host", "hosts", multiple=True, metavar="NAME", help="Host name that browsers use (repeatable).")
@click.option("--url", metavar="URL", help="The dashboard's URL behind a proxy, including the path.")
@click.option(
    "--token-file",
    type=click.Path(dir_okay=False),
    metavar="FILE",
    help="Save the token in this file, so that it survives restarts.",
)
@click.option("--certificate", type=_FILE, metavar="FILE", help="TLS certificate, in PEM format.")
@click.option("--private-key", type=_FILE, metavar="FILE", help="The certificate's private key, in PEM format.")
@click.option("--open", "opens", is_flag=True, help="Open the dashboard in a browser.")
@click.option("--log-format", type=click.Choice(["text", "json"]), default="text", help="Log format.")
@click.option("--until-eof", is_flag=True, hidden=True, help="Stop when stdin ends.")
@mesh_options
def web(port: int, opens: bool, log_format: str, until_eof: bool, **given: Any) -> None:
    """Serve the dashboard, which shows runs, nodes and schedules, and has a form to submit workflows.

    By default, only this computer can open the dashboard. Access from other computers requires a token.
    --host requires a certificate; behind a proxy that provides TLS, use --url instead.
    """
    if IS_WINDOWS:  # Its workers inherit descriptors, and share one connection of ssh.
        raise NeedsLinux("`meshflow web`")
    check_packages()
    import uvicorn

    from meshflow.logger import install
    from meshflow.protocol.structs import replace
    from meshflow.web.access import is_local, persistent_token
    from meshflow.web.server import application

    if log_format == "json":
        install({}, logging.WARNING, log_format)
    config = load_config()
    site = replace(config.settings.web, **{name: value for name, value in given.items() if value})
    site = replace(site, bind=(site.bind or next(iter(site.hosts), "127.0.0.1")).strip("[]"))
    _check(site, port)
    token = persistent_token(Path(site.token_file).expanduser()) if site.token_file else ""
    if not token and (site.url or not all(map(is_local, (site.bind, *site.hosts)))):
        token = secrets.token_urlsafe()
    known = _options()
    options = [text for name in ("connect", "config") if name in known for text in (f"--{name}", known[name])]
    if config.settings.mesh.is_over_ssh:
        from meshflow.network.ssh import share_connection

        share_connection()  # Submissions and results have processes of their own.
    with open_reader(config) as client, _listen(site.bind, port) as listener:
        port = listener.getsockname()[1]
        site = replace(site, url=site.url.replace("{port}", str(port)))
        address = _announce(
            site, port, token, config.settings.mesh.name, "" if until_eof else "      (press Ctrl-C to stop)"
        )
        if until_eof:
            from meshflow.services.private_node import exit_with_stdin

            exit_with_stdin()
        if opens:
            webbrowser.open(address)
        names = site.hosts or (() if site.bind in _WILDCARD_HOSTS else (site.bind,))
        settings = uvicorn.Config(
            application(client, options, names, token, site.url),
            log_level="warning",
            log_config=None if log_format == "json" else uvicorn.config.LOGGING_CONFIG,
            ssl_certfile=site.certificate or None,
            ssl_keyfile=site.private_key or None,
            timeout_graceful_shutdown=1,
            server_header=False,
            proxy_headers=False,
        )
        with suppress(KeyboardInterrupt):
            uvicorn.Server(settings).run(sockets=[listener])


def _check(site: "WebSettings", port: int) -> None:
    """Raises:
    UsageError: the settings do not fit together, or browsers would send the token over the network unencrypted.
    """
    from meshflow.web.access import bracketed, is_local, origin_of

    scheme, name, _ = origin_of(site.url.replace("{port}", "1"))
    if site.url and (scheme not in ("http", "https") or not name or re.search("[?#]|//[^/]*@", site.url)):
        raise UsageError(
            "--url is the address of the dashboard in a browser, such as https://lab.example.org/meshflow/"
        )
    if site.url and re.match(r"/api(/v1(/|$)|/?$)", urlsplit(site.url).path):
        raise UsageError("the dashboard has its own /api/v1, so its --url needs another path, such as /meshflow/")
    for host in site.hosts:
        if "/" in host or "*" in host or origin_of(f"//{bracketed(host)}")[2] is not None:
            raise UsageError(f"--host is one name without a port, not {host!r}; see --port, and --url for a proxy")
    names = site.hosts or (() if site.bind in _WILDCARD_HOSTS else (site.bind,))
    public = next((host for host in names if not is_local(host)), None)
    if public is not None and not site.certificate and not site.url:
        raise UsageError(
            f"others can reach {public!r}, so the dashboard needs --certificate and --private-key there; without them, "
            f"leave out --host and reach the dashboard by SSH: ssh -L {port}:127.0.0.1:{port} THIS-HOST. "
            "Behind a proxy, give its address as --url; in a container, use --bind 0.0.0.0"
        )
    if site.private_key and not site.certificate:
        raise UsageError("--private-key needs --certificate")
    if site.certificate:
        try:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            context.load_cert_chain(site.certificate, site.private_key or None, password="")
        except OSError as problem:
            files = " and ".join(filter(None, (site.certificate, site.private_key)))
            raise UsageError(
                f"the dashboard needs a certificate and its --private-key in PEM, without a passphrase; {files}: "
                f"{getattr(problem, 'reason', None) or problem.strerror}"
            ) from None


def _announce(site: "WebSettings", port: int, token: str, mesh: str, how_to_end: str) -> str:
    """Print the address of the page. Returns it with the token."""
    from meshflow.web.access import TOKEN_NAME, bracketed, is_local

    host = next(iter(site.hosts), "localhost" if site.bind in _WILDCARD_HOSTS else site.bind)
    address = f"{'https' if site.certificate else 'http'}://{bracketed(host)}:{port}/"
    address = f"{site.url.rstrip('/')}/" if site.url else address
    whole = f"{address}?{TOKEN_NAME if site.url else 'token'}={token}" if token else address
    is_logged = bool(site.token_file) and not sys.stderr.isatty()  # A token that lasts must not end up in a log.
    hint(f"the dashboard of mesh {mesh!r}: {address if is_logged else whole}{how_to_end}")
    if is_logged:
        hint(f"open it once with ?{TOKEN_NAME}= and the token in {site.token_file}")
    if site.url:
        hint(f"point the proxy to {'https' if site.certificate else 'http'}://{bracketed(site.bind)}:{port}/")
    if address.startswith("http:") and not is_local(urlsplit(address).hostname or ""):
        hint("warning: without https, others on the network can read the token, and then run code in the mesh")
    return whole


def _listen(host: str, port: int) -> socket.socket:
    try:
        return socket.create_server((host, port), family=socket.AF_INET6 if ":" in host else socket.AF_INET)
    except (OSError, UnicodeError) as problem:
        why = getattr(problem, "strerror", None) or problem
        is_of_port = isinstance(problem, OSError) and problem.errno in (errno.EADDRINUSE, errno.EACCES)
        remedy = "choose a --port" if is_of_port else "give its address as --bind"
        raise UsageError(f"the dashboard cannot be served at {host}:{port}: {why}; {remedy}") from None
