"""Every setting of MeshFlow in one immutable tree, and the rules for creating it from files and environment variables.

`config.py` reads the sources. Here each value is checked once and becomes a field. Each value knows its origin, so that
an error can name the line or variable. An unknown key is an error, because a typing mistake must not lead to a default.
Sections of Lightflow's configuration that have no meaning in MeshFlow are ignored (`LEGACY_SECTIONS`).
"""

import difflib
import math
import os
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Annotated, Any, NamedTuple, NewType, get_args, get_origin

from meshflow.config import amounts, durations
from meshflow.config.eviction import POLICIES
from meshflow.config.moments import TABLE_FORM
from meshflow.config.notices import problems
from meshflow.config.redaction import redact
from meshflow.config.yes_no import parse_bool
from meshflow.errors import ConfigLoadError
from meshflow.protocol.structs import Struct, field, replace

LEGACY_SECTIONS = ("celery", "signal", "graph")
"""Sections of a `lightflow.cfg` that are accepted without a message. Except for `celery.worker_concurrency` they have
no effect, because MeshFlow uses no Celery, no Redis and no polling."""

PRESETS = ("local", "lan", "wan")

SSH_PREFIX = "ssh://"

_MAX_EXPANSIONS = 10

Offers = NewType("Offers", tuple[str, ...])
"""Words such as `detector=1`."""


class _Rule(NamedTuple):
    """What a setting needs beyond its type."""

    is_path: bool = False
    is_url: bool = False
    is_words: bool = False
    """Whether spaces separate its items too, if they are written as one text."""
    minimum: int = 0
    maximum: float = math.inf
    may_be_zero: bool = False
    reason: str = ""
    """The reason for these limits."""
    reader: Callable[[Any], object] | None = None
    """The reader of its quantity, which takes the place of that of its type."""


def _as_text(reader: Callable[[Any], object]) -> _Rule:
    """The rule for a quantity that is kept as it was written, and may be empty."""

    def check(value: object) -> str:
        if value != "":
            reader(value)
        return str(value).strip()

    return _Rule(reader=check)


def _milliseconds(value: object) -> int:
    return int(str(value)) if str(value).strip().isdecimal() else math.ceil(1000 * durations.seconds_with_unit(value))


_BYTES = _Rule(reader=amounts.size_bytes)

Seconds = Annotated[float, _Rule(reader=durations.positive_seconds)]

Age = Annotated[str, _as_text(durations.seconds_with_unit)]
"""`30d`, `12h`; empty: no limit."""


_Words = Annotated[tuple[str, ...], _Rule(is_words=True)]


class NodeSettings(Struct):
    """The settings of a node that is started here. The options of `meshflow node` take precedence."""

    queues: _Words = ("workflow", "dag", "task")
    """Queues to take work from."""
    slots: int = 0
    """The number of tasks that may run at the same time; 0: one per processor core."""
    name: str = ""
    """The name of the node; empty: made from the host name."""
    preload: _Words = ()
    """Installed packages that all runs get, imported at the start of the node."""
    templates: int = 6
    """The number of kinds of runs whose imports are kept for later runs; 0: each run imports its packages itself."""
    memory: Annotated[str, _as_text(amounts.memory_bytes)] = ""
    """The memory for tasks; empty: nine tenths of what there is, unless other nodes of the host have taken it."""
    gpus: int | None = None
    """The number of devices for tasks; None: all that other nodes of the host have not taken."""
    offers: Offers = Offers(())
    """The named resources of this host."""
    environments: Annotated[str, _Rule(is_path=True)] = ""
    """The folder in which declared environments are made; empty: `meshflow/environments` in the user's cache."""
    cleanup_s: Seconds = 3.0
    """The time that a task has for its clean-up code after a cancellation or its timeout, before it is killed."""


