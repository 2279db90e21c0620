"""The table of commands, and the functions that find and run them and report their errors.

Each command has its own file, which `COMMANDS` names, and which is imported when the command is called. The help shows
the texts of the table, so it needs no imports.
"""

import os
import signal
from importlib import import_module
from typing import TYPE_CHECKING, NamedTuple

import click

from meshflow.system.platforms import IS_LINUX, NeedsLinux
from meshflow.version import __version__

if TYPE_CHECKING:
    from click.shell_completion import CompletionItem

CONTEXT_SETTINGS = {"help_option_names": ["-h", "--help"], "max_content_width": 100}


class Entry(NamedTuple):
    """A command: its place (`module:attribute` in `commands/`), its line in the help, and its section there."""

    place: str
    help: str
    section: str
    """Empty: the command is not shown in the help, because it is Lightflow's spelling."""


START, WORK, SEE, SETUP = "Start here", "Work", "Inspect", "Set up"

COMMANDS = {
    "run": Entry("run:run", "Run a workflow and print its result. No node is needed.", START),
    "demo": Entry("demo:demo", "Start three nodes, run a workflow on them, and stop them.", START),
    "node": Entry("node:node", "Run a node of the mesh in this terminal.", START),
    "up": Entry("up:up", "Start nodes on other machines, over ssh or in batch jobs.", START),
    "down": Entry("up:down", "Stop the nodes that `up` started, and clean up their hosts.", START),
    "submit": Entry("submit:submit", "Submit a workflow to the mesh.", WORK),
    "register": Entry("register:register", "Save a workflow in the mesh, to submit it later without its files.", WORK),
    "unregister": Entry("register:unregister", "Remove a registered workflow.", WORK),
    "schedule": Entry("schedule:schedule", "Run workflows on a cron schedule, or when files arrive.", WORK),
    "limits": Entry("limits:limits", "Limit concurrent access to a service, or its request rate.", WORK),
    "retry": Entry("retry:retry", "Rerun a run's failed and changed tasks, as a new run.", WORK),
    "debug": Entry("debug:debug", "Run one task of a run here, in a debugger, a profiler or a shell.", WORK),
    "stop": Entry("stop:stop", "Stop runs (running tasks finish), or drain nodes.", WORK),
    "send": Entry("send:send", "Send a value to a waiting run.", WORK),
    "pause": Entry("pause:pause", "Pause runs (running tasks finish).", WORK),
    "resume": Entry("pause:resume", "Resume paused runs.", WORK),
    "cancel": Entry("stop:cancel", "Cancel runs, and kill their running tasks.", WORK),
    "gc": Entry("gc:gc", "Delete old runs, their output, and orphaned data.", WORK),
    "status": Entry("status:status", "Show the mesh, or one run in detail.", SEE),
    "runs": Entry("runs:runs", "Find runs by their arguments, or by a file they wrote or read.", SEE),
    "diff": Entry("diff:diff", "Compare two runs.", SEE),
    "top": Entry("top:top", "Show a live, full-screen view of runs and nodes.", SEE),
    "explain": Entry("explain:explain", "Explain why a run or task is waiting or failed, and what to do.", SEE),
    "nodes": Entry("nodes:nodes", "List the nodes and what they are running.", SEE),
    "logs": Entry("logs:logs", "Show the output of a run's tasks.", SEE),
    "web": Entry("web:web", "Serve the dashboard, to follow and submit runs.", SEE),
    "report": Entry("report:report", "Write a self-contained HTML report of a run.", SEE),
    "result": Entry("result:result", "Print the result of a run or of one of its tasks.", SEE),
    "files": Entry("files:files", "List or download a run's output files.", SEE),
    "graph": Entry("graph:graph", "Show the task graph of a workflow or run.", SEE),
    "timeline": Entry("timeline:timeline", "Show when and where a run's tasks ran.", SEE),
    "events": Entry("events:events", "Show the events of runs and tasks.", SEE),
    "workflows": Entry("workflows:workflows", "List the workflows that you can submit from here.", SEE),
    "config": Entry("configuration:config", "Show settings; write a settings file or the examples.", SETUP),
    "key": Entry("key:key", "Show, share or rotate the mesh key.", SETUP),
    "store": Entry("store:store", "Back up, restore or replicate the store.", SETUP),
    "environments": Entry("environments:environments", "List this host's environments, or build one.", SETUP),
    "rebind": Entry("rebind:rebind", "Use another host's copy of a folder whose host is gone.", SETUP),
    "deploy": Entry("deploy:deploy", "Print a systemd, Kubernetes or Slurm file that starts nodes.", SETUP),
    "doctor": Entry("doctor:doctor", "Check the hosts' ports, versions, clocks, disks and folders.", SETUP),
    "version": Entry("about:version", "Show the version.", SETUP),
    "help": Entry("about:help_", "Show help for a command, or for exit-codes, json, reasons or refs.", SETUP),
    "chaos": Entry("chaos:chaos", "Inject faults into a test mesh, and check that no run is lost.", SETUP),
    "ext": Entry("ext:ext", "Run an extension's command.", SETUP),
    "workflow": Entry("lightflow:workflow", "Lightflow's spelling of workflows, submit, stop and status.", ""),
    "worker": Entry("lightflow:worker", "Lightflow's spelling of node, stop and nodes.", ""),
    "monitor": Entry("lightflow:monitor", "Lightflow's spelling of events --follow.", ""),
}

