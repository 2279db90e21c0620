"""Where settings come from, and what is said when they are wrong."""

import sys
from pathlib import Path

import pytest

from meshflow.config import expand_env_var  # As in Lightflow.
from meshflow.config.config import Config, smtp_url, store_url, workflow_folders
from meshflow.config.redaction import redact
from meshflow.config.settings import Settings, StoreSettings
from meshflow.core.upkeep.retention import RetentionSettings
from meshflow.errors import ConfigFieldError, ConfigLoadError
from meshflow.workers import node_options


@pytest.fixture(autouse=True)
def home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A home and a current folder of the test's own, and no variables of ours."""
    import os

    for name in os.environ:
        if name.startswith(("MESHFLOW_", "LIGHTFLOW_")):
            monkeypatch.delenv(name)
    home = tmp_path / "home"
    home.mkdir()
    monkeypatch.setenv("HOME", str(home))
    monkeypatch.delenv("XDG_CONFIG_HOME", raising=False)
    work = tmp_path / "work"
    work.mkdir()
    monkeypatch.chdir(work)
    monkeypatch.setattr(sys, "path", list(sys.path))
    return home


def loaded(text: str, name: str = "meshflow.yml") -> Config:
    Path(name).write_text(text)
    return Config.from_file(None)


# --- files ---


def test_no_file_is_needed() -> None:
    assert Config.from_file(None, strict=False).settings == Settings()


def test_strict_load_without_file_raises_and_lists_searched_names() -> None:
    with pytest.raises(ConfigLoadError, match=r"looked for meshflow\.yml, meshflow\.cfg, lightflow\.cfg"):
        Config.from_file(None)


def test_default_config_text_loads_as_default_settings() -> None:
    config = loaded(Config.default())
    assert config.settings == Settings()


def test_files_are_looked_for_in_order(home: Path) -> None:
    places = [home / "lightflow.cfg", home / "meshflow.cfg", home / ".config" / "meshflow" / "meshflow.yml"]
    places += [Path("lightflow.cfg"), Path("meshflow.cfg"), Path("meshflow.yml")]
    for number, path in enumerate(places):
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(f"node: {{slots: {number + 1}}}")
        assert Config.from_file(None).settings.node.slots == number + 1


