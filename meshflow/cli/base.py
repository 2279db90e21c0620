"""Parts that all commands share: options, the connection to the mesh, and the handling of errors."""

import errno
import os
import sys
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import IO, TYPE_CHECKING, Any, NoReturn, TypeVar

import click

from meshflow.errors import MeshflowError, NotRetryable
from meshflow.rare_collection import rarely_collected

if TYPE_CHECKING:
    from meshflow.client.client import Client
    from meshflow.config.config import Config

F = TypeVar("F", bound=Callable[..., Any])

SETTINGS = {"help_option_names": ["-h", "--help"], "max_content_width": 100}


_MESH_COMMANDS = (
    "cancel|debug|diff|events|explain|files|limits|logs|nodes|pause|register|report|result|resume|retry|runs|schedule"
    "|send|status|stop|submit|timeline|top|unregister|web|workflows"
)

_DASHES = ("\N{EN DASH}", "\N{EM DASH}")
"""Word processors and mail programs replace the `-` or `--` of an option by one of these."""


class Command(click.Command):
    """A command that turns errors of MeshFlow into one sentence on stderr and an exit code."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Read options and arguments. If a workflow argument is written as an option, explain the correct form."""
        given = list(args)
        if dash := next((each for each in given if each.startswith(_DASHES) and len(each) > 1), None):
            name = dash.lstrip("".join(_DASHES))
            suggestion = f"-{name}" if len(name) == 1 else f"--{name}"
            raise click.UsageError(f"{dash!r} begins with a typographic dash; type {suggestion}", ctx)
        try:
            return super().parse_args(ctx, args)
        except click.NoSuchOption as problem:
            explain_mesh_option(problem)
            if not any(parameter.name == "pairs" for parameter in self.params):
                raise
            name = problem.option_name.lstrip("-")
            if name == "resume":
                raise click.UsageError("no option '--resume'; to continue a run: meshflow retry", ctx) from None
            value = next((each.partition("=")[2] for each in given if each.startswith(f"--{name}=")), "VALUE")
            suggestion = f", or did you mean {problem.possibilities[0]}?" if problem.possibilities else ""
            usage = f"an argument of the workflow is written {name}={value}"
            raise click.UsageError(f"no option {problem.option_name!r}; {usage}{suggestion}", ctx) from None

    def invoke(self, ctx: click.Context) -> Any:
        """Run the command."""
        from meshflow.sources.import_guard import script_output_to_stderr

        rarely_collected.settle()
        try:
            with script_output_to_stderr():
                return super().invoke(ctx)
        except MeshflowError as problem:
            fail(ctx, problem)
        except OSError as problem:
            if problem.errno != errno.ENOSPC:
                raise
            raise click.ClickException(f"the disk is full: {problem}") from None
        except KeyboardInterrupt:
            from meshflow.client.exit_codes import ExitCode

            ctx.exit(ExitCode.INTERRUPTED)


def explain_mesh_option(problem: click.NoSuchOption) -> None:
    """Only the commands that start or stop nodes have `--mesh`.

    Raises:
        click.UsageError: it was given to another one.
    """
    if problem.option_name == "--mesh":
        text = "no option '--mesh' here; choose a mesh with MESHFLOW_MESH__NAME=NAME, or with the setting mesh.name"
        raise click.UsageError(text, problem.ctx) from None


def fail(ctx: click.Context, problem: MeshflowError) -> NoReturn:
    """End the command with the sentence and the exit code of an error."""
    from meshflow.client.exit_codes import exit_code_for_error
    from meshflow.passwords import hide_passwords
    from meshflow.views.references import Ambiguous, NotFound

    code = exit_code_for_error(problem)
    sentence = hide_passwords(str(problem)) or type(problem).__name__
    if isinstance(problem, NotFound | Ambiguous | NotRetryable):  # Other sentences may quote the errors of tasks.
        sentence = with_connect(sentence)
    advice = with_connect(problem.hint)
    if ctx.params.get("output") == "json":
        from meshflow.client.documents import error_document
        from meshflow.strict_json import dumps

        document = error_document(code.name.lower(), int(code), sentence, advice or None)
        click.echo(dumps(document, ascii_only=True), err=True)
    elif ctx.params.get("log_format") == "json":
        _log_line(ctx, "ERROR", "; ".join(filter(None, (sentence, advice))))
    else:
        echo(click.style("error: ", fg="red") + sentence, sys.stderr)
        if advice:
            echo(f"  {advice}", sys.stderr)
    ctx.exit(code)


def command(name: str, **attributes: Any) -> Callable[[Callable[..., Any]], Command]:
    """Declare a command."""
    return click.command(name, cls=Command, context_settings=SETTINGS, **attributes)


def stacked(*decorators: Callable[[Any], Any]) -> Callable[[F], F]:
    """One decorator with the effect of these, if they stood above each other."""

    def decorate(function: F) -> F:
        for each in reversed(decorators):
            function = each(function)
        return function

    return decorate


def _remember(ctx: click.Context, parameter: click.Parameter, value: str | None) -> None:
    if value is not None:
        ctx.ensure_object(dict)[parameter.name] = value


_kept = partial(click.option, expose_value=False, callback=_remember)

mesh_options = stacked(
    _kept("-c", "--config", metavar="FILE", help="Settings file to use."),
    _kept("--connect", metavar="HOST:PORT", help="Connect to this node, or to ssh://HOST, instead of a local node."),
)
"""The options of a command that connects to the mesh. They are also accepted before the command."""

