"""The asyncio classes have all that the blocking ones have, and all kinds of client are a `Client`."""

import asyncio
import inspect
import pydoc
from collections.abc import Iterator
from concurrent.futures import Future
from types import SimpleNamespace
from typing import Any

import pytest

import meshflow
from meshflow.client.async_client import AsyncClient, AsyncPageClient
from meshflow.client.async_run_handle import AsyncRunHandle
from meshflow.client.async_wrappers import AsyncDocument, AsyncSchedules
from meshflow.client.client import Client, PageClient
from meshflow.client.schedules import Schedules
from meshflow.errors import UsageError
from meshflow.models.datastore import DataStoreDocument
from meshflow.moved import FormerName
from meshflow.session.calls.async_calls import AsyncCallScope, AsyncFuture
from meshflow.session.calls.calls import CallScope
from meshflow.session.calls.future import CallFuture
from meshflow.session.runs.handle import RunHandle

PAIRS = [
    (Client, AsyncClient),
    (RunHandle, AsyncRunHandle),
    (CallScope, AsyncCallScope),
    (Schedules, AsyncSchedules),
    (DataStoreDocument, AsyncDocument),
]

NEVER_BLOCK = {"cancel", "describe", "follow", "handle", "options", "submit"}


def is_former(owner: object, name: str) -> bool:
    return isinstance(inspect.getattr_static(owner, name), FormerName)


def public(owner: object) -> set[str]:
    return {name for name in dir(owner) if not name.startswith("_") and not is_former(owner, name)}


def parameters(function: Any) -> list[tuple[object, ...]]:
    return [(each.name, each.kind, each.default) for each in inspect.signature(function).parameters.values()]


def methods(cls: type) -> Iterator[str]:
    return (name for name in sorted(public(cls)) if inspect.isfunction(getattr(cls, name)))


@pytest.mark.parametrize(("blocking", "asynchronous"), PAIRS)
def test_an_async_class_has_all_names_and_parameters(blocking: type, asynchronous: type) -> None:
    assert public(blocking) - public(asynchronous) == set()
    for name in methods(blocking):
        method = getattr(asynchronous, name)
        assert parameters(method) == parameters(getattr(blocking, name)), name
        assert inspect.getdoc(method), name
        is_async = inspect.iscoroutinefunction(method) or "Async" in str(inspect.signature(method).return_annotation)
        assert is_async or name in NEVER_BLOCK, name


@pytest.mark.parametrize(("blocking", "asynchronous"), [(Client, AsyncClient), (PageClient, AsyncPageClient)])
def test_an_async_client_takes_all_arguments_of_a_client(blocking: Any, asynchronous: Any) -> None:
    assert set(parameters(blocking.__init__)) <= set(parameters(asynchronous.__init__))


def test_instances_have_no_further_attributes(client: Client) -> None:
    assert public(client) - public(AsyncClient) == set()


def test_an_async_future_has_all_that_a_caller_uses() -> None:
    for_producers = {"abandon", "set_cached", "set_running_or_notify_cancel"}
    assert public(CallFuture) - public(AsyncFuture) == for_producers
    assert issubclass(AsyncFuture, asyncio.Future)
    assert issubclass(CallFuture, Future)


def test_help_shows_generated_methods_with_their_signatures() -> None:
    text = pydoc.plain(pydoc.render_doc(AsyncClient)).replace("'", "")
    assert "async stop_node(self, reference: str) -> bool" in text
    assert "async run(self, reference: str = @last) -> AsyncRunHandle" in text
    assert "Drain a node" in text


def test_a_local_client_is_a_client_that_refuses_work_before_its_block() -> None:
    client = meshflow.local()
    assert (isinstance(client, Client), client.is_closed, repr(client)) == (True, True, "<Client: not started>")
    for use in (client.nodes, client.runs, lambda: client.map(abs, [1]), lambda: client.schedules.all()):
        with pytest.raises(UsageError, match=r"with meshflow\.local\(\) as client"):
            use()


def test_a_subclass_of_client_gets_a_working_client_of_a_page() -> None:
    class Own(Client):
        pass

    assert repr(Own("http://127.0.0.1")) == repr(Client("http://127.0.0.1")) == "<PageClient of 127.0.0.1>"


def former(owner: object, name: str, advice: str) -> Any:
    with pytest.warns(DeprecationWarning, match=rf"\.{name} is deprecated; use {advice}$") as caught:
        found = getattr(owner, name)
    assert [each.filename for each in caught] == [__file__]
    return found


def test_names_of_the_first_release_work_with_a_warning(client: Client) -> None:
    assert former(client, "told", "describe")() == client.describe()
    assert former(client, "listen", "connections.dedicated")() is client.mesh
    assert former(client, "shared_mesh", "connections.shared") is client.connections.shared
    assert former(client, "loop", "connections.loop") == client.connections.loop
    assert former(client, "ending", "connections.wait_in_loop")("0" * 24) is None, "this thread listens itself"


def test_a_program_may_use_a_former_name_for_its_own_attribute(client: Any) -> None:
    client.loop = "its own"
    assert client.loop == "its own"


def test_a_document_keeps_a_notebook_by_the_former_name() -> None:
    requests: list[Any] = []
    document = DataStoreDocument(requests.append, "0" * 24)
    former(document, "keep_notebook", "save_notebook")("main", "plot", b"cells")
    document.save_notebook("main", "plot", b"cells")
    assert requests == [requests[1], requests[1]]


def test_an_async_client_listens_by_the_former_keyword() -> None:
    class Reached(Exception):
        pass

    def start(mesh: object) -> Any:
        raise Reached(mesh)

    client = SimpleNamespace(connections=SimpleNamespace(loop=lambda: "the loop"))
    with pytest.warns(DeprecationWarning, match="use subscribe="), pytest.raises(Reached, match="the loop"):
        asyncio.run(anext(AsyncClient.listen(client, start=start)))
