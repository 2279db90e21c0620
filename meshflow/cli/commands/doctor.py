"""`meshflow doctor`: tries what people get wrong with several hosts."""

import click

from meshflow.cli.base import command, echo, load_config, mesh_options, output_option
from meshflow.cli.output import one_line, print_json
from meshflow.client.documents import document, listing
from meshflow.client.exit_codes import ExitCode


@command("doctor")
@click.argument("hosts", nargs=-1, metavar="[HOST]...")
@click.option("--folder", "folders", multiple=True, metavar="PATH", help="A folder that all hosts should share.")
@click.option(
    "--python", default="", metavar="PATH", help="Python executable on the HOSTs.  [default: the same as for `up`]"
)
@click.option(
    "--sample", type=click.IntRange(min=1), default=16, show_default=True, metavar="N", help="Number of nodes to check."
)
@output_option
@mesh_options
@click.pass_context
def doctor(
    ctx: click.Context, /, hosts: tuple[str, ...], folders: tuple[str, ...], python: str, sample: int, output: str
) -> None:
    """Check ports, addresses, versions, clocks, disks, shared folders and GPUs, and suggest fixes.

    Checks the mesh's nodes, or this host if there is no mesh, and any HOSTs that you name, over ssh. The exit code is
    11 if a problem is found.
    """
    from meshflow.config.host_lists import hosts_of
    from meshflow.core.findings import listed
    from meshflow.machines.doctor.checkup import Checkup
    from meshflow.system.extras import install_advice, missing_extras

    settings = load_config().settings
    report = Checkup(settings, hosts_of(hosts), folders, sample, python).run()
    if output == "json":
        found = (document("finding", None, code=f.code, text=f.text, remedy=f.remedy) for f in report.findings)
        print_json(
            document(
                "doctor",
                settings.mesh.name,
                has_mesh=report.has_mesh,
                checked=report.checked,
                unchecked=[{"name": name, "reason": reason} for name, reason in report.unchecked],
                routes=[{"node": r.node, "address": r.address, "from": [*r.sources]} for r in report.routes],
                missing_extras=missing_extras(),
                findings=listing("findings", found),
            )
        )
    else:
        for each in report.findings:
            echo(click.style("! ", fg="yellow") + one_line(each.text))
            echo(f"  to fix: {one_line(each.remedy)}")
        for route in report.routes:
            echo(one_line(f"{route.node} is reached at {route.address} by {listed(route.sources)}"))
        for member in report.distant:
            if member.via:
                echo(one_line(f"node {member.name} is reached via {report.names.get(member.via[0].node, 'a gateway')}"))
            if member.link:
                echo(
                    one_line(
                        f"node {member.name} has a slow link ({member.link}), and gets work only when that saves time"
                    )
                )
        for name, reason in report.unchecked:
            echo(one_line(f"? not checked: {name}: {reason}"))
        for extra in missing_extras():
            echo(f"the extra {extra!r} is not installed here; if you need it, {install_advice(extra)}")
        count = len(report.findings)
        checked = listed(report.checked or ["nothing"]) + ("" if report.has_mesh else ", without a mesh")
        echo(one_line(f"checked {checked}: {count or 'no'} finding{'' if count == 1 else 's'}"))
    ctx.exit(ExitCode.FINDINGS if report.findings else ExitCode.OK)
