"""The sources of settings: one YAML file, environment variables, and the defaults. Only this module uses YAML for
settings.

The file is the first existing one of these: the file that was named; `$MESHFLOW_CONFIG` or `$LIGHTFLOW_CONFIG`;
`meshflow.yml`, `meshflow.cfg` and `lightflow.cfg` in the current folder; `meshflow/meshflow.yml` in the user's
configuration folder; `meshflow.cfg` and `lightflow.cfg` in the home folder. No file is required. Relative paths in a
file start at its folder. Variables have priority over the file: `MESHFLOW_STORE__URL` sets `store.url`. Options of the
command line have priority over both.

`Config` is Lightflow's class for settings. New code reads `Config.settings`.
"""

import os
import sys
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any
from urllib.parse import quote, urlencode

from meshflow.config.default_settings import DEFAULT_TEXT
from meshflow.config.document import YAML_VALUE_ERRORS, DuplicateKey, load_yaml
from meshflow.config.redaction import redact
from meshflow.config.settings import (
    LEGACY_SECTIONS,
    SECTIONS,
    Key,
    NotifySettings,
    RedisSettings,
    Settings,
    SourcedValue,
    StoreSettings,
    build,
    by_field_names,
    expand_env_var,
    with_slots_of_celery,
)
from meshflow.config.texts import BadText, read_text
from meshflow.errors import ConfigFieldError, ConfigLoadError
from meshflow.moved import former_names

__all__ = [
    "LIGHTFLOW_CONFIG_ENV",
    "LIGHTFLOW_CONFIG_NAME",
    "MESHFLOW_CONFIG_ENV",
    "MESHFLOW_CONFIG_NAME",
    "Config",
    "expand_env_var",
    "password_of",
    "store_url",
    "workflow_folders",
]

MESHFLOW_CONFIG_ENV = "MESHFLOW_CONFIG"
MESHFLOW_CONFIG_NAME = "meshflow.yml"
LIGHTFLOW_CONFIG_ENV = "LIGHTFLOW_CONFIG"
LIGHTFLOW_CONFIG_NAME = "lightflow.cfg"

_PREFIX = "MESHFLOW_"
_SHORT_VARIABLES: dict[str, Key] = {
    "MESHFLOW_CONNECT": ("mesh", "connect"),
    "MESHFLOW_KEY_FILE": ("mesh", "key_file"),
    "MESHFLOW_WORKFLOWS": ("workflows",),
    "MESHFLOW_LIBRARIES": ("libraries",),
}
"""Other variables without `__` may belong to other parts, and are ignored."""

EXAMPLES = Path(__file__).parents[1] / "examples"
"""The workflows that come with MeshFlow."""


