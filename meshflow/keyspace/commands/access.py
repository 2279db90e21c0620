"""Commands for users and their rights."""

import secrets

from meshflow.keyspace.access import TRUSTED, Rights, RuleError, User
from meshflow.keyspace.categories import NAMES, commands_of
from meshflow.keyspace.client import Client
from meshflow.keyspace.numbers import integer
from meshflow.keyspace.replies import OK, CommandError, Reply, as_text
from meshflow.keyspace.table import NO_KEYS, Command, command, find_command

_MAX_BITS = 4096


def _bytes(text: str) -> bytes:
    return text.encode(errors="surrogateescape")


@command("ACL WHOAMI", "noscript", NO_KEYS)
def acl_whoami(client: Client) -> Reply:
    return _bytes(client.user.name) if client.user else None


@command("ACL USERS", "noscript", NO_KEYS)
def acl_users(client: Client) -> Reply:
    return [_bytes(name) for name in sorted(client.engine.users.by_name)]


@command("ACL LIST", "noscript", NO_KEYS)
def acl_list(client: Client) -> Reply:
    return [_bytes(f"user {user.describe()}") for _, user in sorted(client.engine.users.by_name.items())]


@command("ACL GETUSER", "noscript", NO_KEYS)
def acl_getuser(client: Client, name: bytes) -> Reply:
    user = client.engine.users.by_name.get(as_text(name))
    if user is None:
        return None
    flags = ["on" if user.is_on else "off", *([] if user.needs_password else ["nopass"])]
    return {
        b"flags": list(map(_bytes, flags)),
        b"passwords": list(map(_bytes, user.passwords)),
        **_describe(user.rights),
        b"selectors": [_describe(rights) for rights in user.selectors],
    }


def _describe(rights: Rights) -> dict[bytes, Reply]:
    parts = {b"commands": rights.rules, b"keys": rights.keys, b"channels": rights.channels}
    return {name: _bytes(" ".join(words)) for name, words in parts.items()}


@command("ACL SETUSER", "noscript", NO_KEYS)
def acl_setuser(client: Client, name: bytes, *rules: bytes) -> Reply:
    if b" " in name or b"\0" in name:
        raise CommandError("ERR Usernames can't contain spaces or null characters")
    engine, text = client.engine, as_text(name)
    old = engine.users.by_name.get(text)
    try:
        new = (old or User(text)).with_rules(map(as_text, rules))
    except RuleError as error:
        raise CommandError(f"ERR {error}") from None
    engine.users.by_name[text] = new
    for each in engine.clients.values():
        if each.user is not None and each.user.name == text and each.user is not TRUSTED:
            each.user = new
            each.guard()
    return OK


@command("ACL DELUSER", "noscript", NO_KEYS)
def acl_deluser(client: Client, name: bytes, *names: bytes) -> Reply:
    if b"default" in (name, *names):
        raise CommandError("ERR The 'default' user cannot be removed")
    users = client.engine.users.by_name
    found = {each for each in map(as_text, (name, *names)) if users.pop(each, None) is not None}
    for each in list(client.engine.clients.values()):
        if each.user is not None and each.user.name in found:
            each.close()
    return len(found)


@command("ACL CAT", "noscript", NO_KEYS)
def acl_cat(client: Client, category: bytes | None = None) -> Reply:
    if category is None:
        return [_bytes(name) for name in NAMES]
    name = as_text(category).lower()
    if name not in NAMES:
        raise CommandError(f"ERR Unknown category '{as_text(category)}'")
    return [_bytes(each) for each in sorted(commands_of(name))]


@command("ACL GENPASS", "noscript", NO_KEYS)
def acl_genpass(client: Client, bits: bytes = b"256") -> Reply:
    refusal = (
        "ERR ACL GENPASS argument must be the number of bits for the output password, a positive number up to "
        f"{_MAX_BITS}"
    )
    count = integer(bits, refusal)
    if not 1 <= count <= _MAX_BITS:
        raise CommandError(refusal)
    digits = -(-count // 4)
    return secrets.token_hex(digits)[:digits].encode()


@command("ACL DRYRUN", "noscript", NO_KEYS)
def acl_dryrun(client: Client, name: bytes, word: bytes, *arguments: bytes) -> Reply:
    user = client.engine.users.by_name.get(as_text(name))
    if user is None:
        raise CommandError(f"ERR User '{as_text(name)}' not found")
    request = [word, *arguments]
    found = find_command(request)
    if not isinstance(found, Command):
        raise CommandError(f"ERR Command '{as_text(word)}' not found")
    if not found.min_words <= len(request) <= found.max_words:
        raise CommandError(f"ERR wrong number of arguments for '{found.name}' command")
    refusal = user.refusal(found, request)
    if refusal is None:
        return OK
    if refusal.reason == "command":
        return _bytes(f"This user has no permissions to run the '{refusal.object}' command")
    return _bytes(f"This user has no permissions to access the '{refusal.object}' {refusal.reason}")


@command("ACL LOG", "noscript", NO_KEYS)
def acl_log(client: Client, count: bytes = b"10") -> Reply:
    refused, now_ms = client.engine.users.refused, client.engine.space.now_ms
    if count.upper() == b"RESET":
        refused.clear()
        return OK
    return [
        {
            b"count": each.times,
            b"reason": _bytes(each.refusal.reason),
            b"context": _bytes(each.context),
            b"object": _bytes(each.refusal.object),
            b"username": _bytes(each.user),
            b"age-seconds": (now_ms - each.at_ms) / 1000,
            b"client-info": _bytes(each.client),
        }
        for each in list(refused)[: max(integer(count), 0)]
    ]
