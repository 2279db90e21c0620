"""What the script of a flow has set, and its tasks do not get."""

import pytest

from meshflow.flows.shipped_flow import ShippedFlow
from meshflow.models.workflow import Workflow


@pytest.mark.parametrize(
    ("line", "named"), [("os.environ['GAIN'] = '7'", "sets GAIN,"), ("random.seed(1)", "random,"), ("pass", None)]
)
def test_warning_names_it(tmp_path, caplog, line, named) -> None:
    script = tmp_path / "scan.py"
    script.write_text(f"import os, random\nfrom meshflow import workflow\n{line}\n@workflow\ndef scan(): pass\n")
    workflow = Workflow()
    workflow.load(str(script))
    ShippedFlow.of(workflow)
    assert named in caplog.text if named else not caplog.text
