"""`meshflow gc`: removes old data from the store."""

import os
import time
from typing import TYPE_CHECKING

import click

from meshflow.cli.arguments import TIME_WITH_UNIT
from meshflow.cli.base import (
    command,
    echo,
    hint,
    is_terminal,
    load_config,
    mesh_options,
    output_option,
    selected_user,
    user_options,
    yes_option,
)
from meshflow.cli.other_users import confirm_runs
from meshflow.cli.output import print_json
from meshflow.client.documents import document, instant, listing, run_document, size
from meshflow.protocol.records import RunRecord, State
from meshflow.system.platforms import IS_LINUX
from meshflow.volumes.volume import Volume

if TYPE_CHECKING:
    from meshflow.config.config import Config
    from meshflow.core.upkeep.cleaner import Rule

_FINAL = [state.value for state in State if state.is_final and state not in (State.LOST, State.SKIPPED)]
"""The possible final states of a workflow run. The other states are for tasks."""


def _states(ctx: click.Context, parameter: click.Parameter, value: str | None) -> tuple[State, ...]:
    words = [] if value is None else [word.strip() for word in value.split(",")]
    unknown = [word for word in words if word not in _FINAL]
    if unknown:
        raise click.BadParameter(f"no run ends as {unknown[0]!r}; expected {', '.join(_FINAL)}", ctx, parameter)
    return tuple(State(word) for word in words)


@command("gc")
@click.option(
    "--older-than",
    type=TIME_WITH_UNIT,
    metavar="AGE",
    help="Only runs that ended at least this long ago, such as 30d or 12h.",
)
@click.option("--keep", type=click.IntRange(min=0), metavar="N", help="Keep the newest N runs of each workflow.")
@click.option("--workflow", metavar="NAME", help="Only runs of this workflow.")
@click.option(
    "--state",
    "states",
    callback=_states,
    metavar="A,B",
    help="Only runs in these states: completed, failed, ...",
)
@click.option("--output-only", is_flag=True, help="Delete only the tasks' output.")
@click.option("--cache", is_flag=True, help="Delete all cached results of tasks and calls with cache=True.")
@click.option("--results", is_flag=True, help="Delete saved flow results instead of runs.")
@click.option(
    "--old-files", metavar="FOLDER|WORKFLOW", help="Delete the replaced files on these volumes instead of runs."
)
@click.option("--dry-run", is_flag=True, help="Show what would be deleted, without deleting it.")
@user_options
@yes_option
@output_option
@mesh_options
def gc(
    older_than: float | None,
    keep: int | None,
    workflow: str | None,
    states: tuple[State, ...],
    output_only: bool,
    cache: bool,
    results: bool,
    old_files: str | None,
    dry_run: bool,
    yes: bool,
    output: str,
) -> None:
    """Permanently delete finished runs, with their logs, results, data and output.

    Select runs with --older-than, --keep, or both; a run must then match both. Without these options no run is deleted,
    and unfinished runs are never deleted. The command also deletes orphaned data that an earlier gc found at least a
    day ago, and cached results (cache=True) that have not been used for 15 to 30 days.

    Environments on this host are deleted if they have not been used for 30 days, or for the time in --older-than.

    With --results, the options select saved flow results instead, by flow name and by when they were last saved.

    --old-files deletes the files in a volume's .meshflow/old, or only those replaced at least --older-than ago. These
    may include measured data that an output overwrote. It also deletes the remains of interrupted uploads that are at
    least a week old.

    The command works without a node. If it is interrupted, the next gc deletes the rest.
    """
    from meshflow.core.upkeep.cleaner import Rule

    user = selected_user()
    if user and (old_files is not None or results or cache):
        raise click.UsageError(
            "only runs have a user; --user and --mine do not go with --cache, --results or --old-files"
        )
    if old_files is not None:
        if keep is not None or workflow is not None or states or output_only or cache or results:
            raise click.UsageError("--old-files takes only --older-than and --dry-run; leave out the other options")
        _remove_old_files(old_files, older_than or 0.0, output, is_dry=dry_run)
        return
    if (
        older_than is None
        and keep is None
        and (workflow is not None or user or states or output_only or dry_run or results)
    ):
        raise click.UsageError(f"say which {'results' if results else 'runs'}: --older-than AGE, --keep N, or both")
    if results:
        if states or output_only or cache:
            raise click.UsageError("--state, --output-only and --cache do not apply to saved results; leave them out")
        _remove_results(workflow, older_than, keep, output, is_dry=dry_run)
        return
    now = time.time()
    ended_before = None if older_than is None else now - older_than
    rule = Rule(ended_before, keep, workflow, states, output_only, user)
    _remove_runs(rule, now, older_than, output, cache=cache, dry_run=dry_run, yes=yes)