LINUX_ONLY = ("demo", "node", "up", "down", "debug", "key", "store", "environments", "deploy", "doctor", "chaos")
"""The commands that start nodes or tasks, or work with the files of a host."""


class Commands(click.Group):
    """The group of all commands, imported one by one."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Read the options before the command."""
        try:
            return super().parse_args(ctx, args)
        except click.NoSuchOption as problem:
            from meshflow.cli.base import explain_mesh_option

            explain_mesh_option(problem)
            raise

    def list_commands(self, ctx: click.Context) -> list[str]:
        """The names that help shows."""
        return [name for name, entry in COMMANDS.items() if entry.section]

    def shell_complete(self, ctx: click.Context, incomplete: str) -> "list[CompletionItem]":
        """The commands from the table alone, and the options."""
        from click.shell_completion import CompletionItem

        names = [name for name in self.list_commands(ctx) if name.startswith(incomplete)]
        options = click.Command.shell_complete(self, ctx, incomplete)
        return [*(CompletionItem(name, help=COMMANDS[name].help) for name in names), *options]

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        """The command of that name. It comes from MeshFlow or from an extension (entry point `meshflow.commands`)."""
        entry = COMMANDS.get(cmd_name)
        if entry is None:
            return _plugin(cmd_name)
        if cmd_name in LINUX_ONLY and not IS_LINUX:
            return _refusal(cmd_name)
        module, _, attribute = entry.place.partition(":")
        command: click.Command = getattr(import_module(f"meshflow.cli.commands.{module}"), attribute)
        return command

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        """Find the command, or suggest the name that was probably meant."""
        name = args[0]
        if self.get_command(ctx, name) is None and not name.startswith("-"):
            import difflib

            close = difflib.get_close_matches(name, self.list_commands(ctx), 1)
            hint = f"did you mean {close[0]!r}?" if close else "list them: meshflow --help"
            ctx.fail(f"no command {name!r}; {hint}")
        return super().resolve_command(ctx, args)

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """The commands by section, from the table alone."""
        for section in (START, WORK, SEE, SETUP):
            with formatter.section(section):
                formatter.write_dl([(name, entry.help) for name, entry in COMMANDS.items() if entry.section == section])


def _refusal(name: str) -> click.Command:
    from meshflow.cli.base import Command

    def refuse() -> None:
        raise NeedsLinux(f"`meshflow {name}`")

    anything = {**CONTEXT_SETTINGS, "ignore_unknown_options": True, "allow_extra_args": True}
    return Command(name, anything, refuse, help=f"{COMMANDS[name].help} This needs Linux.")


def _plugin(name: str) -> click.Command | None:
    from importlib.metadata import entry_points

    for point in entry_points(group="meshflow.commands", name=name):
        command = point.load()
        if isinstance(command, click.Command):
            return command
    return None


@click.group(cls=Commands, context_settings=CONTEXT_SETTINGS)
@click.option("-c", "--config", metavar="FILE", help="Settings file to use.")
@click.option("--connect", metavar="HOST:PORT", help="Connect to this node, or to ssh://HOST, instead of a local node.")
@click.option("-n", "--no-color", is_flag=True, help="Disable colored output.")
@click.version_option(__version__, "-V", "--version", message="MeshFlow, version %(version)s")
@click.pass_context
def cli(ctx: click.Context, config: str | None, connect: str | None, no_color: bool) -> None:
    """Workflows on any number of machines, without a server.

    \b
      meshflow run simple          run an example; nothing else is needed
      meshflow node                start a node; repeat this in other terminals
      meshflow submit simple -f    run the example on these nodes, and follow it
    """
    if signal.getsignal(signal.SIGINT) is signal.SIG_DFL:
        signal.signal(signal.SIGINT, signal.default_int_handler)
    ctx.ensure_object(dict).update(config=config, connect=connect)
    if no_color or os.environ.get("NO_COLOR"):
        ctx.color = False
