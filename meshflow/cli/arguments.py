"""The common arguments of all commands that submit: a workflow and its arguments."""

import os
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any

import click

from meshflow.cli.base import stacked
from meshflow.cli.completion import workflows
from meshflow.config import amounts, durations
from meshflow.passwords import hide_passwords


class Quantity(click.ParamType):  # type: ignore[type-arg]  # Older versions of click take no argument.
    """The type of a flag whose value one of the readers in `config/` reads."""

    def __init__(self, name: str, reader: Callable[[Any], object]) -> None:
        self.name, self._reader = name, reader

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        """Seconds or bytes."""
        try:
            return self._reader(value)
        except ValueError as problem:
            self.fail(f"it is {value!r}, {problem}", param, ctx)


TIME = Quantity("time", durations.seconds)
POSITIVE_TIME = Quantity("time", durations.positive_seconds)
TIME_WITH_UNIT = Quantity("time", durations.seconds_with_unit)
MINUTES = Quantity("time", lambda value: durations.seconds(value) / (60 if durations.seconds_of(str(value)) else 1))
MEMORY = Quantity("size", amounts.memory_bytes)

timeout_option = click.option(
    "--timeout", type=Quantity("time", durations.wait_limit), help="Maximum time to wait, such as 90s or 10m."
)


_PARAMS = "meshflow.params"

params_option = click.option(
    "--params",
    multiple=True,
    type=click.Path(readable=False),
    metavar="[NAME=]FILE",
    expose_value=False,
    callback=lambda ctx, _, files: ctx.meta.update({_PARAMS: files}),
    help="Read arguments from a YAML, JSON or TOML file (repeatable). A.B=VALUE overrides one nested value.",
)
"""For commands that call `read_arguments`."""

workflow_arguments = stacked(
    click.argument("workflow", shell_complete=workflows),
    click.argument("pairs", nargs=-1, metavar="[NAME=VALUE]..."),
    click.option("--arg", "-a", "more", multiple=True, metavar="NAME=VALUE", help="A workflow argument."),
    params_option,
    click.option("-q", "--queue", default="workflow", show_default=True, help="Queue for the workflow run."),
)


keep_going_option = click.option(
    "--keep-going", is_flag=True, help="If a task fails, still run the tasks that do not depend on it."
)


environment_option = click.option(
    "--environment",
    metavar="FILE",
    help="Packages for the tasks: a requirements file, a conda .yml, a project folder, `here` (those installed"
    " here) or `node` (whatever each node has).",
)

trace_option = click.option(
    "--trace",
    is_flag=True,
    help="Run commands under strace, and treat every file they open or execute as a dependency.",
)
remake_option = click.option(
    "--remake",
    is_flag=True,
    help="Recompute cached results that were made with other versions of packages or programs.",
)


placement_options = stacked(
    click.option("--here", is_flag=True, help="Start every task in this folder, even if that makes the task fail."),
    click.option("--node-folder", is_flag=True, help="Start each task in its node's working directory."),
    click.option("--pool", metavar="NAME", help="Run the tasks only in this pool's jobs."),
)


def _offers(_: click.Context, __: click.Parameter, texts: tuple[str, ...]) -> tuple[str, ...]:
    words = tuple(word for text in texts for word in text.split(","))
    try:
        amounts.offered_amounts(words)
    except ValueError as problem:
        raise click.BadParameter(f"it is {','.join(words)!r}, {problem}") from None
    return words


file_option = click.option(
    "-O",
    "--output-file",
    type=click.Path(dir_okay=False, readable=False, path_type=Path),
    metavar="FILE",
    help="Write the result to a file: .csv, .xlsx, .json, .npy, .npz, .parquet, .png, .pkl, ...",
)

resource_options = stacked(
    click.option("--memory", type=MEMORY, help="Memory for tasks, such as 60GB.  [default: 90 %]"),
    click.option("--gpus", type=click.IntRange(min=0), metavar="N", help="GPUs for tasks.  [default: all]"),
    click.option(
        "--offers",
        multiple=True,
        metavar="NAME=N",
        callback=_offers,
        help="Offer N units of a named resource to tasks.",
    ),
)
"""For commands that start a node."""


def params_files() -> tuple[str, ...]:
    """The values of `--params` of the running command."""
    ctx = click.get_current_context(silent=True)
    return () if ctx is None else ctx.meta.get(_PARAMS, ())


def read_arguments(pairs: Iterable[str]) -> dict[str, Any]:
    """The arguments of the running command: those in the files of `--params`, and then `pairs`, which override them.

    Raises: as `parse_pairs` and `read_params`.
    """
    pairs = list(pairs)
    for word in pairs:
        if "=" not in word and word.rstrip("\r").lower().endswith((".yaml", ".yml", ".json", ".toml")):
            raise click.UsageError(
                hide_passwords(f"{word!r} is not of the form NAME=VALUE; for a parameter file, write --params {word}")
            )
    typed = parse_pairs(pairs)
    if not (files := params_files()):
        return typed
    from meshflow.config.parameter_files import CommandArguments

    return CommandArguments([_name_and_file(text.rstrip("\r")) for text in files], typed)


def _name_and_file(text: str) -> tuple[str, str]:
    name, separator, file = text.partition("=")
    return (name, file) if separator and "/" not in name and not os.path.exists(text) else ("", text)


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