def _remove_runs(
    rule: "Rule", now: float, older_than: float | None, output: str, *, cache: bool, dry_run: bool, yes: bool
) -> None:
    from meshflow.session.runs.gc import clean, connect_store

    output_only = rule.output_only
    lists_runs = dry_run or output == "json"
    removed: list[RunRecord] = []
    config = load_config()
    age_s = None if rule.workflow is not None or rule.user or rule.states or output_only else older_than
    if not (dry_run or yes) and is_terminal():
        _confirm(config, rule, now)
    environments = _remove_environments(config.settings.node.environments, age_s, output, is_dry=dry_run)
    with connect_store(config) as (perform, node_name):
        on_removed = removed.extend if lists_runs else lambda _: None
        cleaning = clean(perform, [rule], now, on_removed, is_dry=dry_run, clears_cache=cache)
    if output == "json":
        runs = [run_document(record, node_name) for record in removed]
        counts = {"run_count": cleaning.run_count, "row_count": cleaning.row_count, "size_bytes": cleaning.size_bytes}
        flags = {"is_dry_run": dry_run, "is_output_only": output_only}
        print_json(document("cleaning", None, **flags, **counts, runs=listing("runs", runs), environments=environments))
        return
    for record in removed:
        echo(f"{record.run}  {record.name}  {record.state.value}")
    what = "the output of " if output_only else ""
    runs_text = f"{what}{cleaning.run_count} run{'' if cleaning.run_count == 1 else 's'}"
    if dry_run:
        hint(f"would remove {runs_text}")
    else:
        echo(f"removed {runs_text}: {cleaning.row_count} rows, {size(cleaning.size_bytes)}")


def _confirm(config: "Config", rule: "Rule", now: float) -> None:
    from meshflow.session.runs.gc import clean, connect_store

    matching: list[RunRecord] = []
    with connect_store(config) as (perform, _):
        clean(perform, [rule], now, matching.extend, is_dry=True)
    confirm_runs("Remove the output anyway?" if rule.output_only else "Remove anyway?", matching, yes=False)


def _remove_environments(setting: str, age_s: float | None, output: str, *, is_dry: bool) -> list[str]:
    if not IS_LINUX:
        return []
    from meshflow.environments import places, upkeep

    root = places.root_of(setting)
    unused = upkeep.unused(root, upkeep.UNUSED_S if age_s is None else age_s)
    for each in unused:
        if output != "json":
            echo(f"{'would remove' if is_dry else 'removing'} the environment {each.name}: {size(each.size_bytes())}")
        if not is_dry:
            upkeep.remove(each)
    if not is_dry:
        upkeep.remove_unfinished(root)
    return [each.name for each in unused]


def _volumes_of(target: str) -> list[Volume]:
    from meshflow.client.resolver import prepare
    from meshflow.packing.bundles import Bundle

    if os.path.isdir(target):
        return [Volume("folder", os.path.abspath(target))]
    submission, found = prepare(load_config(), target, None), {}
    with submission.import_context():
        for dag in submission.dags.values():
            for task in (each for each in dag.spec.tasks if each.has_files):
                if volume := getattr(Bundle(dag.payloads[task.payload]).task(task.name), "volume", None):
                    found[volume.url] = volume
    return list(found.values())


def _remove_old_files(target: str, age_s: float, output: str, *, is_dry: bool) -> None:
    from meshflow.volumes.storage import Access, Storage

    items = []
    for volume in _volumes_of(target):
        storage = Storage(volume, Access.READ)
        old = [each for each in storage.old_versions() if not age_s or each.replaced_at <= time.time() - age_s]
        if not is_dry:
            storage.remove_versions({each.sha256 for each in old})
            storage.remove_drafts()
        size_bytes = sum(each.size for each in old)
        items.append(document("old_files", volume.url, file_count=len(old), size_bytes=size_bytes))
        if output != "json":
            what = f"{len(old)} replaced file{'' if len(old) == 1 else 's'} of {volume.url}"
            echo(f"{'would remove' if is_dry else 'removed'} {what}: {size(size_bytes)}")
    if output == "json":
        print_json(listing("old_files", items, is_dry_run=is_dry))
    elif not items:
        hint("the workflow has no volume")
    elif is_dry:
        hint("measured data that an output has replaced may be among them")


def _remove_results(flow: str | None, older_than: float | None, keep: int | None, output: str, *, is_dry: bool) -> None:
    from meshflow.flows.result_removal import remove_result_records
    from meshflow.session.runs.gc import clean, connect_store

    now = time.time()
    with connect_store(load_config()) as (perform, _):
        saved_before = None if older_than is None else now - older_than
        removed = remove_result_records(perform, flow, saved_before, keep, now, is_dry=is_dry)
        cleaning = clean(perform, [], now, lambda _: None, is_dry=is_dry)
    if output == "json":
        items = [document("saved_result", each.id, flow=each.name, saved_at=instant(each.used_at)) for each in removed]
        print_json(listing("saved_results", items, is_dry_run=is_dry, size_bytes=cleaning.size_bytes))
        return
    if is_dry:
        for each in removed:
            echo(f"{each.id}  {each.name}")
    text = f"{len(removed)} saved result{'' if len(removed) == 1 else 's'}"
    if is_dry:
        hint(f"would remove {text}")
    else:
        echo(f"removed {text}: {size(cleaning.size_bytes)}")
