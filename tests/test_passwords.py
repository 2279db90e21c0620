"""Passwords in URLs and connection strings are hidden, and other texts stay as they are."""

import time

import pytest
from click.testing import CliRunner

from meshflow.cli.commands.workflows import workflows
from meshflow.errors import WorkflowArgumentError
from meshflow.ids import RunId
from meshflow.labels import label_of, without_secrets
from meshflow.models.parameters import JsonText, Option, Parameters
from meshflow.passwords import hide_in_code, hide_passwords, without_passwords
from meshflow.processes.runner.failures import describe
from meshflow.protocol.requests import WriteOutput
from meshflow.views.output import LineAssembler
from meshflow.web.parts import parts_of

ODD = [
    "plain",
    "p@ss",
    "a/b",
    "a#b?c",
    "a:b",
    "1234",
    "12#4",
    "it's",
    'a"b',
    "two words",
    "p@s/s@x",
    "ä%40",
    "@a",
    "a@",
]


@pytest.mark.parametrize("password", ODD)
@pytest.mark.parametrize(
    "text",
    [
        "postgresql://lab:{}@db/scans",
        "cannot reach 'redis://:{}@10.0.0.1:6379/0', ask me@lab.example",
        '{{"a":"mysql+pymysql://me@lab:{0}@db.example","b":"amqp://u:{0}@[::1]:5672","c":"me@lab"}}',
        "git+https://me:{}@git.example/fits.git@v2",
        "mongodb://a:{0}@h1:1,h2:2/x,ftp://b:{0}@h3",
    ],
)
def test_the_password_of_a_login_is_hidden(text, password):
    assert hide_passwords(text.format(password)) == text.format("***") == hide_passwords(text.format("***"))


@pytest.mark.parametrize(
    "text",
    [
        "https://h/a?sample=S41&access_token={}&page=2",
        "https://h/a?X-Amz-Signature={0}&sig={0} failed",
        "https://h/a?key={0}",
        "https://{}@git.example/a",
        "jdbc:postgresql://h/db?user=me&password={}",
        "host=db user=me password={} dbname=scans",
        "host=db password='{0}' dbname=scans",
        "Driver=x;UID=me;PWD={};Database=d",
        "db=me:{}@tcp(db:3306)/scans",
        "jdbc:oracle:thin:me/{}@//db:1521/x",
        'connect(user="me", password="{}")',
        "mssql+pyodbc:///?odbc_connect=UID%3Dme%3BPWD%3D{}%3BDatabase%3Dd",
        "https://h/go?to=db%3A%2F%2Fme%3A{}%40host",
        "https://h/back#access_token={}&expires_in=60",
        r'"https:\/\/me:{}@h.example\/a@b"',
        "azure://app:{}?tenantId=t",
        "0  postgresql://lab:{}...",
        "host = db password = {} dbname = scans",
        "smb://LAB;me:{}@nas/a",
        "posted to https://hooks.slack.com/services/{} at noon",
        "https://discord.com/api/webhooks/{}",
        "https://lab.webhook.office.com/webhookb2/{}",
        "{{'Authorization': 'Bearer {}'}}",
    ],
)
def test_tokens_and_fields_of_connection_strings_are_hidden(text):
    assert hide_passwords(text.format("s3cr3t-" * 4)) == text.format("***") == hide_passwords(text.format("***"))


@pytest.mark.parametrize(
    "text",
    [
        "http://host:8080/@last?mail=me@lab.example",
        "http://host:8080 belongs to me@lab.example",
        "http://[::1]:80/a@b",
        "sftp://me@host:22/data/a@2x.png",
        "ssh://git@host/a git@host:a/b.git mailto:me@lab.example/",
        "docker://python:3.12@sha256:ab python:3.12@sha256:12",
        "https://h/a?key=S41&tokens=3&author=me",
        "PWD=/home/me",
        'f"db://{user}:{password}@{host}"',
        'connect(password=password, a=1); f(password=os.environ["P"]); g(password=None)',
        "if password==other:",
        "http://lab,12:30,ann@lab.example https://lab;12:30;ann@lab.example s3://lab,12:30,ann@lab.example",
        "http://lab:8080,ann@lab.example",
        "connecting to http://lab:8080... or http://lab:{port}?a=1",
        "https://h/a?key=temperature&b=1 https://h/a?key=Scan41/a.csv",
        "password = other",
        "Bearer bonds, and f'Bearer {token}'",
    ],
)
def test_text_without_secrets_is_unchanged(text):
    assert hide_passwords(text) == text


