"""Scripts in Lua, compared with a real Redis."""

import time

import pytest

from tests.keyspace.oracle import Both

SCRIPTS = [
    "return 1",
    "return 3.99",
    "return 'a'..'b'..1.5",
    "return {1, 2.9, 'a', {'b', 3}, nil, 4}",
    "return nil",
    "return true",
    "return false",
    "return {ok='fine'}",
    "return {err='MY problem'}",
    "return KEYS[1] .. ARGV[1] .. #ARGV",
    "return foo",
    "x = 1",
    "return",
    "retur",
    "error('boo')",
    "error({err='boo'})",
    "return redis.error_reply('x')",
    "return redis.error_reply('MY x')",
    "return redis.status_reply('x')",
    "return redis.sha1hex('')",
    "local reply = redis.call('nosuch') return reply",
    "local reply = redis.call('get') return reply",
    "return redis.pcall('get')",
    "local reply = redis.call('multi') return reply",
    "local reply = redis.call('blpop', 'l', 0) return reply",
    "local reply = redis.call() return reply",
    "local reply = redis.call({}) return reply",
    "return redis.call('set', KEYS[1], 5)",
    "return {redis.call('incr', 'n'), redis.call('get', 'none'), redis.call('lrange', 'l', 0, -1)}",
    "local reply = redis.call('lpush', 'text', 'a') return reply",
    "return tostring(redis.call('get', 'none'))",
    "local fine, problem = pcall(redis.call, 'nosuch') return problem",
    "redis.call('select', 3) return redis.call('set', 'there', 1)",
    "return redis.call('zadd', 'z', 1.5, 'm') .. redis.call('zscore', 'z', 'm')",
    "return cjson.encode({1, 2, {a='x'}}) .. cjson.decode('{\"b\": [1, 2.5]}').b[2]",
    "return cjson.decode('[null]')[1] == cjson.null",
    "return {bit.band(7, 12), bit.bor(1, 2, 4), bit.bnot(0), bit.lshift(1, 31), bit.rshift(-1, 1), bit.tohex(255)}",
    "return string.format('%s %d', 'a', 5) .. table.concat({1, 2}, ',') .. math.floor(2.7)",
    "local t = {} for word in string.gmatch('a b c', '%a') do t[#t + 1] = word end return t",
    "return loadstring('return 5')()",
    "string.format = nil",
    "return {redis.call('hgetall', 'h'), redis.call('type', 'h')}",
]


@pytest.mark.parametrize("script", SCRIPTS)
def test_script_results_match_redis(both: Both, script: str) -> None:
    both("SET text 1", "RPUSH l a b", "HSET h f 1")
    both([b"EVAL", script.encode(), b"1", b"key", b"one", b"two"], "GET key", "GET n", "GET there")


@pytest.mark.parametrize(
    "head",
    ["#!lua", "#!lua flags=", "#!lua  flags=no-writes,allow-oom", "#!lua name=x", "#!lua flags=x", "#!js", "#!", "#"],
)
def test_script_shebang_flags_match_redis(both: Both, head: str) -> None:
    for body in ("return redis.call('get', 'text')", "local a = redis.call('set', 'b', 1) return a", "\n\nerror('x')"):
        script = f"{head}\n{body}".encode()
        both([b"EVAL", script, b"0"], [b"EVAL_RO", script, b"0"], [b"SCRIPT", b"LOAD", script])
    both([b"EVAL", head.encode(), b"0"], "GET b")


def test_coroutines_are_as_in_redis(both: Both) -> None:
    script = """
        local made = coroutine.wrap(function(a, b) local c = coroutine.yield(a + b) return c, 2 end)
        local other = coroutine.create(function() coroutine.yield(1) error('x') end)
        local first, last = made(1, 2), {made(5)}
        return {first, last, {coroutine.resume(other)}, coroutine.status(other), #{coroutine.resume(other)}}
    """
    both([b"EVAL", script.encode(), b"0"], [b"EVAL", b"coroutine.wrap(function() nope() end)()", b"0"])


def test_scripts_are_kept_by_their_digest(both: Both) -> None:
    both(
        "SCRIPT FLUSH", "SCRIPT LOAD 'return 5'", "EVALSHA 4ca238f611c9d0ae4e9a75a5dbac22aedc379801 0", "EVALSHA abc 0"
    )
    both("SCRIPT EXISTS 4CA238f611c9d0ae4e9a75a5dbac22aedc379801 abc", "SCRIPT FLUSH nope", "SCRIPT LOAD 'retur'")
    both("EVAL 'return 1' x", "EVAL 'return 1' 2 a", "EVAL 'return 1' -1", "SCRIPT KILL")
    both([b"EVAL_RO", b"local a = redis.call('set', 'a', 1)", b"0"], "EVAL_RO 'return 1' 0")


@pytest.mark.parametrize("end", [b"", b" error('no')", b" local x = redis.call('lpush', 'a', 1)"])
def test_script_writes_are_logged_command_by_command(both: Both, end: bytes) -> None:
    """Also if it fails then."""
    both([b"EVAL", b"redis.call('set', 'a', 1) redis.call('get', 'a') redis.call('incr', 'a')" + end, b"0"])
    assert [change.request for change in both.engine.log] == [[b"set", b"a", b"1"], [b"incr", b"a"]]


@pytest.mark.parametrize(
    "script",
    [
        "while true do end",
        "while true do pcall(function() while true do end end) end",
        "coroutine.wrap(function() while true do end end)()",
        "while true do redis.call('lrange', 'l', 0, -1) end",
        "return string.rep('x', 1e9)",
        "return getmetatable('').__index",
        "return getmetatable(_G)",
        "return redis.call.__globals__",
        "return python",
        "return os",
        "return loadstring('return os')()",
        "return debug",
        "rawset(_G, 'y', 1)",
    ],
)
def test_script_cannot_escape_sandbox_or_run_forever(both: Both, script: str) -> None:
    both.engine.settings.script_s, both.engine.host.clock_ns = 0.05, time.perf_counter_ns
    assert both.ours([b"EVAL", script.encode(), b"0"])[:1] in (b"-", b"$")
    assert both.ours([b"EVAL", b"return 1", b"0"]) == b":1\r\n"


@pytest.mark.parametrize(
    "expression",
    [
        "cmsgpack.unpack(cmsgpack.pack({1, 2, 'x', {a = 5}}))[4].a",
        "{cmsgpack.unpack(cmsgpack.pack('a', 7, 1.5))}",
        "cmsgpack.pack({a = 1, b = {true, 'x'}}) ~= nil",
        "cmsgpack.pack(1, 200, -5, 'abc', {1, 2})",
        "struct.pack('>I2i4b', 258, -2, 7)",
        "struct.pack('<hHsc3c0', 1, 65535, 'ab', 'defg', 'xyz')",
        "{struct.unpack('>I2i4b', struct.pack('>I2i4b', 258, -2, 7))}",
        "{struct.unpack('<sbc0', struct.pack('<sbc0', 'ab', 3, 'xyz'))}",
        "struct.size('>I2i4bd')",
        "{struct.unpack('I4', 'abcdefgh', 5)}",
    ],
)
def test_lua_libraries_match_redis(both: Both, expression: str) -> None:
    both([b"EVAL", f"return {expression}".encode(), b"0"])
