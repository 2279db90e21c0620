"""What users get wrong easily is told in words that say what to do."""

import pickle
from collections.abc import Callable
from typing import Any

import pytest

import meshflow
from meshflow.client.async_client import AsyncClient
from meshflow.client.client import Client
from meshflow.errors import UsageError
from meshflow.network.problems import NobodyThere
from meshflow.session.calls.async_calls import AsyncFuture
from meshflow.session.connection.mesh import NoMesh
from tests.client.fake_mesh import FakeMesh


@meshflow.workflow
def counting(to: int = 1) -> None:
    pass


@meshflow.task
def first() -> int:
    return 1


@meshflow.workflow
def texts() -> None:
    print(f"{first()}")


def start_local(**options: Any) -> None:
    with meshflow.local(**options):
        raise AssertionError("it has started")


@pytest.mark.parametrize(
    ("slip", "told"),
    [
        (lambda _: start_local(queues="gpu"), "queues must be a list of names.*not 'gpu'"),
        (lambda _: start_local(queues=[]), "queues must be a list of names"),
        (lambda _: start_local(slots=0), "slots must be a whole number above 0"),
        (lambda _: start_local(slots="2"), "slots must be a whole number above 0"),
        (lambda _: meshflow.local().submit(abs, -1), r"with meshflow\.local\(\) as client: client\.submit"),  # type: ignore[attr-defined]
        (lambda _: start_local(config="mine.yml"), r"Config\.from_file\(path\)"),
        (lambda _: Client("host:7000"), "connect='host:port'"),  # type: ignore[arg-type]
        (lambda client: client.submit("simple", 5), r"given as a mapping: .*\{'NAME': 5\}"),
        (lambda client: client.submit(counting, to=5), r"given as a mapping: .*\{'to': 5\}"),
        (lambda client: client.submit(counting, {"too": 5}), "'counting' has no parameter 'too'; did you mean 'to'"),
        (lambda client: client.submit(texts), "'first' returns cannot be put into a text"),
        (lambda client: client.map(counting, [1, 2]), "'counting' is a workflow"),
        (lambda _: meshflow.task(retry=3)(first.function), "steps have no option 'retry'; there are queue, retries, "),  # type: ignore[call-overload]
        (lambda client: client.options(timeuot=3), "no option 'timeuot'; there are queue, retries, .*timeout"),
        (lambda client: client.options(timeout="3:00"), "timeout is .* but must be a duration"),
        (lambda client: client.options(cache="no"), "cache is .* must be True or False"),
    ],
)
def test_common_mistake_raises_with_hint(client: Client, slip: Callable[[Client], object], told: str) -> None:
    with pytest.raises((UsageError, TypeError, AttributeError), match=told):
        slip(client)


def test_client_passed_as_max_workers_raises_with_hint(client: Client) -> None:
    with pytest.raises(TypeError, match="a client is given as client="):
        meshflow.Executor(client)  # type: ignore[arg-type]


def test_pickling_executor_or_async_future_raises_with_hint(client: Client) -> None:
    with pytest.raises(TypeError, match=r"make one there: meshflow\.Executor"):
        pickle.dumps(object.__new__(meshflow.Executor))
    with pytest.raises(TypeError, match="await it, and send its result"):
        pickle.dumps(AsyncFuture.__new__(AsyncFuture))


@pytest.mark.slow
def test_closed_client_raises_instead_of_reconnecting(client: Client) -> None:
    run = client.submit(counting)
    client.close()
    for use in (lambda: client.submit(counting), lambda: client.map(abs, [1]), client.nodes, run.view):
        with pytest.raises(UsageError, match="was closed"):
            use()


def test_refused_connection_does_not_report_submission_as_possibly_accepted(mesh: FakeMesh, client: Client) -> None:
    for address, node in mesh.nodes.items():
        node.problem = NobodyThere(address, "connection refused")
    with pytest.raises(NoMesh, match="connection refused") as raised:
        client.submit(counting)
    assert "accepted" not in str(raised.value)


def test_unopened_async_client_raises_with_hint(client: Client) -> None:
    with pytest.raises(RuntimeError, match="async with"):
        AsyncClient(client=client).submit(abs, 1)