class MeshSettings(Struct):
    """The settings for finding the mesh, and for the communication of its members."""

    name: str = "default"
    """Nodes of one host find each other by this name. Different names are different meshes."""
    join: _Words = ()
    """`host:port` of nodes on other hosts. One of them must answer."""
    connect: str = ""
    """`host:port` of the node for clients, or `ssh://host`; empty: a node of this host."""
    bind: str = ""
    """`host` or `host:port` to listen on; empty: loopback, which other hosts cannot reach."""
    advertise: str = ""
    """The host name or address that other nodes use to reach this one; empty: the address it is bound to."""
    key_file: Annotated[str, _Rule(is_path=True)] = ""
    """The file with the mesh key; empty: the key of this host's mesh, which is created at the first start."""
    preset: str = ""
    """`local`, `lan` or `wan`: how long the mesh waits before it declares a silent node dead; empty: `local` for a node
    that only its own host can reach, else `lan`."""
    timeout_s: Seconds = 5.0
    """The seconds that a client waits for the answer of a node before it tries the next; raise it on slow links."""

    @property
    def is_over_ssh(self) -> bool:
        """Whether clients reach the mesh through ssh."""
        return self.connect.startswith(SSH_PREFIX)


class StoreSettings(Struct):
    """The place of the runs: either `url`, or Lightflow's fields of a MongoDB server."""

    url: Annotated[str, _Rule(is_url=True)] = ""
    """`mongodb://...`, or the path of an SQLite file; empty: the embedded store in the user's state folder."""
    password_file: Annotated[str, _Rule(is_path=True)] = ""
    """The file with the password for the user in `url` or `username`."""
    host: str = ""
    port: int = 0
    database: str = ""
    username: str = ""
    password: str = ""
    auth_source: str = "admin"
    auth_mechanism: str = ""
    connect_timeout: Annotated[int, _Rule(reader=_milliseconds)] = 0
    """Milliseconds to wait for a server, as in Lightflow; 0: the default of the store."""
    copy: bool = True
    """Whether this host may keep a replica after `meshflow store replicate`."""
    copy_port: Annotated[int, _Rule(maximum=65535)] = 0
    """The port of its server; 0: 27717, or another one if this is taken."""


class RedisSettings(Struct):
    """The port for programs with the Redis protocol, which use the keyspace of the mesh."""

    port: Annotated[int, _Rule(maximum=65535)] = 0
    """The TCP port; 0: no port."""
    bind: str = ""
    """The host to listen on; empty: loopback, which other hosts cannot reach. Any other host needs a password."""
    password: str = ""
    password_file: Annotated[str, _Rule(is_path=True)] = ""
    """The file with the password for clients."""
    copies: int = 1
    """The number of nodes with a copy of each key, in addition to the first."""
    max_memory_bytes: Annotated[int, _BYTES] = 0
    """The limit for the keys and values of one node; 0: no limit."""
    policy: str = "noeviction"
    """The keys that are removed if the limit is exceeded, with the names of Redis."""
    save_s: Annotated[int, _Rule(reader=lambda value: math.ceil(durations.seconds(value)))] = 60
    """The seconds between two saves of changed keys in the store; 0: keys are not saved."""


class RetentionSettings(Struct):
    """The time after which a node removes the data of runs. By default, it keeps everything."""

    runs: Age = ""
    """Runs that ended longer ago are removed with all their data, except those that `keep` protects."""
    output: Age = ""
    """The output of tasks is removed this long after the end of their run; empty: with the run."""
    keep: int = 0
    """This number of the newest runs of each workflow is kept; without `runs`, all others are removed. 0: no effect."""


class HistorySettings(Struct):
    """The bounds for what `meshflow run` keeps. They never remove submitted runs."""

    runs: int = 200
    """The number of runs; 0: no limit."""
    size: Annotated[int, _BYTES] = 5 * 1024**3
    """The size of these runs and of the results that they have cached; 0: no limit."""


