import pytest

from meshflow.processes.runner.elapsed_time import condition_on_elapsed_time


@pytest.mark.parametrize(
    ("lines", "line"),
    [
        (["end = time.time() + 20", "while time.time() < end:", "  poll()"], 3),
        (["began = monotonic()", "for _ in x:", "  passed = monotonic() - began", "  if passed > 5: break"], 5),
        (["x.end = datetime.now(UTC) + DAY", "return datetime.datetime.now(UTC) >= x.end"], 3),
        (["def inner():", "  began = time()", "  return time() - began > 5"], 4),
        (["began = time.time()", "while x < 5:", "  print(time.time() - began)"], None),
        (
            [
                "t = time()",
                "for _ in x:",
                "    if time() - t > 5:",
                "        log.info(x)",
                "        t = time()",
                "    poll()",
            ],
            None,
        ),
        (["t = time()", "for _ in x:", "    poll()", "    if time() - t > 5: print(x)"], None),
        (["t = time()", "for _ in x:", "    if time() - t > 5:", "        print(x)", "        break", "poll()"], 4),
        (["t = time()", "while time() - t < 5:", "    print(poll().result())", "poll()"], 3),
        (["t = time()", "passed = time() - t", "print(1 / passed if passed > 0 else 0)"], None),
        (["while time.time() < x:", "  poll()"], None),
        (["end = now().result() + 20", "while now().result() < end: poll()"], None),
        (["end = await shop.now() + 20", "while shop.now().result() < end: poll()"], None),
        (["end = loop.time() + 20", "while loop.time() < end: poll()"], 3),
        (["def clock(): return datetime.now()", "end = clock() + DAY", "while clock() < end: poll()"], 4),
        (["def left(b): return b.end - time()", "def begin(b): b.end = time() + 5", "while left(x) > 0: poll()"], 4),
        (["for attempt in Retrying(stop=stop_after_delay(5)): poll()"], 2),
        (["end = time() + 5", "is_over = lambda: time() > end", "while not is_over(): poll()"], 3),
        (["now = lambda: time()", "end = now() + 5", "while now() < end: poll()"], 4),
        (["end = np.datetime64('now') + DAY", "while np.datetime64('now') < end: poll()"], 3),
        (["first = x.time", "return x.time > first"], None),
    ],
)
def test_only_a_comparison_of_two_readings_counts(lines, line):
    code = compile("\n  ".join(["async def caller(x):", *lines]), "/project/flow.py", "exec")
    assert condition_on_elapsed_time([code]) == (f"line {line} of flow.py" if line else "")
