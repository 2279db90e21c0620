"""The page of a mesh, served by another process for as long as a node runs (`meshflow node --web`)."""

import os
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from importlib.util import find_spec
from typing import TYPE_CHECKING

from meshflow.cli.base import _options
from meshflow.errors import UsageError
from meshflow.system import pinned_code

if TYPE_CHECKING:
    from meshflow.node.serve import NodeOptions

PORT = 8420


def check_packages() -> None:
    """Raises:
    UsageError: the packages for the page are not installed.
    """
    for name in ("prometheus_client", "starlette", "uvicorn"):
        if find_spec(name) is None:
            from meshflow.system.extras import install_advice

            raise UsageError(f"the dashboard needs the extra 'web' (no module named {name!r}); {install_advice('web')}")


@contextmanager
def serve_page(node: "NodeOptions", port: int, log_format: str) -> Iterator[None]:
    """Serve the page for this computer alone, until the block or this process ends."""
    settings = {"MESHFLOW_MESH__NAME": node.mesh, "MESHFLOW_MESH__KEY_FILE": node.key_file or ""}
    options = {**_options(), "log-format": log_format}
    given = [text for name, value in options.items() for text in (f"--{name}", value)]
    page = subprocess.Popen(
        pinned_code.command("from meshflow.cli import main; main()", "web", "--until-eof", "--port", str(port), *given),
        stdin=subprocess.PIPE,
        env={**os.environ, **{name: text for name, text in settings.items() if text}},
        start_new_session=True,  # Ctrl-C is for the node. The page still shows its last tasks.
    )
    try:
        yield
    finally:
        page.terminate()
        page.communicate()