@former_names(shown="redacted")
class Config:
    """The configuration, with Lightflow's members. A new one has the default values.

    Loading appends the workflow and library folders that were given to `sys.path`, as Lightflow does, so that workflow
    scripts find the modules they import.
    """

    def __init__(self) -> None:
        self._set({}, None)

    @classmethod
    def from_file(cls, filename: str | None, *, strict: bool = True) -> "Config":
        """A configuration loaded from a file; see `load_from_file`."""
        config = cls.__new__(cls)  # Skips `__init__`, because its defaults would be replaced.
        config.load_from_file(filename, strict=strict)
        return config

    @staticmethod
    def default() -> str:
        """The defaults as YAML text, with a comment on each."""
        return DEFAULT_TEXT

    def load_from_file(self, filename: str | None = None, *, strict: bool = True) -> None:
        """Read `filename`, or the first existing file of the search order. Without `strict`, the defaults are used if
        there is no file.

        Raises:
            ConfigLoadError: no file was found, or it cannot be read or contains a mistake; the message names the line.
        """
        path = Path(expand_env_var(filename)) if filename is not None else find_file()
        if path is None and strict:
            raise ConfigLoadError(f"no configuration file was found; looked for {', '.join(map(str, _candidates()))}")
        given = by_field_names(_read_file(path)) if path is not None else {}
        variables = by_field_names(_read_environment(os.environ))
        if ("store", "url") in variables:
            given = {key: given_value for key, given_value in given.items() if key[0] != "store"}
        self._set({**given, **variables}, path)
        self._extend_module_path()

    def load_from_dict(self, conf_dict: Mapping[str, Any] | None = None) -> None:
        """Use the settings from a dictionary with the structure of the file; None: the defaults.

        Raises:
            ConfigLoadError: a setting is wrong.
        """
        self._set(by_field_names(_flatten(conf_dict or {}, lambda key: "the given dictionary", Path.cwd())), None)
        self._extend_module_path()

    def set_to_default(self) -> None:
        """Restore the defaults."""
        self._set({}, None)

    def _set(self, given: Mapping[Key, SourcedValue], path: Path | None) -> None:
        given = with_slots_of_celery(given)
        self.settings: Settings = build(given)
        """The complete settings, after the checks."""
        self.path = path
        """The file that was read; None: no file."""
        self.origins = {
            ".".join(key): given_value.origin for key, given_value in given.items() if given_value.value is not None
        }
        """`{dotted key: source of its value}`, for values that are not defaults."""
        self._legacy = {key[0]: given_value.value for key, given_value in given.items() if key[0] in LEGACY_SECTIONS}

    def _extend_module_path(self) -> None:
        for folder in (*self.settings.workflows, *self.settings.libraries):
            if folder not in sys.path:
                sys.path.append(folder)

    def origin_of(self, key: str) -> str:
        """The source of the value of a dotted key. If the key has no own source, those of the section that contains it,
        or of its parts; empty for a default."""
        found = [
            origin
            for given, origin in self.origins.items()
            if f"{key}.".startswith(f"{given}.") or given.startswith(f"{key}.")
        ]
        return ", ".join(dict.fromkeys(found))

    @property
    def ignored_sections(self) -> tuple[str, ...]:
        """The sections of Lightflow in the file that have no effect."""
        return tuple(self._legacy)

    def to_dict(self) -> dict[str, Any]:
        """The settings as nested dictionaries, secrets included."""
        settings = self.settings
        sections = {name: _fields_of(getattr(settings, name)) for name in SECTIONS}
        return {
            "workflows": self.workflows,
            "libraries": self.libraries,
            **sections,
            "extensions": dict(settings.extensions),
            "logging": dict(settings.logging),
            **self._legacy,
        }

    def redacted(self) -> dict[str, Any]:
        """`to_dict` with every secret replaced by `***`."""
        redacted: dict[str, Any] = redact(self.to_dict())
        return redacted

    @property
    def workflows(self) -> list[str]:
        """The folders that are searched for workflow scripts, without the examples of the package."""
        return [str(folder) for folder in workflow_folders(self.settings) if folder != EXAMPLES]

    @property
    def libraries(self) -> list[str]:
        """Folders with modules that workflow scripts import."""
        return list(self.settings.libraries)

    @property
    def data_store(self) -> dict[str, Any]:
        """Section `store`."""
        return _fields_of(self.settings.store)

    @property
    def cli(self) -> dict[str, Any]:
        """Section `cli`."""
        return _fields_of(self.settings.cli)

    @property
    def logging(self) -> dict[str, Any]:
        """Section `logging`."""
        return dict(self.settings.logging)

    @property
    def extensions(self) -> dict[str, Any]:
        """Section `extensions`, with the settings of each extension under its name."""
        return dict(self.settings.extensions)

    @property
    def celery(self) -> dict[str, Any]:
        """Section `celery` of the file. Its `worker_concurrency` is used as `node.slots`. The rest has no effect,
        because MeshFlow does not use Celery."""
        return self._legacy_section("celery")

    @property
    def signal(self) -> dict[str, Any]:
        """Section `signal` of the file. It is accepted and has no effect, because signals need no server."""
        return self._legacy_section("signal")

    @property
    def workflow_polling_time(self) -> float:
        """The value in the section `graph` of the file, or 0. It has no effect, because MeshFlow does not poll.

        Raises:
            ConfigFieldError: the value is not a number.
        """
        return self._polling_time("workflow_polling_time")

    @property
    def dag_polling_time(self) -> float:
        """The value in the section `graph` of the file, or 0. It has no effect, because MeshFlow does not poll.

        Raises:
            ConfigFieldError: the value is not a number.
        """
        return self._polling_time("dag_polling_time")

    def _legacy_section(self, name: str) -> dict[str, Any]:
        section = self._legacy.get(name)
        return dict(section) if isinstance(section, dict) else {}

    def _polling_time(self, name: str) -> float:
        value = self._legacy_section("graph").get(name, 0.0)
        if not isinstance(value, (int, float)):
            raise ConfigFieldError(f"'graph.{name}' is {value!r}; expected a number of seconds")
        return float(value)