output_option = click.option(
    "-o",
    "--output",
    type=click.Choice(["text", "json"]),
    default="text",
    help="Output format.",
    show_default=True,
)

user_options = stacked(
    _kept("--user", metavar="NAME", help="Filter by user: an account name, or ACCOUNT@HOST."),
    _kept("--mine", is_flag=True, help="Filter by your account name, on any host."),
)
"""The options that `selected_user` reads."""

yes_option = click.option(
    "-y", "--yes", is_flag=True, help="Do not ask for confirmation when other users are affected."
)


def selected_user() -> str | None:
    """The user of `--user` or `--mine`; None: all users."""
    options = _options()
    if "user" in options and options.get("mine"):
        raise click.UsageError("give either --user or --mine")
    if options.get("mine"):
        from meshflow.ids import account_of
        from meshflow.system.users import current_user

        return account_of(current_user())
    if "user" in options and not options["user"].strip():
        raise click.UsageError("--user is empty; expected an account, or ACCOUNT@HOST")
    return options["user"].strip() if "user" in options else None


def load_config() -> "Config":
    """The configuration of this call, including `--connect`. Prints which sections of Lightflow have no effect.

    Raises:
        ConfigLoadError: the file or an environment variable contains a mistake.
    """
    from meshflow.config.config import Config

    options = _options()
    config = Config.from_file(options.get("config"), strict=False)
    if "connect" in options:
        mesh = replace(config.settings.mesh, connect=options["connect"])
        config.settings = replace(config.settings, mesh=mesh)
    if config.ignored_sections:
        sections = ", ".join(config.ignored_sections)
        exception = ", but for celery.worker_concurrency" if "worker_concurrency" in config.celery else ""
        hint(f"note: {config.path}: Lightflow's settings under {sections} have no effect here{exception}")
    return config


def open_client(config: "Config | None" = None) -> "Client":
    """A connection to the mesh, for use in a `with` block.

    Raises:
        NoMesh: no node answered.
    """
    from meshflow.client.client import Client

    return Client(config or load_config())


def open_reader(config: "Config | None" = None) -> "Client":
    """As `open_client`, for a command that only reads runs. If no node is up, it reads the store of this host."""
    from meshflow.client.client import Client

    client = Client(config or load_config(), offline=True)
    if client.mesh.is_offline and _expects_nodes(client):
        hint("note: no node is up, so unfinished runs cannot continue; showing this host's store")
    return client


def open_controller() -> "Client":
    """As `open_client`, for a command that stops or pauses runs. A running `meshflow run` needs no node for this."""
    from meshflow.client.client import Client
    from meshflow.network.folder import state_path
    from meshflow.session.history.locks import has_commands

    config, is_running = load_config(), False
    with suppress(MeshflowError):  # This host has no state folder.
        is_running = not config.settings.mesh.connect and has_commands(
            state_path(config.settings.mesh.name, os.environ)
        )
    return Client(config, offline=True) if is_running else open_client(config)


def _expects_nodes(client: "Client") -> bool:
    """Whether a submitted run is open, or is the newest. A user of `meshflow run` alone misses no node."""
    records = [*client.runs(limit=1), *client.runs(is_open=True)]
    return not records or not all(each.foreground for each in records)


def has_connect_option() -> bool:
    """Whether `--connect` is on the command line."""
    return "connect" in _options()


def with_connect(advice: str) -> str:
    """Our advice, in which each command for the mesh has the `--connect` of this one. Otherwise it would find no mesh,
    or another one."""
    if click.get_current_context(silent=True) is None or not has_connect_option():
        return advice
    import re
    import shlex

    from meshflow.passwords import hide_passwords

    start = f"meshflow --connect {shlex.quote(hide_passwords(_options()['connect']))} "
    return re.sub(rf"(?:^|(?<=[`\s]))meshflow (?=(?:{_MESH_COMMANDS})\b)", lambda _: start, advice)


def _options() -> dict[str, str]:
    options: dict[str, str] = click.get_current_context().ensure_object(dict)
    return {key: value for key, value in options.items() if value is not None}


def echo(text: str, file: IO[str] | None = None) -> None:
    """Print text for people; None: to stdout. A terminal would break a long line anywhere, also within a number, so it
    gets lines that fit. Pipes and files get the text as it is."""
    stream = file or sys.stdout
    if stream is not None and stream.isatty():
        import shutil

        width = shutil.get_terminal_size().columns
        if len(text) > width or "\t" in text or not text.isascii():
            from meshflow.cli.terminal import wrap_line

            text = "\n".join(wrap_line(line, width) for line in text.split("\n"))
    click.echo(text, file)


def hint(text: str) -> None:
    """Print a message for the user, which is not part of the output data."""
    text = with_connect(text)
    ctx = click.get_current_context(silent=True)
    if ctx is not None and ctx.params.get("log_format") == "json":
        _log_line(ctx, "INFO", text)
    else:
        echo(text, sys.stderr)


def _log_line(ctx: click.Context, level: str, text: str) -> None:
    """Print a message as a line of a log in JSON. Logging may not be configured yet."""
    import logging

    from meshflow.logger import JsonFormatter

    record = logging.makeLogRecord({"name": f"meshflow.{ctx.command.name}", "levelname": level, "msg": text})
    click.echo(JsonFormatter().format(record), err=True)


def is_terminal() -> bool:
    """Whether the user can answer a question: stdin and stderr are terminals."""
    return sys.stdin.isatty() and sys.stderr.isatty()
