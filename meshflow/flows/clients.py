"""The check of the `client` that the functions of flows get."""

from meshflow.errors import UsageError


def check_blocking(client: object) -> None:
    """Raises:
    UsageError: it is an `AsyncClient`.
    """
    if hasattr(type(client), "__aenter__"):
        raise UsageError(
            "the functions of meshflow.flows block, so they need a Client, not an AsyncClient; in an event loop, write "
            "`with meshflow.Client() as blocking: await asyncio.to_thread(function, ..., client=blocking)`"
        )
