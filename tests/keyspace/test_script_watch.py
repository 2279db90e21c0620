"""While a script is within one function of Lua, another thread speaks for its keeper."""

import threading
from functools import partial

from meshflow.keyspace.commands.scripts import run_for
from meshflow.keyspace.engine import Engine
from meshflow.keyspace.keeper import ScriptWatch
from meshflow.keyspace.replies import Reply

PATIENCE_S = 30.0


def test_watchdog_calls_back_only_while_long_script_runs() -> None:
    engine = Engine()
    client = engine.connect()
    spoken: list[float] = []
    has_spoken = threading.Event()

    def speak(took_s: float) -> None:
        assert engine.script_client is client, "only while a script runs"
        spoken.append(took_s)
        if len(spoken) == 3:
            has_spoken.set()

    def within_lua(*_: object) -> Reply:
        assert has_spoken.wait(PATIENCE_S)
        return None

    watch = ScriptWatch(engine, speak)
    try:
        run_for(client, within_lua, b"0", (), only_reads=False)
        with engine.guard:
            count = len(spoken)
        assert spoken == sorted(spoken)
        run_for(client, partial(lambda *_: None), b"0", (), only_reads=False)
        assert len(spoken) == count, "a short one needs nobody"
    finally:
        watch.close()