def workflow_folders(settings: Settings) -> list[Path]:
    """The folders that are searched for workflow scripts, in this order: the folders of the settings, or else
    `workflows`, `examples` and `.` in the current folder, if they exist; then always the examples of MeshFlow."""
    if settings.workflows:
        folders = [Path(folder) for folder in settings.workflows]
    else:
        here = Path.cwd()
        folders = [folder for folder in (here / "workflows", here / "examples", here) if folder.is_dir()]
    return [*folders, EXAMPLES]


def store_url(store: StoreSettings) -> str:
    """The URL of the store, from `url` or from Lightflow's fields; empty: the embedded store.

    Raises:
        ConfigLoadError: the password file cannot be read.
    """
    password = password_of(store, "store")
    if store.url:
        return _with_password(store.url, password)
    if not (store.host or store.database):
        return ""
    user = quote(store.username, safe="") + (":" + quote(password, safe="") if password else "")
    options = {
        "authSource": store.auth_source if store.username else "",
        "authMechanism": store.auth_mechanism,
        "serverSelectionTimeoutMS": str(store.connect_timeout or ""),
    }
    query = urlencode({key: value for key, value in options.items() if value})
    place = f"{store.host or 'localhost'}:{store.port or 27017}/{store.database or 'lightflow'}"
    return f"mongodb://{user + '@' if store.username else ''}{place}{'?' + query if query else ''}"


def smtp_url(notify: NotifySettings) -> str:
    """The mail server, with the password of its user. Raises: as `password_of`."""
    password = password_of(notify, "notify")
    if not password:
        return notify.smtp
    scheme, separator, rest = notify.smtp.partition("://")
    login, _, place = rest.rpartition("@")
    return f"{scheme}{separator}{login.partition(':')[0]}:{quote(password, safe='')}@{place}"


def password_of(section: StoreSettings | RedisSettings | NotifySettings, name: str) -> str:
    """The password for a section of the configuration, which may be in a file; empty if there is none.

    Raises:
        ConfigLoadError: the file cannot be read.
    """
    if not section.password_file:
        return section.password
    try:
        return read_text(Path(section.password_file)).strip()
    except (OSError, BadText) as problem:
        raise ConfigLoadError(f"'{name}.password_file' cannot be read: {problem}") from problem


def _with_password(url: str, password: str) -> str:
    scheme, separator, rest = url.partition("://")
    user, at, place = rest.partition("@")
    if not (password and at) or any(sign in user for sign in ":/?"):  # An option can also contain an "@".
        return url
    return f"{scheme}{separator}{user}:{quote(password, safe='')}@{place}"


def find_file() -> Path | None:
    """The configuration file that is used if the user names none; None if there is none.

    Raises:
        ConfigLoadError: a variable names a file that does not exist.
    """
    for variable in (MESHFLOW_CONFIG_ENV, LIGHTFLOW_CONFIG_ENV):
        if os.environ.get(variable):
            path = Path(expand_env_var(os.environ[variable].rstrip("\r")))
            if not path.is_file():
                raise ConfigLoadError(f"environment variable {variable} names {str(path)!r}, which is not a file")
            return path
    return next(filter(None, map(_file_at, _candidates())), None)


def shadowed_file(path: Path) -> Path | None:
    """The configuration file that is used now in the folder of `path`, and no longer used when `path` exists. None:
    there is no such file."""
    places = [place.absolute() for place in _candidates(path.parent)]
    if path.absolute() not in places:
        return None
    used = next((place for place in places if place.is_file()), path.absolute())
    return used if places.index(used) > places.index(path.absolute()) else None


def _candidates(here: Path = Path()) -> list[Path]:
    """The possible places of the configuration file for a program in the folder `here`, in their order."""
    names = (MESHFLOW_CONFIG_NAME, "meshflow.cfg", LIGHTFLOW_CONFIG_NAME)
    home, found = os.path.expanduser("~"), [here / name for name in names]
    if folder := os.environ.get("XDG_CONFIG_HOME") or (home != "~" and f"{home}/.config"):
        found.append(Path(folder, "meshflow", names[0]))
    return found if home == "~" else [*found, Path(home, names[1]), Path(home, names[2])]  # Some users have no home.


