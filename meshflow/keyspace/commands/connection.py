"""Commands about the connection of a client."""

from meshflow.keyspace.access import TRUSTED, Refusal
from meshflow.keyspace.client import Client
from meshflow.keyspace.commands.keys import other_database
from meshflow.keyspace.commands.transactions import end_transaction
from meshflow.keyspace.numbers import integer
from meshflow.keyspace.options import Options
from meshflow.keyspace.pause import Pause
from meshflow.keyspace.replies import OK, CommandError, Reply, Several, Text, syntax_error
from meshflow.keyspace.resp import write
from meshflow.keyspace.table import NO_KEYS, command
from meshflow.keyspace.users import Refused
from meshflow.keyspace.version import REDIS_VERSION


@command("PING", "fast", NO_KEYS)
def ping(client: Client, message: bytes | None = None) -> Reply:
    if client.protocol == 2 and (client.channels or client.patterns):
        return [b"pong", message or b""]
    return "PONG" if message is None else message


@command("ECHO", "fast", NO_KEYS)
def echo(client: Client, message: bytes) -> Reply:
    return message


@command("SELECT", "fast", NO_KEYS)
def select(client: Client, index: bytes) -> Reply:
    client.database = other_database(client.database, index)
    return OK


@command("QUIT", "fast noscript", NO_KEYS)
def quit_(client: Client, *ignored: bytes) -> Reply:
    client.is_closing = True
    return OK


@command("RESET", "fast noscript", NO_KEYS)
def reset(client: Client) -> Reply:
    client.engine.channels.unsubscribe_all(client)
    end_transaction(client)
    client.database = client.database.space.databases[0]
    client.name, client.protocol, client.muted = b"", 2, ""
    if client.user is not TRUSTED:
        client.user = client.engine.users.anonymous_user()
    client.guard()
    return "RESET"


@command("AUTH", "fast noscript", NO_KEYS)
def auth(client: Client, first: bytes, second: bytes | None = None) -> Reply:
    users = client.engine.users
    if second is None and not users.by_name["default"].needs_password:
        raise CommandError(
            "ERR AUTH <password> called without any password configured for the default user. Are you sure your "
            "configuration is correct?"
        )
    name, password = (b"default", first) if second is None else (first, second)
    try:
        client.user = users.sign_in(name, password)
    except CommandError:
        refusal, text = Refusal("auth", "AUTH"), name.decode(errors="surrogateescape")
        users.note(Refused(text, refusal, "toplevel", client.describe(), client.engine.space.now_ms))
        raise
    client.guard()
    return OK


@command("HELLO", "fast noscript", NO_KEYS)
def hello(client: Client, version: bytes | None = None, *options: bytes) -> Reply:
    protocol = client.protocol
    if version is not None:
        protocol = integer(version, "ERR Protocol version is not an integer or out of range")
        if protocol not in (2, 3):
            raise CommandError("NOPROTO unsupported protocol version")
    parser, name = Options(options), client.name
    while parser:
        if parser.flag("AUTH"):
            auth(client, parser.value(), parser.value())
        elif parser.flag("SETNAME"):
            name = _checked_name(parser.value())
        else:
            raise CommandError(f"ERR Syntax error in HELLO option '{parser.value().decode(errors='surrogateescape')}'")
    if client.user is None:
        raise CommandError(
            "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO <proto> AUTH "
            "<user> <pass> option can be used to authenticate the client and select the RESP protocol version at the "
            "same time"
        )
    client.protocol, client.name = protocol, name
    return {
        b"server": b"redis",
        b"version": REDIS_VERSION,
        b"proto": protocol,
        b"id": client.number,
        b"mode": b"standalone",
        b"role": b"master",
        b"modules": [],
    }


def _checked_name(name: bytes) -> bytes:
    if any(not 33 <= char <= 126 for char in name):
        raise CommandError("ERR Client names cannot contain spaces, newlines or special characters.")
    return name


# --- CLIENT ---


@command("CLIENT ID", "noscript", NO_KEYS)
def client_id(client: Client) -> Reply:
    return client.number


@command("CLIENT GETNAME", "noscript", NO_KEYS)
def client_getname(client: Client) -> Reply:
    return client.name or None


@command("CLIENT SETNAME", "noscript", NO_KEYS)
def client_setname(client: Client, name: bytes) -> Reply:
    client.name = _checked_name(name)
    return OK


@command("CLIENT SETINFO", "noscript", NO_KEYS)
def client_setinfo(client: Client, attribute: bytes, value: bytes) -> Reply:
    if attribute.upper() not in (b"LIB-NAME", b"LIB-VER"):
        raise CommandError(f"ERR Unrecognized option '{attribute.decode(errors='surrogateescape')}'")
    return OK


@command("CLIENT INFO", "noscript", NO_KEYS)
def client_info(client: Client) -> Reply:
    return Text(f"{client.describe()}\n".encode())


