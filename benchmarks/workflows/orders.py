"""Orders that charge, wait for an approval, and ship."""

from pathlib import Path

from meshflow import task, wait_for, workflow

TIMEOUT_S = 3 * 24 * 3600


def mark(folder: str, event: str, number: int) -> None:
    """Show the benchmark how far an order has come."""
    Path(folder, event, str(number)).touch()


@task
def perform(folder: str, event: str, number: int) -> None:
    """A step of an order."""
    mark(folder, event, number)


@task(suspend=True)
def order(number: int, folder: str) -> None:
    """One order."""
    perform(folder, "charged", number).result()
    approval = wait_for(f"approval{number}", timeout=TIMEOUT_S, type=bool)
    mark(folder, "asked", number)
    if approval.result():
        perform(folder, "shipped", number).result()


@workflow
def one_order(number: int, folder: str) -> object:
    """An order as a run."""
    return order(number, folder)


@workflow
def all_orders(count: int, folder: str) -> object:
    """The orders as one map."""
    return order.map([*range(count)], folder=folder)