class NotifySettings(Struct):
    """Notices about runs that end or wait, for the whole mesh."""

    when: _Words = ("failed", "trouble")
    """`failed`, `completed`, `stopped`, `aborted`, `cancelled`; or `ended`, for all of them; `waiting`; `trouble`."""
    command: str = ""
    """A command for the shell; it gets the message as JSON on its standard input."""
    webhook: str = ""
    """The address to which the message is posted as JSON."""
    email: tuple[str, ...] = ()
    """Mail addresses."""
    smtp: str = "localhost"
    """The mail server: `host[:port]`; with TLS, `smtps://` or `smtp+starttls://` and `[user@]host[:port]`."""
    password: str = ""
    password_file: Annotated[str, _Rule(is_path=True)] = ""
    """The file with the password for the user in `smtp`."""
    sender: str = ""
    """The sender of the mails; empty: the user of `smtp` if that is an address, or `meshflow@` and the host."""
    longer_than: Annotated[str, _as_text(durations.seconds)] = ""
    """With `waiting`: a run that waits for longer than this causes a notice."""


class WebSettings(Struct):
    """Where `meshflow web` and `meshflow node --web` serve the page."""

    bind: str = ""
    """The address to listen on; empty: the first of `hosts`, or loopback."""
    hosts: _Words = ()
    """The names by which browsers reach the page, in addition to those of loopback."""
    url: str = ""
    """The address of the page behind a proxy."""
    token_file: Annotated[str, _Rule(is_path=True)] = ""
    """The file with the token, which is made if it is missing; empty: each start has a new token."""
    certificate: Annotated[str, _Rule(is_path=True)] = ""
    private_key: Annotated[str, _Rule(is_path=True)] = ""


class BatchSettings(Struct):
    """The batch system of pools. `meshflow up` saves these settings with each pool."""

    submit: str = ""
    list: str = ""
    cancel: str = ""
    """These three are the commands for `meshflow up --batch` (`machines/batch.py`)."""
    wait_s: Seconds = 30.0
    """Tasks must wait this long before they get a job."""
    submit_s: Seconds = 10.0
    """The pause between two jobs."""
    poll_s: Seconds = 60.0
    """The pause between two lists of the jobs."""
    timeout_s: Seconds = 60.0
    """The time for each command."""
    max_pending: Annotated[int, _Rule(minimum=1)] = 4
    """The number of jobs of a pool that may wait in the batch system."""


class LimitSettings(Struct):
    """Limits. Everything above them is refused."""

    max_message_bytes: Annotated[
        int,
        _BYTES._replace(
            minimum=64 * 1024 * 1024,
            reason="the code of a task (up to 32 MiB) and its inputs (24 MiB) are sent in one message",
        ),
    ] = 64 * 1024 * 1024
    """The size of the largest message, which must be the same on all nodes and clients. The default is the minimum that
    the mesh itself needs."""
    max_queued_messages: Annotated[int, _Rule(minimum=1_000)] = 10_000
    """The number of messages that can wait for one peer; further ones are dropped."""
    max_connections: Annotated[int, _Rule(minimum=16)] = 4096
    """The number of connections that a node accepts at the same time."""
    max_value_bytes: Annotated[
        int,
        _BYTES._replace(
            minimum=64 * 1024, may_be_zero=True, reason="up to 64 KiB travel with a task; 0 means no limit"
        ),
    ] = 0
    """The size of the largest value that a task passes on, pickled. 0: only memory and disks limit it."""
    max_shelf_bytes: Annotated[int, _BYTES] = 0
    """The memory for the large results on a node; further results are on its disk. 0: a quarter of the memory."""
    max_output_bytes: Annotated[int, _BYTES] = 10 * 1024 * 1024
    """The size of the output of an attempt that is kept."""
    max_waiting_callers: Annotated[int, _Rule(minimum=1)] = 1000
    """The number of tasks on a node that keep their processes while they wait for their calls."""


class CliSettings(Struct):
    """The settings for the output of the command line."""

    time_format: str = TABLE_FORM
    """`strftime` form of local times in tables."""


