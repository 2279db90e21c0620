"""Which commands and scripts count as reading a variable that only the submitter's shell has."""

import pytest

from meshflow.dependencies import shell_variables
from meshflow.interpreter import misfit, submitter_shell
from meshflow.models import task_notes
from meshflow.protocol.profile import Profile


@pytest.mark.parametrize(
    ("command", "name", "script", "is_read"),
    [
        ("echo $LIMIT", "", "", True),
        ('LIMIT="${LIMIT:-1}"; echo $LIMIT', "", "", True),
        ("LIMIT=2; echo $LIMIT", "", "", False),
        ("for LIMIT in 1 2; do echo $LIMIT; done", "", "", False),
        (r"echo \$LIMIT $LIMITS $HOME", "", "", False),
        ("sh a.sh", "a.sh", "echo ${LIMIT}", True),
        ("Rscript a.R", "a.R", "Sys.getenv('LIMIT')", True),
        ("Rscript a.R", "a.R", "table$LIMIT", False),
        ("python a.py", "a.py", "LIMIT=int(os.environ['LIMIT'])", True),
        ("python a.py", "a.py", "os.environ['LIMIT'] = '1'", False),
        ("LIMIT=2 python a.py", "a.py", "os.getenv('LIMIT')", False),
    ],
)
def test_a_command_reads_the_variables_that_it_names(monkeypatch, tmp_path, command, name, script, is_read):
    monkeypatch.setattr(misfit, "node_name", "")
    monkeypatch.setenv("LIMIT", "5")
    monkeypatch.setattr(misfit, "profile", Profile(shell=submitter_shell.describe()).encoded())
    monkeypatch.delenv("LIMIT")
    (path := tmp_path / (name or "unused")).write_text(script)
    task_notes.take()
    shell_variables.note_command([command], [str(path)], ())
    assert [note.detail for note in task_notes.take()] == ["LIMIT"] * is_read
