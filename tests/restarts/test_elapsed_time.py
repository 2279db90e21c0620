from types import CodeType

import pytest

from meshflow.processes.runner.elapsed_time import condition_on_elapsed_time, use_of_elapsed_time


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


@pytest.mark.parametrize(
    ("lines", "line"),
    [
        (["return time() - began"], 4),
        (["passed = time() - began", "return {", "  'seconds': passed,", "}"], 6),
        (["return time() - began, poll().result()"], 4),
        (["x['seconds'] = time() - began", "return x"], 4),
        (["x.append(round(time() - began))"], 4),
        (["def passed(): return time() - began", "return passed()"], 5),
        (["def passed(): return time() - began", "print(passed())"], None),
        (["passed = time() - began", "log.info(", "  'took %s',", "  passed,", ")", "return x"], None),
        (["print(f'{time() - began:.1f} s')", "return x"], None),
        (["if time() - began > 5: print(x)"], None),
        (["logging.getLogger(x).info('%s', time() - began if x else 0)"], None),
        (["passed = round(", "  time() - began,", ")", "print(passed)"], None),
        (["report = {'error': x}", "return time() - began"], 5),
        (["return now().result() - x"], None),
    ],
)
def test_elapsed_time_counts_unless_it_is_only_logged(lines, line):
    source = "\n  ".join(["def caller(x):", "began = time()", "poll().result()", *lines])
    (code,) = [each for each in compile(source, "/project/flow.py", "exec").co_consts if isinstance(each, CodeType)]
    assert use_of_elapsed_time([code]) == (f"line {line} of flow.py" if line else "")
