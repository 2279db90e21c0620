"""The common arguments of all commands that submit: a workflow and its arguments."""

import difflib
from collections.abc import Callable, Iterable
from importlib import import_module
from typing import TYPE_CHECKING, Any, TypeVar

import click

from meshflow.cli.base import hint, open_client
from meshflow.cli.completion import workflows
from meshflow.passwords import hide_passwords
from meshflow.rare_collection import rarely_collected

if TYPE_CHECKING:
    from meshflow.config.config import Config
    from meshflow.models.workflow import Workflow
    from meshflow.packing.submission import Submission

F = TypeVar("F", bound=Callable[..., Any])

_NEEDED_NEXT = ("meshflow.client.client", "meshflow.network.line")
"""The modules that send a workflow. They are imported before the script, because the process then ends faster."""


def workflow_arguments(function: F) -> F:
    """`WORKFLOW [NAME=VALUE]... [--arg NAME=VALUE]... [-q QUEUE]`."""
    for decorate in (
        click.argument("workflow", shell_complete=workflows),
        click.argument("pairs", nargs=-1, metavar="[NAME=VALUE]..."),
        click.option("--arg", "-a", "more", multiple=True, metavar="NAME=VALUE", help="An argument of the workflow."),
        click.option("-q", "--queue", default="workflow", show_default=True, help="Queue of the workflow run."),
    )[::-1]:
        function = decorate(function)
    return function


def parse_pairs(pairs: Iterable[str]) -> dict[str, str]:
    """`{name: value}` from texts `name=value`, split at the first `=`. If a name is given twice, the last value counts.

    Raises:
        click.UsageError: a text does not have this form.
    """
    arguments: dict[str, str] = {}
    for pair in pairs:
        name, separator, value = pair.rstrip("\r").partition("=")  # The script may have been saved by Windows.
        if not separator or not name:
            raise click.UsageError(hide_passwords(f"{pair!r} is not an argument of the workflow; expected NAME=VALUE"))
        arguments[name] = value
    return arguments


def load_submission(
    config: "Config", workflow: str, pairs: Iterable[str], *, queue: str, keep_data: bool = False
) -> "Submission":
    """Load a workflow or a YAML file, and prepare it for submission.

    Raises:
        click.UsageError: an argument is not of the form `name=value`.
        WorkflowError, WorkflowArgumentError: see `submitting.prepare`.
    """
    return _prepare(config, workflow, parse_pairs(pairs), queue, keep_data)


def find_submission(
    config: "Config", workflow: str, pairs: Iterable[str], *, queue: str, keep_data: bool = False, warm: bool = False
) -> "Submission":
    """As `load_submission`; if there is no such script, use the flow that is registered in the mesh as `name` or
    `name@version`.

    Raises: as `load_submission`, and:
        WorkflowNotFound: there is neither a script nor a registered flow, or no node to ask.
    """
    from meshflow.errors import WorkflowNotFound
    from meshflow.session.connection.mesh import NoMesh

    arguments = parse_pairs(pairs)
    try:
        return _prepare(config, workflow, arguments, queue, keep_data, warm)
    except WorkflowNotFound as problem:
        missing = problem
    from meshflow.client.resolver import check_not_warm
    from meshflow.flows.named import pack_registered

    try:
        with open_client(config) as client:
            registered = pack_registered(client, missing, workflow, arguments, queue)
    except NoMesh as problem:
        raise WorkflowNotFound(f"{missing}; whether one is registered cannot be asked: {problem}") from None
    check_not_warm(workflow, warm)
    return registered


def _prepare(
    config: "Config", workflow: str, arguments: dict[str, str], queue: str, keep_data: bool, warm: bool = False
) -> "Submission":
    from meshflow.client.resolver import prepare

    for name in _NEEDED_NEXT:
        import_module(name)
    rarely_collected.settle()
    return prepare(config, workflow, arguments, queue=queue, keep_data=keep_data, look=_note_undeclared, warm=warm)


def _note_undeclared(workflow: "Workflow") -> None:
    """Warn of arguments that a workflow does not declare, because they may be typing mistakes. Functions accept only
    their own arguments. Dags that are built by hand find all arguments in their document."""
    declared = [option.name for option in workflow.parameters]
    for name in workflow.provided_arguments if workflow.dags else ():
        if name not in declared:
            close = difflib.get_close_matches(name, declared, 1)
            meant = f"; did you mean {close[0]!r}?" if close else ""
            hint(f"note: workflow {workflow.name!r} declares no parameter {name!r}{meant}")
