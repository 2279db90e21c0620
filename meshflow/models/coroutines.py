"""Runs the functions of tasks and calls that are `async`."""

from types import CoroutineType


def completed(value: object) -> object:
    """The value itself; or if an `async` function has returned it, its result in a new event loop."""
    if type(value) is not CoroutineType:
        return value
    import asyncio  # Few functions need it.

    if asyncio._get_running_loop() is None:
        return asyncio.run(value)
    from concurrent.futures import ThreadPoolExecutor

    with ThreadPoolExecutor(1) as thread:  # A task is debugged in a notebook.
        return thread.submit(asyncio.run, value).result()