class Settings(Struct):
    """All settings."""

    workflows: Annotated[tuple[str, ...], _Rule(is_path=True)] = ()
    """Folders with workflow scripts, searched in order; empty: `./workflows`, `./examples` and `.`."""
    libraries: Annotated[tuple[str, ...], _Rule(is_path=True)] = ()
    """Folders with modules that workflow scripts import, for `sys.path` of clients, nodes and tasks."""
    node: NodeSettings = NodeSettings()
    mesh: MeshSettings = MeshSettings()
    store: StoreSettings = StoreSettings()
    redis: RedisSettings = RedisSettings()
    retention: RetentionSettings = RetentionSettings()
    notify: NotifySettings = NotifySettings()
    limits: LimitSettings = LimitSettings()
    cli: CliSettings = CliSettings()
    extensions: dict[str, object] = field(default_factory=dict)
    """Settings of extensions, each under its own name. They are not checked here."""
    logging: dict[str, object] = field(default_factory=dict)
    """`logging.config.dictConfig` form, applied by nodes; empty: messages of level INFO on the terminal."""
    web: WebSettings = WebSettings()
    batch: BatchSettings = BatchSettings()
    history: HistorySettings = HistorySettings()


class SourcedValue(Struct):
    """One value from a source. Relative paths in it start at `folder`."""

    value: object
    origin: str
    """The description of the source for users: `meshflow.yml line 3`, or `environment variable MESHFLOW_STORE__URL`."""
    folder: Path
    is_text: bool = False
    """The source has only texts, so numbers and lists are parsed."""


Key = tuple[str, ...]
"""The words of the path to a value, for example `("store", "url")`."""

SECTIONS: dict[str, type] = {
    "node": NodeSettings,
    "mesh": MeshSettings,
    "store": StoreSettings,
    "redis": RedisSettings,
    "retention": RetentionSettings,
    "history": HistorySettings,
    "notify": NotifySettings,
    "web": WebSettings,
    "batch": BatchSettings,
    "limits": LimitSettings,
    "cli": CliSettings,
}

_FREE_SECTIONS = ("extensions", "logging")
"""These sections accept any keys."""


def by_field_names(values: Iterable[tuple[Key, SourcedValue]]) -> dict[Key, SourcedValue]:
    """The values of one source, in which `timeout` stands for the field `timeout_s`.

    Raises:
        ConfigLoadError: it has both.
    """
    given = dict(values)
    for section in ("mesh", "batch"):
        if sourced := given.pop((section, "timeout"), None):
            if (section, "timeout_s") in given:
                raise ConfigLoadError(f"{sourced.origin}: timeout_s is the former name of timeout; give only timeout")
            given[section, "timeout_s"] = sourced
    return given


def with_slots_of_celery(given: Mapping[Key, SourcedValue]) -> Mapping[Key, SourcedValue]:
    """The given values, with Celery's number of simultaneous tasks as `node.slots` if this is not set."""
    celery = given.get(("celery",))
    slots = celery.value.get("worker_concurrency") if celery and isinstance(celery.value, dict) else None
    if celery is None or slots is None or ("node", "slots") in given:
        return given
    origin = f"{celery.origin} (celery.worker_concurrency)"
    return {**given, ("node", "slots"): SourcedValue(slots, origin, celery.folder, is_text=True)}


def build(given: Mapping[Key, SourcedValue]) -> Settings:
    """The settings with all given values.

    Raises:
        ConfigLoadError: a key is unknown, or a value has the wrong kind; the message names the source.
    """
    values: dict[str, dict[str, object]] = {name: {} for name in ("", *SECTIONS)}
    free: dict[str, dict[str, object]] = {name: {} for name in _FREE_SECTIONS}
    for key, sourced in given.items():
        if key[0] in _FREE_SECTIONS:
            _set_unchecked(free[key[0]], key, sourced)
        elif key[0] not in LEGACY_SECTIONS:
            section, annotation = _find(key, sourced)
            if sourced.value is not None:
                values[section][key[-1]] = _convert(annotation, key, sourced)
    sections = {name: kind(**values[name]) for name, kind in SECTIONS.items()}
    settings = Settings(**values[""], **sections, **free)  # type: ignore[arg-type]
    _check_values(settings, given)
    return settings