@pytest.mark.parametrize("variable", ["MESHFLOW_CONFIG", "LIGHTFLOW_CONFIG"])
def test_environment_variable_selects_config_file_which_must_exist(
    variable: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    Path("mine.yml").write_text("node: {slots: 3}")
    monkeypatch.setenv("WHERE", "mine.yml")
    monkeypatch.setenv(variable, "$WHERE")
    assert Config.from_file(None).settings.node.slots == 3
    monkeypatch.setenv(variable, "gone.yml")
    with pytest.raises(ConfigLoadError, match=f"{variable} names 'gone.yml'"):
        Config.from_file(None, strict=False)


def test_a_named_file_that_does_not_exist_is_an_error() -> None:
    with pytest.raises(ConfigLoadError, match=r"'gone\.yml' cannot be read"):
        Config.from_file("gone.yml")


def test_relative_paths_resolve_against_config_file_folder(tmp_path: Path) -> None:
    folder = tmp_path / "project"
    (folder / "flows").mkdir(parents=True)
    (folder / "lib").mkdir()
    path = folder / "meshflow.yml"
    path.write_text("workflows: [flows]\nlibraries: [lib]\nmesh: {key_file: mesh.key}\nstore: {url: ./runs.sqlite}")
    config = Config.from_file(str(path))
    assert config.settings.workflows == (str(folder / "flows"),)
    assert config.libraries == [str(folder / "lib")]
    assert config.settings.mesh.key_file == str(folder / "mesh.key")
    assert config.settings.store.url == str(folder / "runs.sqlite")
    assert sys.path[-2:] == [str(folder / "flows"), str(folder / "lib")]


def test_lightflow_config_is_read_and_obsolete_sections_are_listed() -> None:
    Path("examples").mkdir()
    text = """
workflows: [./examples]
celery: {broker_url: 'redis://localhost:6379/0', worker_concurrency: 8}
signal: {host: localhost, port: 6379, password: null}
store: {host: localhost, port: 27017, database: lightflow, username: null, auth_mechanism: null}
graph: {workflow_polling_time: 0.5, dag_polling_time: 0.5}
cli: {time_format: '%H:%M'}
"""
    config = loaded(text, "lightflow.cfg")
    assert config.ignored_sections == ("celery", "signal", "graph")
    assert config.celery["worker_concurrency"] == config.settings.node.slots == 8
    assert config.signal["host"] == "localhost"
    assert config.cli["time_format"] == "%H:%M"
    assert config.data_store["database"] == "lightflow"
    assert config.workflow_polling_time == config.dag_polling_time == 0.5
    assert store_url(config.settings.store) == "mongodb://localhost:27017/lightflow"


def test_node_slots_override_celery_worker_concurrency() -> None:
    assert loaded("celery: {worker_concurrency: '4'}\nnode: {name: a}").settings.node.slots == 4
    assert loaded("celery: {worker_concurrency: 4}\nnode: {slots: 2}").settings.node.slots == 2
    assert loaded("celery: {worker_concurrency: null}").settings.node.slots == 0
    with pytest.raises(ConfigLoadError, match=r"line 1 \(celery.worker_concurrency\): 'node.slots' is 'many'"):
        loaded("celery: {worker_concurrency: many}")


def test_origin_is_tracked_for_nested_settings(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("MESHFLOW_EXTENSIONS__REST__PORT", "80")
    config = loaded("logging:\n  version: 1\nstore:\n  host: a\n  username: null\nextensions: {rest: {host: b}}")
    assert config.origin_of("logging.version").endswith("line 1")
    assert config.origin_of("store.host").endswith("line 4")
    assert config.origin_of("store.username") == config.origin_of("store.hos") == ""
    assert config.origin_of("extensions.rest").endswith("line 6, environment variable MESHFLOW_EXTENSIONS__REST__PORT")


# --- mistakes ---


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("node:\n  slots: 2\n  qeues: [task]", "line 3: unknown key 'qeues' in section 'node'; did you mean 'queues'?"),
        ("wrkflows: []", "line 1: unknown key 'wrkflows' at the top level; did you mean 'workflows'?"),
        ("zzz: 1", "line 1: unknown key 'zzz' at the top level; known keys are workflows, libraries"),
        ("node: 3", "line 1: 'node' is a section; got 3"),
        ("extensions: 3", "line 1: 'extensions' is a section; got 3"),
        ("\nnode: {slots: many}", "line 2: 'node.slots' is 'many'; expected a whole number from 0 on"),
        ("node: {slots: true}", "'node.slots' is True; expected a whole number"),
        ("node: {queues: []}", "'node.queues' is empty"),
        ("node: {queues: [1]}", r"'node.queues' is \[1\]; expected a list of texts"),
        ("mesh: {timeout_s: 0}", "'mesh.timeout_s' is 0, but must be above 0"),
        ("mesh: {timeout_s: .inf}", "'mesh.timeout_s' is inf, but must be a duration"),
        ("mesh: {name: 3}", "'mesh.name' is 3; expected text in quotes"),
        ("mesh: {name: “lab”}", "'mesh.name' is '“lab”'; expected text in plain quotes"),
        ("store: {password: 3}", r"'store.password' is '\*\*\*'; expected text in quotes"),
        ("extensions:\n  a:\n    b: 1\n    b: 2", "line 4: 'b' was set on line 3 already"),
        ("mesh: {preset: moon}", "'mesh.preset' is 'moon'; expected one of local, lan, wan"),
        ("workflows: [nowhere]", "line 1: 'workflows' lists .*nowhere', which is not a folder"),
        ("store: {url: 'mongodb://h', host: h}", "'store.url' excludes 'store.host'"),
        ("node: {slots: 1}\nnode: {slots: 2}", "line 2: 'node' was set on line 1 already"),
        ("node:\n  slots: 1\n  slots: 2", "line 3: 'node.slots' was set on line 2 already"),
        ("node: [1", "line 1: not valid YAML"),
        ("- just\n- a list", "expected `key: value` lines, got list"),
    ],
)
def test_config_error_names_its_location(text: str, message: str) -> None:
    with pytest.raises(ConfigLoadError, match=message):
        loaded(text)


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-16-le", "cp1252"])
def test_config_file_is_read_in_common_encodings(encoding: str) -> None:
    text = "# Größe\r\nnode:\r\n  name: Prüfstand\r\n  slots: '4'\r\n  queues: task, gpu\r\n"
    Path("meshflow.yml").write_bytes(text.encode(encoding))
    node = Config.from_file("meshflow.yml").settings.node
    assert (node.name, node.slots, node.queues) == ("Prüfstand", 4, ("task", "gpu"))


