"""Whatever a client says, the engine answers or refuses: nothing else comes out of it."""

import random

import pytest

from meshflow.keyspace.engine import Engine
from meshflow.keyspace.table import COMMANDS

WORDS = b"""
    a b c {x}d 0 1 -1 2 3 100 -100 99999999999999999999 9223372036854775807 -9223372036854775808 1.5 nan inf -inf 1e400
    ( [a (a [ + - * # x->f *->f > $ ~ = 0-0 1-1 5-* 1-2-3 #1 #-1 u8 i64 u64 \\ [a-z g cons string list m km default
    NX XX GT LT CH INCR EX PX EXAT PXAT KEEPTTL GET PERSIST COUNT MATCH TYPE LIMIT BY ALPHA DESC STORE STOREDIST REV
    WITHSCORES WITHVALUES BYSCORE BYLEX BYRADIUS BYBOX FROMMEMBER FROMLONLAT ANY WITHCOORD LEFT RIGHT BEFORE AFTER RANK
    MAXLEN MINID NOMKSTREAM MKSTREAM GROUP STREAMS IDLE JUSTID FORCE RETRYCOUNT LASTID FULL BLOCK NOACK ENTRIESREAD
    WEIGHTS AGGREGATE SUM MIN AND NOT BIT BYTE OVERFLOW SAT FAIL SET REPLACE ABSTTL ASYNC ON OFF SKIP YES NO ID ADDR LEN
    IDX MINMATCHLEN SAMPLES FILTERBY ACLCAT PATTERN""".split()
WORDS += [b"", b"\xff\0\n", b"x" * 300]


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_random_requests_do_not_raise(seed: int) -> None:
    rng = random.Random(seed)
    engine = Engine()
    clients = [engine.connect() for _ in range(3)]
    commands = [command for name, command in COMMANDS.items() if name.isupper()]
    for now_ms in range(8_000):
        client, command = rng.choice(clients), rng.choice(commands)
        parts = command.name.encode().upper().split(b"|")
        wanted = max(rng.randint(1, 8), command.min_words if rng.random() < 0.6 else 0)
        request = parts + [rng.choice(WORDS) for _ in range(wanted - len(parts))]
        engine.run(client, [request], now_ms)
        if client.waiting is not None or client.muted or client.queued is not None:
            engine.disconnect(client)
            clients[clients.index(client)] = engine.connect()
        for each in clients:
            each.output.clear()
    assert engine.statistics["total_commands_processed"] > 1_000