def _find(key: Key, sourced: SourcedValue) -> tuple[str, Any]:
    """The section (empty: none) of a key, and the annotation of its field."""
    section = key[0] if key[0] in SECTIONS else ""
    if section and len(key) == 1:
        raise ConfigLoadError(
            f"{sourced.origin}: {section!r} is a section; got {sourced.value!r}, expected keys below it"
        )
    word = key[1] if section else key[0]
    known = (SECTIONS[section] if section else Settings).__annotations__
    if word not in known:
        raise ConfigLoadError(f"{sourced.origin}: {_unknown(word, section, list(known))}")
    if len(key) > (2 if section else 1):
        raise ConfigLoadError(f"{sourced.origin}: {word!r} is a value, not a section")
    return section, known[word]


def _unknown(word: str, section: str, known: list[str]) -> str:
    where = f"in section {section!r}" if section else "at the top level"
    close = difflib.get_close_matches(word, known, 1)
    hint = f"did you mean {close[0]!r}?" if close else f"known keys are {', '.join(known)}"
    if not section:
        hint += " (for a file with parameters of a workflow, use --params)"
    return f"unknown key {word!r} {where}; {hint}"


def _set_unchecked(branch: dict[str, object], key: Key, sourced: SourcedValue) -> None:
    if len(key) == 1:
        if not isinstance(sourced.value, dict):
            raise ConfigLoadError(
                f"{sourced.origin}: {key[0]!r} is a section; got {sourced.value!r}, expected keys below it"
            )
        branch.update(sourced.value)
        return
    for word in key[1:-1]:
        child = branch.setdefault(word, {})
        if not isinstance(child, dict):
            raise ConfigLoadError(f"{sourced.origin}: {word!r} is a value, not a section")
        branch = child
    branch[key[-1]] = sourced.value


def _convert(annotation: Any, key: Key, sourced: SourcedValue) -> object:
    kind, rule = get_args(annotation) if get_origin(annotation) is Annotated else (annotation, _Rule())
    try:
        value = rule.reader(sourced.value) if rule.reader else _plain_value(kind, rule, key, sourced)
    except ValueError as problem:
        raise ConfigLoadError(f"{sourced.origin}: {'.'.join(key)!r} is {sourced.value!r}, {problem}") from None
    if isinstance(value, int) and not rule.minimum <= value <= rule.maximum and (value or not rule.may_be_zero):
        bound = f"at least {rule.minimum}" if value < rule.minimum else f"at most {rule.maximum}"
        if rule.reason:
            bound += f": {rule.reason}"
        raise ConfigLoadError(f"{sourced.origin}: {'.'.join(key)!r} is {sourced.value!r}; expected {bound}")
    # A URL without a scheme or port, but with a slash or a suffix, is the path of a store's file.
    is_path = ":" not in str(value).partition("/")[0] and ("/" in str(value) or "." in str(value))
    return _absolute(value, sourced.folder) if rule.is_path or (rule.is_url and is_path) else value


def _plain_value(kind: object, rule: _Rule, key: Key, sourced: SourcedValue) -> object:
    reader, expected = _READERS[kind]
    # A number may have been written as a text, and names without brackets. A path may contain a comma.
    is_text = sourced.is_text or (isinstance(sourced.value, str) and not rule.is_path)
    if rule.is_words and is_text:
        sourced = replace(sourced, value=",".join(str(sourced.value).split()))
    value = None
    with suppress(ValueError):
        value = reader(replace(sourced, is_text=is_text))
    has_curly_quotes = isinstance(sourced.value, str) and sourced.value.startswith(("“", "„", "”"))
    if value is None or has_curly_quotes:
        is_bare = kind is str and not isinstance(sourced.value, list | dict)
        quotes = " in plain quotes, not in printed ones" if has_curly_quotes else " in quotes" if is_bare else ""
        redacted = redact(sourced.value, key[-1])
        raise ConfigLoadError(f"{sourced.origin}: {'.'.join(key)!r} is {redacted!r}; expected {expected}{quotes}")
    return value