@pytest.mark.parametrize("name", ["meshflow.yaml", "meshflow.YML"])
def test_config_file_is_found_under_windows_style_names(name: str) -> None:
    Path(name).write_text("node: {name: 007}")
    assert Config.from_file(None).settings.node.name == "007"


def test_unknown_encoding_error_lists_tried_encodings() -> None:
    Path("meshflow.yml").write_bytes("node:\n  name: Prüfstand\n".encode("cp850"))
    with pytest.raises(ConfigLoadError, match=r"meshflow\.yml.* on line 2 it is neither in UTF-8 nor in Windows-1252"):
        Config.from_file("meshflow.yml")


def test_config_loads_without_home_directory(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("HOME")
    monkeypatch.setattr("os.path.expanduser", lambda path: path)  # As for a user without an entry in /etc/passwd.
    assert Config.from_file(None, strict=False).settings == Settings()
    assert loaded("node: {slots: 2}").settings.node.slots == 2


def test_an_empty_file_means_the_defaults() -> None:
    assert loaded("# nothing\n").settings == Settings()


def test_a_key_without_a_value_keeps_its_default() -> None:
    assert loaded("node:\n  slots:\nmesh:\n").settings == Settings()


# --- variables ---


def test_environment_variables_override_file(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("MESHFLOW_NODE__SLOTS", "4")
    monkeypatch.setenv("MESHFLOW_NODE__QUEUES", "task, gpu")
    monkeypatch.setenv("MESHFLOW_MESH__TIMEOUT_S", "1.5")
    monkeypatch.setenv("MESHFLOW_CONNECT", "lab1:4000\r")  # From a file that Windows has saved.
    monkeypatch.setenv("MESHFLOW_KEY_FILE", "~/k")
    config = loaded("node: {slots: 2, name: n}\nmesh: {connect: elsewhere:1}")
    assert (config.settings.node.slots, config.settings.node.queues) == (4, ("task", "gpu"))
    assert config.settings.node.name == "n"
    assert config.settings.mesh.connect == "lab1:4000"
    assert config.settings.mesh.timeout_s == 1.5
    assert config.settings.mesh.key_file.endswith("/home/k")
    assert config.origins["node.slots"] == "environment variable MESHFLOW_NODE__SLOTS"
    assert config.origins["node.name"].endswith("meshflow.yml line 1")


def test_single_underscore_variable_is_accepted_and_double_takes_precedence(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("MESHFLOW_MESH_NAME", "lab")
    monkeypatch.setenv("MESHFLOW_REDIS_SOCKET", "somewhere")
    assert Config.from_file(None, strict=False).settings.mesh.name == "lab"
    monkeypatch.setenv("MESHFLOW_MESH__NAME", "beamline")
    assert Config.from_file(None, strict=False).settings.mesh.name == "beamline"


def test_a_store_from_a_variable_replaces_the_one_of_the_file(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("MESHFLOW_STORE__URL", "mongodb://lab9/runs")
    assert store_url(loaded("store: {host: localhost, database: x}").settings.store) == "mongodb://lab9/runs"


def test_unknown_key_error_names_environment_variable(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("MESHFLOW_NODE__SLOTZ", "4")
    with pytest.raises(ConfigLoadError, match=r"variable MESHFLOW_NODE__SLOTZ: unknown key 'slotz'.*'slots'"):
        Config.from_file(None, strict=False)


def test_invalid_number_in_environment_variable_is_rejected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("MESHFLOW_NODE__SLOTS", "-1")
    with pytest.raises(ConfigLoadError, match=r"'node\.slots' is '-1'"):
        Config.from_file(None, strict=False)


def test_settings_of_extensions_can_be_given_by_variable(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("MESHFLOW_EXTENSIONS__REST__PORT", "8080")
    assert loaded("extensions: {rest: {host: h}}").extensions == {"rest": {"host": "h", "port": "8080"}}


def test_unrelated_meshflow_variables_are_ignored(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("MESHFLOW_RUNTIME_DIR", "/x")
    assert Config.from_file(None, strict=False).settings == Settings()


# --- Lightflow's class ---


def test_config_loads_from_dict_and_resets_to_default() -> None:
    config = Config()
    config.load_from_dict({"node": {"slots": 5}, "extensions": {"rest": {"port": 1}}})
    assert config.settings.node.slots == 5
    assert config.extensions == {"rest": {"port": 1}}
    assert config.to_dict()["node"]["slots"] == 5
    config.set_to_default()
    assert config.settings == Settings()


def test_non_numeric_polling_time_raises_on_access() -> None:
    config = loaded("graph: {dag_polling_time: soon}")
    assert config.workflow_polling_time == 0.0
    with pytest.raises(ConfigFieldError, match=r"'graph\.dag_polling_time' is 'soon'"):
        _ = config.dag_polling_time


def test_workflow_folders_are_those_of_the_current_folder_and_the_examples_come_last() -> None:
    Path("workflows").mkdir()
    folders = workflow_folders(Settings())
    assert folders[:2] == [Path.cwd() / "workflows", Path.cwd()]
    assert (folders[-1] / "simple.py").is_file()


# --- secrets and stores ---


def test_shown_config_hides_secrets() -> None:
    config = loaded(
        "store: {url: 'mongodb://user:sesame@lab9/runs'}\n"
        "celery: {broker_url: 'redis://:sesame@h'}\n"
        "signal: {password: sesame}\n"
        "extensions: {rest: {api_token: sesame, users: [{password: sesame}]}}\n"
    )
    shown = str(config.redacted())
    assert "sesame" not in shown
    assert "mongodb://user:***@lab9/runs" in shown


@pytest.mark.parametrize(
    ("store", "url"),
    [
        (StoreSettings(), ""),
        (StoreSettings(url="mongodb://h/d"), "mongodb://h/d"),
        (StoreSettings(url="mongodb://u@h1,h2/d", password="a b@"), "mongodb://u:a%20b%40@h1,h2/d"),
        (StoreSettings(url="mongodb://u:p@h/d", password="other"), "mongodb://u:p@h/d"),
        (StoreSettings(url="mongodb://h/d?appName=me@lab", password="other"), "mongodb://h/d?appName=me@lab"),
        (StoreSettings(host="h"), "mongodb://h:27017/lightflow"),
        (StoreSettings(database="d", port=1), "mongodb://localhost:1/d"),
        (
            StoreSettings(host="h", username="u/", password="p", auth_source="admin", connect_timeout=3000),
            "mongodb://u%2F:p@h:27017/lightflow?authSource=admin&serverSelectionTimeoutMS=3000",
        ),
    ],
)
def test_store_settings_combine_into_one_url(store: StoreSettings, url: str) -> None:
    assert store_url(store) == url


def test_store_password_is_read_from_password_file() -> None:
    Path("secret").write_text("sesame\n")
    config = loaded("store: {url: 'mongodb://u@h/d', password_file: secret}")
    assert store_url(config.settings.store) == "mongodb://u:sesame@h/d"
    assert "sesame" not in str(config.redacted())
    Path("secret").unlink()
    with pytest.raises(ConfigLoadError, match=r"'store\.password_file' cannot be read"):
        store_url(config.settings.store)


def test_variables_in_paths_are_expanded_also_within_variables(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("A", "$B/a")
    monkeypatch.setenv("B", "~/b")
    assert expand_env_var("$A").endswith("/home/b/a")
    monkeypatch.setenv("LOOP", "x$LOOP")
    assert expand_env_var("$LOOP").startswith("xx")


# --- retention ---


def test_retention_is_off_by_default() -> None:
    assert node_options(Config()).retention == RetentionSettings(None, None, None)


def test_retention_ages_are_parsed_with_units_into_node_options() -> None:
    config = loaded("retention: {runs: 30d, output: 1.5h, keep: 10}")
    assert node_options(config).retention == RetentionSettings(30 * 86400.0, 5400.0, 10)
    assert config.to_dict()["retention"] == {"runs": "30d", "output": "1.5h", "keep": 10}


def test_an_age_can_come_from_the_environment(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("MESHFLOW_RETENTION__RUNS", "2w")
    assert node_options(Config.from_file(None, strict=False)).retention.runs_s == 14 * 86400.0


@pytest.mark.parametrize("age", ["30", "'30'", "soon", "-3d", "3 months", "d", "3dd", "true", "[3d]", "nans"])
def test_invalid_retention_age_is_rejected_with_line_number(age: str) -> None:
    """A number without a unit above all: days are not seconds, and what is removed is gone."""
    with pytest.raises(ConfigLoadError, match=r"line 2.*'retention\.runs' is .*1h30m.*with its unit"):
        loaded(f"retention:\n  runs: {age}\n")


# --- limits ---


def test_limits_are_read_and_out_of_range_values_are_rejected() -> None:
    limits = loaded("limits: {max_connections: 100, max_value_bytes: 65536}").settings.limits
    assert (limits.max_connections, limits.max_value_bytes) == (100, 65536)
    for size_bytes in (0, 2**40):
        assert loaded(f"limits: {{max_value_bytes: {size_bytes}}}").settings.limits.max_value_bytes == size_bytes
    for line, border in (
        ("max_message_bytes: 1000", "'limits.max_message_bytes' is 1000; expected at least 67108864"),
        ("max_value_bytes: 65535", "'limits.max_value_bytes' is 65535; expected at least 65536"),
        ("max_connections: 15", "'limits.max_connections' is 15; expected at least 16"),
        ("max_queued_messages: 0", "'limits.max_queued_messages' is 0; expected at least 1000"),
        ("max_output_bytes: -1", "'limits.max_output_bytes' is -1, but must be a size"),
        ("max_output: 1", "unknown key 'max_output' in section 'limits'; did you mean 'max_output_bytes'"),
    ):
        with pytest.raises(ConfigLoadError, match=f"meshflow.yml line 3: {border}"):
            loaded(f"node: {{slots: 1}}\nlimits:\n  {line}\n")


def test_the_limits_of_a_node_are_those_of_its_settings() -> None:
    from meshflow.network.limits import TransportSettings
    from meshflow.processes.supervisor.pool import SupervisorSettings
    from meshflow.workers import node_options

    options = node_options(Config())
    assert options.transport == TransportSettings()
    assert options.supervisor == SupervisorSettings()
    config = loaded("limits: {max_connections: 17, max_queued_messages: 1001, max_output_bytes: 5, max_shelf_bytes: 7}")
    options = node_options(config)
    assert (options.transport.max_connections, options.transport.max_queued_messages) == (17, 1001)
    assert (options.supervisor.max_output_bytes, options.max_shelf_bytes) == (5, 7)


# --- what is not YAML, and what is not shown ---


@pytest.mark.slow
@pytest.mark.parametrize(
    "text", ["a: \x05", "a: 2026-99-99", "a: !!timestamp x", "a: !!int ''", "? [a]\n: 1", "[" * 5000]
)
def test_invalid_yaml_raises_config_load_error(text: str) -> None:
    with pytest.raises(ConfigLoadError, match=r"meshflow\.yml"):
        loaded(text)


def chain(first: str, link: str) -> str:
    """Ten values, each of which names the one before nine times."""
    links = [link.replace("*", ",".join([f"*a{number - 1}"] * 9)) for number in range(1, 10)]
    values = [first, *links]
    return "extensions:\n" + "".join(f"  a{number}: &a{number} {value}\n" for number, value in enumerate(values))


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        (chain("[x]", "[*]"), "with all its aliases; expected 100000 at most"),
        (chain("{k: 1}", "{<<: [*]}"), "with all its aliases; expected 100000 at most"),
        ("extensions: &e\n  a: *e", "contains an alias of itself"),
    ],
)
def test_yaml_alias_bomb_is_rejected(text: str, problem: str) -> None:
    with pytest.raises(ConfigLoadError, match=problem):
        loaded(text)


def test_ordinary_yaml_aliases_are_accepted() -> None:
    config = loaded("extensions:\n  a: &a {x: 1}\n  b: *a\n  c: {<<: *a, y: 2}")
    assert config.extensions == {"a": {"x": 1}, "b": {"x": 1}, "c": {"x": 1, "y": 2}}


@pytest.mark.parametrize(
    ("url", "shown"),
    [
        ("mongodb://u:pw@h:1/d?a=b", "mongodb://u:***@h:1/d?a=b"),
        ("mongodb://u:p@w?x@h/d", "mongodb://u:***@h/d"),
        (
            "mongodb://u@h/d?tlsCertificateKeyFilePassword=pw&a=b",
            "mongodb://u@h/d?tlsCertificateKeyFilePassword=***&a=b",
        ),
        ("mongodb://h/d?authMechanismProperties=AWS_SESSION_TOKEN:pw", "mongodb://h/d?authMechanismProperties=***"),
        ("mongodb://u:pw/d", "mongodb://u:***/d"),
        ("u:pw@h/d", "u:***@h/d"),
        ("mongodb://h:27017,[::1]:2/d", "mongodb://h:27017,[::1]:2/d"),
    ],
)
def test_secrets_of_a_url_are_not_shown(url: str, shown: str) -> None:
    config = Config()
    config.load_from_dict({"store": {"url": url}})
    assert config.redacted()["store"]["url"] == shown


# --- notices ---


@pytest.mark.parametrize(
    ("written", "said"),
    [
        ("when: [failed, fialed]", "'notify.when' contains 'fialed'; expected failed, completed, .* or waiting"),
        ("when: []", "'notify.when' is empty"),
        ("when: [waiting]", "'notify.when' contains 'waiting', so 'notify.longer_than' must say how long"),
        ("longer_than: 10m", "'notify.longer_than' is only for runs that wait; add 'waiting' to 'notify.when'"),
        ("longer_than: soon", "'notify.longer_than' is 'soon', but must be a duration"),
        ("webhook: file:///hush", "'notify.webhook' is no address that begins with https:// or http://"),
        ("webhook: chat.example/hush", "'notify.webhook' is no address"),
        ("webhook: https://chat.example:hush/", "'notify.webhook' is no address"),
        ("webhook: https://chat.example/hush hush", "'notify.webhook' is no address"),
        ("email: [me]", "'notify.email' contains 'me'; expected a mail address"),
        ("smtp: 'mail:port'", "'notify.smtp' is 'mail:port'; expected host or host:port"),
        ("smtp: me:hush@mail", "'notify.smtp' has a login, which needs TLS"),
        ("smtp: smtp://me:hush@mail", "'notify.smtp' is 'mail'; expected"),
        ("smtp: smtps://me:hush", "'notify.smtp' is 'smtps://me:...'; expected"),
        ("smtp: smtps://me:12/hush@mail", "'notify.smtp' is 'mail'; expected"),
        ("smtp: smtps://me@mail", "'notify.smtp' has a user, but there is no password"),
        ("password: hush", "'notify.password' needs a user in 'notify.smtp'"),
    ],
)
def test_invalid_notify_settings_are_rejected_without_showing_webhook(written: str, said: str) -> None:
    with pytest.raises(ConfigLoadError, match=f"meshflow.yml line 2: {said}") as refused:
        loaded(f"notify:\n  {written}\n")
    assert "hush" not in str(refused.value)


def test_the_password_for_mail_comes_from_a_file_or_a_setting_and_is_not_shown(tmp_path: Path) -> None:
    (file := tmp_path / "password").write_text("hush/1\n")
    for written in (f"password_file: {file}", "password: hush/1"):
        notify = loaded(f"notify:\n  smtp: smtps://me@lab.example@mail\n  {written}\n").settings.notify
        assert smtp_url(notify) == "smtps://me@lab.example:hush%2F1@mail"
        assert "hush" not in str(redact({"password": notify.password, "smtp": smtp_url(notify)}))
