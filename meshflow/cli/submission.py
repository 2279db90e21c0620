"""Packs the workflow that a command names, with the arguments on its command line."""

import difflib
from collections.abc import Iterable
from functools import partial
from importlib import import_module
from typing import TYPE_CHECKING, Any

from meshflow.cli.arguments import params_files, read_arguments
from meshflow.cli.base import hint, open_client
from meshflow.rare_collection import rarely_collected

if TYPE_CHECKING:
    from meshflow.config.config import Config
    from meshflow.models.workflow import Workflow
    from meshflow.packing.submission import Submission

_PRELOADED = ("meshflow.client.client", "meshflow.network.client_connection")
"""The modules that send a workflow. They are imported before the script, because the process then ends faster."""


def load_submission(
    config: "Config", workflow: str, pairs: Iterable[str], *, may_connect: bool = True, **options: Any
) -> "Submission":
    """The packed workflow. `may_connect`: it may be one that is registered in the mesh. `options` are for `prepare`.

    Raises: as `resolver.prepare`, and:
        click.UsageError: an argument is not of the form `name=value`.
    """
    arguments = read_arguments(pairs)
    from meshflow.client.resolver import prepare

    for name in _PRELOADED:
        import_module(name)
    rarely_collected.settle()
    connect = partial(open_client, config) if may_connect else None
    submission = prepare(config, workflow, arguments, on_load=_warn_of_mistakes, connect=connect, **options)
    if not params_files():
        return submission
    from meshflow.client.argument_sources import layers_of, with_sources

    return with_sources(submission, layers_of(arguments))


def _warn_of_mistakes(workflow: "Workflow") -> None:
    """Warn of a script without a workflow, and of arguments that a workflow does not declare, because they may be
    typing mistakes. Functions accept only their own arguments. Dags that are built by hand find all arguments in their
    document."""
    from meshflow.models.workflow import resolve_arguments

    if not workflow.dag_names:
        hint(f"note: {workflow.name!r} defines no workflow, so its run does nothing; is `@workflow` missing?")
    declared = [option.name for option in workflow.parameters]
    for name in (
        resolve_arguments(workflow.parameters, workflow.provided_arguments, has_dags=True) if workflow.dags else ()
    ):
        if name not in declared:
            close = difflib.get_close_matches(name, declared, 1)
            suggestion = f"; did you mean {close[0]!r}?" if close else ""
            hint(f"note: workflow {workflow.name!r} declares no parameter {name!r}{suggestion}")