@command("CLIENT LIST", "noscript", NO_KEYS)
def client_list(client: Client, *options: bytes) -> Reply:
    parser = Options(options)
    chosen = [each for each in client.engine.clients.values() if each.address or each is client]
    if parser.flag("ID"):
        numbers = {integer(each, "ERR Invalid client ID") for each in parser.rest()}
        chosen = [each for each in chosen if each.number in numbers]
    elif parser.flag("TYPE"):
        kind = _known_kind(parser.value())
        chosen = [each for each in chosen if each.kind == kind]
    parser.end()
    return Text("".join(f"{each.describe()}\n" for each in chosen).encode())


def _known_kind(word: bytes) -> str:
    kind = word.decode(errors="surrogateescape").lower()
    if kind not in ("normal", "master", "replica", "slave", "pubsub"):
        raise CommandError(f"ERR Unknown client type '{kind}'")
    return kind


@command("CLIENT KILL", "noscript", NO_KEYS)
def client_kill(client: Client, *filters: bytes) -> Reply:
    others = list(client.engine.clients.values())
    if len(filters) == 1:
        found = [each for each in others if each.address == filters[0].decode(errors="replace")]
        if not found:
            raise CommandError("ERR No such client")
        found[0].close()
        return OK
    parser, skips_self = Options(filters), True
    while parser:
        if parser.flag("ID"):
            number = integer(parser.value(), "ERR client-id should be greater than 0")
            others = [each for each in others if each.number == number]
        elif parser.flag("ADDR"):
            address = parser.value().decode(errors="replace")
            others = [each for each in others if each.address == address]
        elif parser.flag("LADDR"):
            address = parser.value().decode(errors="replace")
            others = [each for each in others if each.local_address == address]
        elif parser.flag("TYPE"):
            kind = _known_kind(parser.value())
            others = [each for each in others if each.kind == kind]
        elif parser.flag("USER"):
            name = parser.value().decode(errors="surrogateescape")
            if name not in client.engine.users.by_name:
                raise CommandError(f"ERR No such user '{name}'")
            others = [each for each in others if each.user is not None and each.user.name == name]
        elif parser.flag("SKIPME"):
            skips_self = _yes_or_no(parser.value())
        else:
            raise syntax_error()
    found = [each for each in others if each is not client or not skips_self]
    for each in found:
        each.close()
    return len(found)


def _yes_or_no(word: bytes) -> bool:
    if word.upper() not in (b"YES", b"NO"):
        raise syntax_error()
    return word.upper() == b"YES"


@command("CLIENT UNBLOCK", "noscript", NO_KEYS)
def client_unblock(client: Client, number: bytes, how: bytes = b"TIMEOUT") -> Reply:
    if how.upper() not in (b"TIMEOUT", b"ERROR"):
        raise CommandError("ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR")
    other = client.engine.clients.get(integer(number))
    if other is None or other.waiting is None or not other.waiting.keys:
        return 0  # Otherwise the client waits for a pause, the store or another keeper, and will get an answer.
    error = CommandError("UNBLOCKED client unblocked via CLIENT UNBLOCK")
    answer = other.waiting.otherwise if how.upper() == b"TIMEOUT" else error
    client.engine.release(other, write(answer, other.protocol))
    return 1


@command("CLIENT REPLY", "noscript", NO_KEYS)
def client_reply(client: Client, how: bytes) -> Reply:
    word = how.decode(errors="replace").lower()
    if word not in ("on", "off", "skip"):
        raise syntax_error()
    client.muted = "" if word == "on" else word
    client.guard()
    return OK if word == "on" else Several()


@command("CLIENT NO-EVICT", "noscript", NO_KEYS)
def client_no_evict(client: Client, how: bytes) -> Reply:
    if how.upper() not in (b"ON", b"OFF"):
        raise syntax_error()
    return OK


@command("CLIENT TRACKING", "noscript", NO_KEYS)
def client_tracking(client: Client, how: bytes, *options: bytes) -> Reply:
    if how.upper() == b"ON":
        raise CommandError("ERR client tracking is not supported")
    if how.upper() != b"OFF" or options:
        raise syntax_error()
    return OK


@command("CLIENT TRACKINGINFO", "noscript", NO_KEYS)
def client_trackinginfo(client: Client) -> Reply:
    return {b"flags": [b"off"], b"redirect": -1, b"prefixes": []}


@command("CLIENT PAUSE", "noscript", NO_KEYS)
def client_pause(client: Client, timeout_ms: bytes, mode: bytes = b"ALL") -> Reply:
    length_ms = integer(timeout_ms, "ERR timeout is not an integer or out of range")
    if length_ms < 0:
        raise CommandError("ERR timeout is negative")
    if mode.upper() not in (b"ALL", b"WRITE"):
        raise CommandError("ERR CLIENT PAUSE mode must be WRITE or ALL")
    until_ms, before = client.engine.space.now_ms + length_ms, client.engine.pause
    client.engine.pause = Pause(max(until_ms, before.until_ms if before else 0), is_for_all=mode.upper() == b"ALL")
    return OK


@command("CLIENT UNPAUSE", "noscript", NO_KEYS)
def client_unpause(client: Client) -> Reply:
    client.engine.end_pause()
    return OK


@command("CLIENT GETREDIR", "noscript", NO_KEYS)
def client_getredir(client: Client) -> Reply:
    return -1
