"""`--log-format json` also holds for what ends a node before it runs."""

import json
from pathlib import Path

from tests.cli.conftest import Run


def test_startup_error_is_logged_as_json_line(run: Run, tmp_path: Path) -> None:
    (tmp_path / "meshflow.yml").write_text("node: {slotz: 1}")
    result = run("node", "--log-format", "json")
    line = json.loads(result.stderr)
    assert (line["level"], line["logger"], "slotz" in line["message"]) == ("error", "meshflow.node", True)
    assert result.exit_code == run("node").exit_code != 0
