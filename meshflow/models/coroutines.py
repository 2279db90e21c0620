"""Runs the functions of tasks and calls that are `async`."""

from types import CoroutineType


def completed(value: object) -> object:
    """The value itself; or if an `async` function has returned it, its result in a new event loop."""
    if type(value) is not CoroutineType:
        return value
    import asyncio  # Few functions need it.

    return asyncio.run(value)
