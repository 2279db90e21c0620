"""The options of `meshflow node`, for commands that pass them on."""

import copy
from collections.abc import Collection, Mapping
from typing import Any

import click

from meshflow.cli.arguments import Quantity
from meshflow.cli.commands.node import node


def node_options(without: Collection[str], helps: Mapping[str, str]) -> list[click.Option]:
    """Copies that are checked in the same way, but keep their texts. `helps` replace those of `node`; an empty one
    hides its option."""

    def keeping_text(option: click.Option) -> click.Option:
        def check(ctx: click.Context, parameter: click.Parameter, value: Any) -> Any:
            converted = option.type_cast_value(ctx, value) if isinstance(option.type, Quantity) else value
            if option.callback is not None:
                option.callback(ctx, parameter, converted)
            return value

        kept = copy.copy(option)
        kept.callback, kept.help = check, helps.get(option.opts[-1], option.help)
        if isinstance(option.type, Quantity):
            kept.type, kept.metavar = click.STRING, option.type.name.upper()
        kept.hidden = not kept.help
        return kept

    return [
        keeping_text(each) for each in node.params if isinstance(each, click.Option) and each.opts[-1] not in without
    ]


def typed_options(ctx: click.Context, given: Mapping[str, Any]) -> list[tuple[str, str | None]]:
    """The long name and the value of each option in `given` that was typed. A flag has None."""
    typed: list[tuple[str, str | None]] = []
    for option in ctx.command.params:
        name = option.name or ""
        if name in given and ctx.get_parameter_source(name) is click.core.ParameterSource.COMMANDLINE:
            values = given[name] if option.multiple else [given[name]]
            typed += [(option.opts[-1], None if each is True else str(each)) for each in values]
    return typed
