"""The process in which the server of the page imports workflows and unpickles results; see `web/worker.py`."""

import io
import json
import os
import sys
from collections.abc import Mapping
from contextlib import redirect_stdout
from typing import Any, BinaryIO

import click

from meshflow.cli.base import command, mesh_options, open_reader
from meshflow.client.documents import Document, run_document
from meshflow.errors import UsageError
from meshflow.strict_json import dumps
from meshflow.system.users import acting_as
from meshflow.web.attachments import attachment
from meshflow.web.problems import describe_error

_JSON = {"Content-Type": "application/json"}


@command("page-values")
@click.argument("descriptor", type=int)
@mesh_options
def main(descriptor: int) -> None:
    """Answer the request on stdin. The body of the answer goes to the file with this descriptor."""
    request = json.load(sys.stdin.buffer)
    with open(os.dup(1), "w", encoding="ascii") as head, open(descriptor, "wb") as body:
        os.dup2(2, 1)  # Modules of users may print when they are imported.
        try:
            with acting_as(request.get("user", "")):
                status, headers = 200, _answer(request, body)
        except (Exception, SystemExit) as problem:  # Code of users may raise anything.
            (content, status), headers = describe_error(problem), _JSON
            body.seek(0)
            body.truncate()
            body.write(dumps(content).encode())
        body.flush()
        print("", json.dumps([status, headers]), sep="\n", file=head)


def _answer(request: Mapping[str, Any], body: BinaryIO) -> Mapping[str, str]:
    """Write the body. Returns the headers."""
    match request["action"]:
        case "workflows":
            from meshflow.cli.commands.workflows import workflows

            with redirect_stdout(text := io.TextIOWrapper(body, "utf-8")):
                try:
                    click.get_current_context().invoke(workflows, output="json")
                finally:
                    text.detach()
        case "report":
            from meshflow.web.report import file_name, report

            with open_reader() as client:
                run = client._run_anywhere(request["run"])
                body.write(report(client, run).encode())
            return attachment(file_name(run), "text/html; charset=utf-8")
        case "download":
            from meshflow.web.artifacts import download

            with open_reader() as client:
                return attachment(download(client, client._run_anywhere(request["run"]), request["query"], body))
        case _:
            content = _document(request)
            body.write(dumps(content).encode())
            if content.get("may_change"):
                return _JSON | {"Cache-Control": "no-store"}
    return _JSON


def _document(request: Mapping[str, Any]) -> Document:
    from meshflow.models.parameters import JsonText

    given = request.get("arguments", {}).items()
    arguments = {name: value if isinstance(value, str) else JsonText(value) for name, value in given}
    if request["action"] == "submit":
        with open_reader() as client:
            run = client.submit(
                request["workflow"],
                arguments,
                id=request.get("id"),
                priority=request.get("priority", 0),
                node_folder=True,
            )
            return run_document(run.record, client.mesh.node_name)
    with open_reader() as client:
        run = client._run_anywhere(request["run"])
        match request["action"]:
            case "retry":
                if run.record.foreground and client.mesh.is_offline:
                    raise UsageError(f"no node is up; to retry this run, type in a terminal: meshflow retry {run.id}")
                planned = run.plan_retry(arguments)
                if request["dry_run"]:
                    return planned.document()
                return run_document(planned.start().record, client.mesh.node_name)
            case "result":
                from meshflow.cli.results import result_document, rows_document
                from meshflow.session.runs.return_values import load_result, load_rows

                if request["rows"]:
                    return rows_document(load_rows(run, request["task"]))
                return result_document(run.id, request["task"], load_result(run, request["task"]))
            case "made":
                from meshflow.web.artifacts import list_artifacts

                return list_artifacts(client, run.view(), request["task"])
    raise UsageError(f"there is no action {request['action']!r}")
