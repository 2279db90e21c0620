"""The graphs of `far_node.py`. Their tasks sleep, so that the links decide and not the cores."""

import os
import time

_VALUE_BYTES = 8_000_000
_VALUE_COUNT = 12
_MAKE_S = 1.2


def _sleep(number, seconds):
    time.sleep(seconds)
    return number


def _make(_number):
    time.sleep(_MAKE_S)
    return os.urandom(_VALUE_BYTES)


def _merge(*values):
    return sum(len(each) == _VALUE_BYTES for each in values)


def two_tasks(call):
    return [call(_sleep, call(_sleep, 0, 0), 0)]


def short_tasks(call):
    return [call(_sleep, number, 0.02) for number in range(300)]


def long_tasks(call):
    return [call(_sleep, number, 2) for number in range(60)]


def merged_values(call):
    return [call(_merge, *(call(_make, number) for number in range(_VALUE_COUNT)))]


EXPECTED = {
    "two_tasks": [0],
    "short_tasks": [*range(300)],
    "long_tasks": [*range(60)],
    "merged_values": [_VALUE_COUNT],
}
