"""The byte code of each Python version gives a call the same role."""

from contextlib import suppress
from textwrap import indent

import pytest

from meshflow.processes.runner.call_roles import role_of_call

CLEANUP = {"is_cleanup", "may_undo"}
FAILING = {*CLEANUP, "is_failing"}
CASES = {
    "CALL": set(),
    "try: CALL\nfinally: pass": set(),
    "try: 1 / x\nexcept Exception: pass\nCALL": set(),
    "while CALL:\n try: 1 / x\n except Exception: pass": set(),
    "try: x + 1\nfinally: y = CALL": CLEANUP,
    "try: return x * 2\nfinally: helper()": CLEANUP,
    "try: 1 / x\nfinally: CALL": FAILING,
    "try: 1 / x\nfinally: helper()": FAILING,
    "try:\n while True: 1 / x\nfinally: CALL": FAILING,
    "try:\n try: 1 / x\n finally: CALL\nexcept Exception: pass": CLEANUP,
    "try: 1 / x\nexcept Exception as error:\n for y in [1]: CALL\n raise": FAILING,
    "try: 1 / x\nexcept Exception: CALL": {"may_undo"},
    "try: 1 / x\nexcept Exception: helper()": {"may_undo"},
    "try: 1 / x\nexcept Exception: y = CALL": set(),
    "try: 1 / x\nexcept Exception: [].append(CALL)": set(),
    "try: 1 / x\nexcept Exception: return CALL": set(),
    "for y in [1]:\n try: 1 / x\n except Exception: y = CALL": set(),
    "with Closing(): pass": CLEANUP,
}

RUNTIME = """
class Handle:
    def result(self): pass
    def __await__(self): return iter(())
def call():
    roles.append(role_of_call(function.__code__, has_seen_failure=False))
    return Handle()
def run():
    if coroutine := function(0):
        coroutine.send(None)
"""
HELPERS = """
def helper(): return call().result()
class Closing:
    def __enter__(self): pass
    def __exit__(self, *error): call()
"""


@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize("body", CASES)
def test_the_role_follows_from_the_code_around_the_call(body, is_async):
    runtime = {"__name__": "meshflow.tasks.stand_in", "role_of_call": role_of_call, "roles": []}
    exec(RUNTIME, runtime)
    user = {"call": runtime["call"]}
    text = indent(body.replace("CALL", "await call()" if is_async else "call().result()"), " ")
    exec(f"{HELPERS}{'async ' * is_async}def function(x):\n{text}", user)
    runtime["function"] = user["function"]
    with suppress(ZeroDivisionError, StopIteration):
        runtime["run"]()
    (role,) = runtime["roles"]
    assert {name for name in FAILING if getattr(role, name)} == CASES[body]
