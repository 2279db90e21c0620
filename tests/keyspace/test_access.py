"""Users and their rights, compared with a real Redis."""

import hiredis
import pytest

from meshflow.keyspace.categories import categories_of
from meshflow.keyspace.engine import Engine
from meshflow.keyspace.key_uses import uses_of
from meshflow.keyspace.settings import Settings
from meshflow.keyspace.table import COMMANDS
from tests.keyspace.oracle import Both, Redis, parsed


@pytest.fixture
def users(both: Both) -> Both:
    """Without users from other tests."""
    both.redis.say([b"ACL", b"DELUSER", b"u"])
    both.redis.say([b"ACL", b"LOG", b"RESET"])
    return both


def test_commands_are_in_the_same_categories_as_in_redis(redis: Redis) -> None:
    for command in {each.name: each for each in COMMANDS.values()}.values():
        (theirs,) = parsed(redis.say([b"COMMAND", b"INFO", command.name.encode()]))
        if theirs is not None and not command.name.endswith("|help"):
            assert {f"@{each}" for each in categories_of(command)} == set(theirs[6]), command.name


def test_commands_use_their_keys_as_in_redis(redis: Redis) -> None:
    for line in ("GET a", "SET a 1", "SET a 1 GET", "LMOVE a b LEFT LEFT", "SINTERSTORE a b c", "DEL a b", "COPY a b"):
        request = line.encode().split()
        theirs = parsed(redis.say([b"COMMAND", b"GETKEYSANDFLAGS", *request]))
        uses = uses_of(request[0].decode().lower(), request, len(theirs))
        assert [[*each] for each in uses] == [[*flags] for _, flags in theirs], line


def test_acl_rules_for_commands_keys_and_channels_match_redis(users: Both) -> None:
    for rules in (
        "on >pw ~a* +get +@string -set &ch* +config|get",
        "reset on nopass ~a* %R~r* %W~w* +@read -@read +@all -@dangerous +keys",
        "reset allkeys allchannels allcommands",
        "resetkeys resetchannels nocommands +client|id +client -client|id",
        "reset on nopass (+get ~x*) (+@hash &c* %RW~y*) +ping",
    ):
        users(f"ACL SETUSER u {rules}")
        for line in ("GET a", "GET b", "SET a 1", "CONFIG GET x", "CONFIG SET a b", "KEYS *", "GET x", "HGET y f"):
            users(f"ACL DRYRUN u {line}")
        for line in ("GET r", "GET w", "SET r 1", "SET w 1", "SET w 1 GET", "COPY r w", "COPY w r", "MGET r w"):
            users(f"ACL DRYRUN u {line}")
    users("ACL DRYRUN nobody GET a", "ACL DRYRUN u GET", "ACL DRYRUN u NOPE")


@pytest.mark.parametrize("rule", ["get", "+@nope", "+nope", "<pw", "#12", "%X~a", "~* ~x", "&* &x", "(+get", "(nope)"])
def test_invalid_acl_rules_are_rejected_as_in_redis(users: Both, rule: str) -> None:
    users(f"ACL SETUSER u {rule}", "ACL USERS")


def test_permission_errors_match_redis(users: Both) -> None:
    users("ACL SETUSER u on >pw ~a* &ch* +get +mget +publish +multi +exec +acl|whoami +eval", "AUTH u no", "AUTH u pw")
    users("GET a", "GET b", "SET a 1", "MGET a b", "PUBLISH ch 1", "PUBLISH x 1", "ACL WHOAMI", "FLUSHALL", "NOPE")
    users("MULTI", "GET a", "EXEC", "MULTI", "SET a 1", "EXEC", "GET")
    users("EVAL \"return redis.call('GET', 'a')\" 0", "RESET", "ACL WHOAMI", "ACL DELUSER u", "AUTH u pw")


def test_denied_commands_appear_in_acl_log(users: Both) -> None:
    users("ACL SETUSER u on nopass ~a* +get", "AUTH u x", "GET b", "GET b", "SET a 1", "RESET")
    theirs = parsed(users.redis.say([b"ACL", b"LOG"]))
    ours = parsed(users.ours([b"ACL", b"LOG"]))
    kept = slice(0, 10)  # up to how long ago it was, which differs
    assert [each[kept] for each in ours] == [each[kept] for each in theirs]
    users("ACL LOG RESET", "ACL LOG")


def test_commands_require_auth_when_password_is_set() -> None:
    engine = Engine(Settings(password=b"pw"))
    stranger = engine.connect(user=engine.users.anonymous_user())
    for request in ([b"GET", b"a"], [b"AUTH", b"no"], [b"AUTH", b"pw"], [b"GET", b"a"]):
        engine.run(stranger, [request], 0)
    refused, wrong, right, nothing = map(parsed, stranger.output)
    assert (str(refused), right, nothing) == ("NOAUTH Authentication required.", "OK", None)
    assert str(wrong).startswith("WRONGPASS")


def test_script_is_limited_by_acl_of_its_user(users: Both) -> None:
    users("ACL SETUSER u on nopass ~a* +get +eval", "AUTH u x")
    for script in ("return redis.call('GET', 'b')", "return redis.call('SET', 'a', 1)"):
        with pytest.raises(hiredis.ReplyError, match="The user executing the script can't"):
            raise parsed(users.ours([b"EVAL", script.encode(), b"0"]))
