"""`meshflow web`: the page of the mesh."""

import logging
import secrets
import socket
import webbrowser
from contextlib import suppress

import click

from meshflow.errors import UsageError

from .base import _options, command, hint, load_config, mesh_options, open_client
from .page_process import PORT, check_packages


@command("web")
@click.option("--port", type=click.IntRange(0, 65535), default=PORT, show_default=True, help="0: any free port.")
@click.option("--host", default="127.0.0.1", show_default=True, metavar="HOST", help="Address or name to serve at.")
@click.option("--certificate", type=click.Path(exists=True, dir_okay=False), metavar="FILE", help="For TLS, in PEM.")
@click.option("--private-key", type=click.Path(exists=True, dir_okay=False), metavar="FILE", help="Its key, in PEM.")
@click.option("--open", "opens", is_flag=True, help="Open the page in a browser.")
@click.option("--log-format", type=click.Choice(["text", "json"]), default="text", help="Format of the log.")
@click.option("--until-eof", is_flag=True, hidden=True, help="Stop when stdin ends.")
@mesh_options
def web(
    port: int,
    host: str,
    certificate: str | None,
    private_key: str | None,
    opens: bool,
    log_format: str,
    until_eof: bool,
) -> None:
    """Serve a page that shows the mesh: its runs, nodes and schedules, and a form to submit workflows.

    By default, only this computer can open the page. With another --host, the page asks for a token, and needs a
    certificate.
    """
    check_packages()
    import uvicorn

    from meshflow.logger import install
    from meshflow.web.server import application, is_local

    if log_format == "json":
        install({}, logging.WARNING, log_format)
    if not is_local(host) and (certificate is None or private_key is None):
        raise UsageError(
            f"others can reach {host!r}, so the page needs --certificate and --private-key there; without them, leave "
            f"out --host and reach the page by SSH: ssh -L {port}:127.0.0.1:{port} THIS-HOST"
        )
    token = "" if is_local(host) else secrets.token_urlsafe()
    given = _options()
    options = [text for name in ("connect", "config") if name in given for text in (f"--{name}", given[name])]
    with open_client(load_config()) as client, _listening(host, port) as listener:
        address = f"{'https' if certificate else 'http'}://{_shown(host)}:{listener.getsockname()[1]}/"
        shown = f"{address}?token={token}" if token else address
        how_to_end = "" if until_eof else "      (Ctrl-C ends it)"
        hint(f"the page of mesh {client.config.settings.mesh.name!r}: {shown}{how_to_end}")
        if until_eof:
            from meshflow.client.private_node import end_with_input

            end_with_input()
        if opens:
            webbrowser.open(shown)
        app = application(client, options, [host], token)
        settings = uvicorn.Config(
            app,
            log_level="warning",
            log_config=None if log_format == "json" else uvicorn.config.LOGGING_CONFIG,
            ssl_certfile=certificate,
            ssl_keyfile=private_key,
            timeout_graceful_shutdown=1,
            server_header=False,
        )
        with suppress(KeyboardInterrupt):
            uvicorn.Server(settings).run(sockets=[listener])


def _shown(host: str) -> str:
    return f"[{host}]" if ":" in host else host


def _listening(host: str, port: int) -> socket.socket:
    try:
        return socket.create_server((host, port), family=socket.AF_INET6 if ":" in host else socket.AF_INET)
    except OSError as problem:
        raise UsageError(f"the page cannot be served at {host}:{port}: {problem.strerror}; choose a --port") from None
