"""Runs the functions of tasks and calls that are `async`."""

from types import CoroutineType

has_leftovers = False
"""Whether the user's code has left asyncio tasks running. A module may rely on them, so no further task may use this
process."""


def completed(value: object, *, is_call: bool = False) -> object:
    """The value itself; or if an `async` function has returned it, its result in the event loop of this process."""
    global has_leftovers
    if type(value) is not CoroutineType:
        return value
    import asyncio  # Few functions need these.
    import threading
    from concurrent.futures import ThreadPoolExecutor

    from meshflow.models.event_loop import shared_loop

    if asyncio._get_running_loop() is not None:  # A task is debugged in a notebook.
        with ThreadPoolExecutor(1) as thread:
            return thread.submit(asyncio.run, value).result()
    if threading.current_thread() is not threading.main_thread():
        return asyncio.run(value)
    loop = shared_loop()
    try:
        return loop.run(value, is_call=is_call)
    finally:
        has_leftovers |= loop.has_leftovers