def _absolute(value: object, folder: Path) -> object:
    if isinstance(value, tuple):
        return tuple(_absolute(item, folder) for item in value)
    return str(folder / expand_env_var(str(value))) if value else ""


def expand_env_var(text: str) -> str:
    """`text` with `~` and variables expanded, including variables in their values. The depth is limited, because a
    variable may contain itself."""
    for _ in range(_MAX_EXPANSIONS):
        text = os.path.expandvars(os.path.expanduser(text))
    return text


def _text(sourced: SourcedValue) -> str | None:
    return sourced.value if isinstance(sourced.value, str) else None


def _integer(sourced: SourcedValue) -> int:
    return amounts.count(int(str(sourced.value)) if sourced.is_text else sourced.value)


def _switch(sourced: SourcedValue) -> bool:
    return parse_bool(sourced.value)


def _offers(sourced: SourcedValue) -> tuple[str, ...] | None:
    value = sourced.value
    words = tuple(f"{name}={count}" for name, count in value.items()) if isinstance(value, dict) else _texts(sourced)
    amounts.offered_amounts(words or ())
    return words


def _texts(sourced: SourcedValue) -> tuple[str, ...] | None:
    if sourced.is_text:
        return tuple(part.strip() for part in str(sourced.value).split(",") if part.strip())
    items = sourced.value if isinstance(sourced.value, list) else [sourced.value]
    texts = tuple(item for item in items if isinstance(item, str) and item)
    return texts if len(texts) == len(items) else None


_READERS: dict[object, tuple[Callable[[SourcedValue], object], str]] = {
    str: (_text, "text"),
    bool: (_switch, "true or false"),
    int: (_integer, "a whole number from 0 on"),
    int | None: (_integer, "a whole number from 0 on"),
    Offers: (_offers, "names with counts, such as [detector=1]"),
    tuple[str, ...]: (_texts, "a list of texts"),
}
"""The reader of each type, and what it expects. For other values, it returns None or raises ValueError."""


def _check_values(settings: Settings, given: Mapping[Key, SourcedValue]) -> None:
    """Check the rules beyond the kind of a value. The defaults satisfy them, so every violation is in a given value."""
    store = settings.store
    if settings.redis.policy not in POLICIES:
        sourced = given["redis", "policy"]
        known = ", ".join(POLICIES)
        raise ConfigLoadError(f"{sourced.origin}: 'redis.policy' is {sourced.value!r}; expected one of {known}")
    if settings.mesh.preset not in ("", *PRESETS):
        sourced = given["mesh", "preset"]
        raise ConfigLoadError(
            f"{sourced.origin}: 'mesh.preset' is {sourced.value!r}; expected one of {', '.join(PRESETS)}"
        )
    notify = settings.notify
    has_length, has_password = bool(notify.longer_than), bool(notify.password or notify.password_file)
    found = problems(
        notify.when, has_length, notify.webhook, notify.email, notify.smtp, "notify.", has_password=has_password
    )
    for key, text in found:
        source = given.get(("notify", key)) or given["notify", "password_file"]
        raise ConfigLoadError(f"{source.origin}: {text}")
    if not settings.node.queues:
        raise ConfigLoadError(f"{given['node', 'queues'].origin}: 'node.queues' is empty; name at least one queue")
    if store.url and (store.host or store.database):
        origin = given["store", "url"].origin
        raise ConfigLoadError(f"{origin}: 'store.url' excludes 'store.host' and 'store.database'; keep one way")
    for key, folders in (("workflows", settings.workflows), ("libraries", settings.libraries)):
        for folder in folders:
            if not Path(folder).is_dir():
                raise ConfigLoadError(f"{given[(key,)].origin}: {key!r} lists {folder!r}, which is not a folder")