@pytest.mark.slow
@pytest.mark.parametrize(
    "piece", ["://", "a://a:", "a:", "a", "@", "@a.", "?a", "password=", "password='", "password={", " a:b", ",a", "1"]
)
def test_hide_passwords_runs_in_linear_time(piece):
    began = time.process_time()
    for start in ("", "x://u:", "x://u:p@", "password="):
        hide_passwords(f"=@ {start}{piece * (100_000 // len(piece))}")
    assert time.process_time() - began < 3


def test_constants_with_the_name_of_a_secret_are_hidden_in_code():
    code = 'TOKEN = "{0}"\nenviron["API_KEY"] = "{0}"\nlogin = {{"password": "{0}"}}\nf(token, "a")\ntoken == "b"'
    assert hide_in_code(code.format("it's")) == code.format("***")


def test_passwords_are_hidden_in_nested_values():
    assert without_passwords({"a": [("x://u:p@h", 1.5)], "b": None}) == {"a": [("x://u:***@h", 1.5)], "b": None}


def test_truncated_failure_reason_leaks_no_password():
    try:
        raise ConnectionError(" ".join(["db://lab:sesame@host"] * 5000)) from OSError("db://lab:sesame@host")
    except ConnectionError as problem:
        reason = describe(problem)
    assert "db://lab:***@host" in reason
    assert ":s" not in reason
    assert "e@" not in reason


def test_password_split_across_output_chunks_is_hidden():
    pieces = [(0, b"to db://lab:ses"), (15, b"ame@host\n")]
    chunks = [WriteOutput(RunId(f"{'1' * 24}/a:1"), "fit", 1, "stdout", at, data, 1.0) for at, data in pieces]
    assert [line.text for line in LineAssembler().accept(chunks)] == ["to db://lab:***@host"]


@pytest.mark.parametrize(
    "code",
    [
        'API_TOKEN = """{}"""\nn = "1"',
        "PASSWORD: Final[str] = (\n    '{0}'\n    '{0}'\n)",
        'SECRET = """{0}\n{0}\n{0}"""',
        'DB_PASS = "{}"; low_pass = "butter"; max_token = 512',
        "def fit(db_password: int = {}, n: int = 3): ...",
    ],
)
def test_constants_are_hidden_however_they_are_written(code):
    assert hide_in_code(code.format("4711")) == code.format("***") == hide_in_code(code.format("***"))


def test_url_password_split_across_string_literals_is_hidden():
    assert hide_in_code('U = ("db://lab:"\n  "sesame@host")') == 'U = ("db://lab:***@host"\n  "")'
    assert hide_in_code('U = "http://host" "/a"') == 'U = "http://host" "/a"'


def test_short_key_in_url_query_is_hidden():
    assert hide_passwords("https://h/a?key=X7f9Qa&n=1") == "https://h/a?key=***&n=1"


def test_numbers_under_the_name_of_a_secret_are_hidden():
    given = {"db_password": 4711, "max_token": 512, "use_token": True, "high_pass": 20}
    assert without_secrets(given) == given | {"db_password": "***"}
    assert label_of(given) == "db_password=*** max_token=512 use_token=True high_pass=20"


@pytest.mark.parametrize("output", [[], ["-o", "json"]])
def test_defaults_are_listed_without_secrets(tmp_path, output):
    (tmp_path / "fit.py").write_text(
        "from meshflow import workflow\n@workflow\n"
        "def fit(db='db://lab:sesame@host', token='sesame', mirrors=('db://lab:sesame@b',), login={'pwd': 'sesame'}):\n"
        "    pass\n"
    )
    shown = CliRunner().invoke(workflows, [str(tmp_path / "fit.py"), *output]).output
    assert shown.count("***") == 4
    assert "sesame" not in shown


def test_submitting_masked_default_uses_real_default():
    true = {"db": "db://lab:sesame@host", "password": 4711, "mirrors": ["db://lab:sesame@b"], "stars": "*"}
    options = Parameters(Option(name, value, type=type(value)) for name, value in true.items())
    shown = {"db": "db://lab:***@host", "password": "***", "mirrors": JsonText(["db://lab:***@b"]), "stars": "***"}
    assert options.consolidate(shown) == true | {"stars": "***"}
    with pytest.raises(WorkflowArgumentError, match="'db' has \\*\\*\\* in the place of a password"):
        options.consolidate({"db": "db://lab:***@other"})


def test_the_page_hides_an_entry_with_the_name_of_a_secret():
    assert parts_of({"password": "sesame", "n": 1})[0]["rows"] == [["password", "***"], ["n", "1"]]
