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
    for read in shell_variables.read_by([command], [str(path)], "."):
        shell_variables.note_read(read)
    assert [note.detail for note in task_notes.take()] == ["LIMIT"] * is_read


@pytest.mark.parametrize(
    ("classes", "expected"),
    [
        ("class S(BaseSettings):\n limit: int = 1\n unset: int = 1", ["LIMIT"]),
        ("class S(BaseSettings, env_prefix='my_'):\n gain: int\n limit: int", ["MY_GAIN"]),
        ("class S(BaseSettings):\n gain: int\n model_config = SettingsConfigDict(env_prefix='MY_')", ["MY_GAIN"]),
        ("P = 'my_'\nclass S(ps.BaseSettings):\n model_config = {'env_prefix': P}\n gain: int", ["MY_GAIN"]),
        ("class S(BaseSettings):\n gain: int\n class Config:\n  env_prefix = 'my_'", ["MY_GAIN"]),
        ("class B(BaseSettings, env_prefix='my_'): pass\nclass S(B):\n gain: int", ["MY_GAIN"]),
        ("class S(BaseSettings, env_prefix='my_'):\n gain: int = Field(1, alias='limit')", ["LIMIT"]),
        ("class S(BaseSettings):\n a: Annotated[int, Field(validation_alias=AliasChoices('b', 'LIMIT'))]", ["LIMIT"]),
        ("class S(BaseSettings, case_sensitive=True):\n limit: int", []),
        ("class S(BaseSettings):\n limit: ClassVar[int] = 1\nclass M(BaseModel):\n my_gain: int", []),
        ("class M(BaseModel):\n gain: int\nclass S(BaseSettings, env_nested_delimiter='_'):\n my: M", ["MY_GAIN"]),
        ("class S(BaseSettings", []),
    ],
)
def test_a_script_reads_the_variables_of_its_settings_classes(monkeypatch, tmp_path, classes, expected):
    monkeypatch.setattr(misfit, "node_name", "")
    with monkeypatch.context() as shell:
        shell.setenv("LIMIT", "5")
        shell.setenv("MY_GAIN", "7")
        monkeypatch.setattr(misfit, "profile", Profile(shell=submitter_shell.describe()).encoded())
    (tmp_path / "a.py").write_text(classes)
    task_notes.take()
    for read in shell_variables.read_by(["python a.py"], [str(tmp_path / "a.py")], "."):
        shell_variables.note_read(read)
    assert [note.detail for note in task_notes.take()] == expected
