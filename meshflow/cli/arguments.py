"""The common arguments of all commands that submit: a workflow and its arguments."""

import re
from collections.abc import Callable, Iterable
from typing import Any, TypeVar

import click

from meshflow.cli.completion import workflows
from meshflow.passwords import hide_passwords

F = TypeVar("F", bound=Callable[..., Any])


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


keep_going_option = click.option(
    "--keep-going", is_flag=True, help="After a failure, finish all tasks that do not depend on it."
)


environment_option = click.option(
    "--environment",
    metavar="FILE",
    help="Packages for the tasks: a requirements file, a conda .yml, a folder, `here` (yours) or `node` (any).",
)

remake_option = click.option(
    "--remake", is_flag=True, help="Make kept results again that are of other versions of packages or programs."
)


def placement_options(function: F) -> F:
    """`[--here] [--pool NAME]`."""
    here = click.option("--here", is_flag=True, help="Start the tasks in this folder, not in those of their nodes.")
    return here(click.option("--pool", metavar="NAME", help="Run the tasks only in the jobs of this pool.")(function))


def resource_options(function: F) -> F:
    """`[--memory SIZE] [--gpus N] [--offers NAME=N]`, for commands that start a node."""
    for decorate in (
        click.option("--offers", multiple=True, metavar="NAME=N", callback=_offers, help="A named resource for tasks."),
        click.option("--gpus", type=click.IntRange(min=0), metavar="N", help="GPUs for tasks.  [default: all]"),
        click.option("--memory", metavar="SIZE", callback=_memory, help="Memory for tasks: 60GB.  [default: 90 %]"),
    ):
        function = decorate(function)
    return function


def duration(_: click.Context, __: click.Parameter, text: str | None) -> float | None:
    """The callback for an option that takes a time above 0. Returns its seconds."""
    from meshflow.config.durations import EXPECTED, seconds_of

    if text is not None and not seconds_of(text):
        raise click.BadParameter(f"it is {text!r}, expected {EXPECTED}")
    return None if text is None else seconds_of(text)


def job_time(ctx: click.Context, option: click.Parameter, text: str | None) -> float | None:
    """The same for the time of a batch job, which may have one of Slurm's forms. `8:00` is refused, because Slurm takes
    it for minutes, and people for hours."""
    found = re.fullmatch(r"(\d+)-(\d+)(?::(\d+)(?::(\d+))?)?|(\d+):(\d+):(\d+)", text or "")
    parts = zip(found.groups(), "dhmshms", strict=True) if found else ()
    return duration(ctx, option, "".join(count + unit for count, unit in parts if count) or text)


def _memory(_: click.Context, __: click.Parameter, text: str | None) -> int | None:
    from meshflow.config.amounts import memory_bytes

    try:
        return None if text is None else memory_bytes(text)
    except ValueError as problem:
        raise click.BadParameter(f"it is {text!r}, {problem}") from None


def _offers(_: click.Context, __: click.Parameter, texts: tuple[str, ...]) -> tuple[str, ...]:
    from meshflow.config.amounts import offered_amounts

    words = tuple(word for text in texts for word in text.split(","))
    try:
        offered_amounts(words)
    except ValueError as problem:
        raise click.BadParameter(f"it is {','.join(words)!r}, {problem}") from None
    return words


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