def _file_at(path: Path) -> Path | None:
    """The file at this path, or a file whose ending has another common spelling."""
    endings = (".yaml", ".YML", ".YAML") if path.suffix == ".yml" else ()
    return next((each for each in (path, *map(path.with_suffix, endings)) if each.is_file()), None)


def _read_file(path: Path) -> Iterator[tuple[Key, SourcedValue]]:
    import yaml  # The import takes 30 ms, and most users have no file.

    try:
        text = read_text(path)
    except (OSError, BadText) as problem:
        raise ConfigLoadError(f"configuration file {str(path)!r} cannot be read: {problem}") from problem
    lines: dict[Key, int] = {}
    try:
        content = load_yaml(text, on_parsed=lambda root: _note_lines(root, (), lines, path))
    except yaml.MarkedYAMLError as problem:
        mark = problem.problem_mark
        line = f" line {mark.line + 1}" if mark is not None else ""
        raise ConfigLoadError(f"{path}{line}: not valid YAML: {problem.problem}") from problem
    except DuplicateKey as problem:
        raise ConfigLoadError(f"{path} {problem}") from None
    except (yaml.YAMLError, *YAML_VALUE_ERRORS) as problem:
        raise ConfigLoadError(f"{path}: not valid YAML: {type(problem).__name__}: {problem}") from problem
    if not isinstance(content, dict | None):
        raise ConfigLoadError(f"{path}: expected `key: value` lines, got {type(content).__name__}")
    yield from _flatten(content or {}, lambda key: f"{path} line {lines.get(key, 1)}", path.resolve().parent)


def _note_lines(node: Any, key: Key, lines: dict[Key, int], path: Path) -> None:
    """Store the line of each key of the first two levels. A duplicate key is an error."""
    import yaml

    if not isinstance(node, yaml.MappingNode) or len(key) > 1:
        return
    for word, child in node.value:
        place = (*key, str(word.value))
        line = word.start_mark.line + 1
        if place in lines:
            raise ConfigLoadError(f"{path} line {line}: {'.'.join(place)!r} was set on line {lines[place]} already")
        lines[place] = line
        _note_lines(child, place, lines, path)


def _flatten(content: Mapping[Any, Any], origin: Any, folder: Path) -> Iterator[tuple[Key, SourcedValue]]:
    """The keys of sections, one by one, and all other values unchanged."""
    for word, value in content.items():
        key = (str(word),)
        if word in SECTIONS and isinstance(value, dict):
            for child, leaf in value.items():
                yield (*key, str(child)), SourcedValue(leaf, origin((*key, str(child))), folder)
        elif value is not None:
            yield key, SourcedValue(value, origin(key), folder)


def _with_one_underscore(name: str) -> Key | None:
    """The key for a variable such as `mesh_name`; `mesh__name` takes precedence over it. None: there is no such key."""
    section, _, word = name.partition("_")
    field = "timeout_s" if word == "timeout" else word
    known = section in SECTIONS and field in SECTIONS[section].__annotations__
    return (section, word) if known else None


def _read_environment(environment: Mapping[str, str]) -> Iterator[tuple[Key, SourcedValue]]:
    folder = Path.cwd()
    for name, text in sorted(environment.items()):
        if name in _SHORT_VARIABLES:
            key = _SHORT_VARIABLES[name]
        elif name.startswith(_PREFIX) and "__" in name:
            key = tuple(name.removeprefix(_PREFIX).lower().split("__"))
        elif name.startswith(_PREFIX) and (found := _with_one_underscore(name.removeprefix(_PREFIX).lower())):
            key = found
        else:
            continue
        text = text.rstrip("\r")  # This remains from a file `.env` that Windows has saved.
        yield key, SourcedValue(text, f"environment variable {name}", folder, is_text=True)


def _fields_of(section: Any) -> dict[str, Any]:
    values = {name: getattr(section, name) for name in section.__dataclass_fields__}
    return {name: list(value) if isinstance(value, tuple) else value for name, value in values.items()}
