"""Tries the ports of a target, as a node would use them."""

import socket
from contextlib import closing, suppress
from functools import partial

from meshflow.core.findings import NO_ROUTE
from meshflow.errors import MeshflowError
from meshflow.ids import NodeId, RunId
from meshflow.network.address import addresses_to_try, parse_address
from meshflow.network.problems import NotANode, WrongKey
from meshflow.protocol.blob_messages import AskBlob, BlobAt
from meshflow.protocol.client_messages import AskStatus, NodeStatus
from meshflow.protocol.inspection import Cause, Failure, Port, Target
from meshflow.protocol.inspection_messages import TEST_VALUE
from meshflow.protocol.member import Endpoints
from meshflow.protocol.structs import replace
from meshflow.session.connection.inspection import ask
from meshflow.session.connection.mesh import Dial, Link
from meshflow.system.memory_file import write_memory_file
from meshflow.system.time_limit import results_within
from meshflow.values.transfer import Connection

CONNECT_S = 3.0
"""The time for TCP to connect, as between nodes."""

ANSWER_S = 5.0

LIMIT_S = 2 * (CONNECT_S + ANSWER_S)
"""The longest time that a try takes."""

CHOICE_S = 2 * CONNECT_S + 2
"""The same for `choose_address`."""


def try_port(target: Target, port: Port = Port.NODE) -> Failure | None:
    """Only connect. Unlike ZeroMQ, the kernel tells why this fails."""
    address = parse_address(target.address)
    place = address.host, target.replica_port if port is Port.REPLICA else address.port
    try:
        tried = results_within(CONNECT_S + 1, {0: lambda: socket.create_connection(place, CONNECT_S).close()})
    except (socket.gaierror, UnicodeError):
        return Failure(target.id, port, Cause.UNKNOWN_NAME)
    except OSError as error:
        return Failure(target.id, port, Cause.CLOSED, (error.strerror or "no answer").lower())
    return None if tried else Failure(target.id, port, Cause.CLOSED, "no answer")


def status_of(target: Target, link: Link, timeout_s: float = ANSWER_S) -> NodeStatus | Failure:
    """The answer of the target, if it is the one at the other end."""
    failure = partial(Failure, target.id, Port.NODE)
    try:
        status = ask(link, AskStatus, timeout_s)
    except WrongKey:
        return failure(Cause.STRANGER, "a node with another key")
    except NotANode:
        return failure(Cause.STRANGER, "another program")
    except MeshflowError:
        status = None
    if not isinstance(status, NodeStatus):
        return failure(Cause.SILENT)
    return status if status.member.id == target.id else failure(Cause.STRANGER, f"node {status.member.name}")


def choose_address(target: Target, dial: Dial | None) -> Target:
    """The target with only the address that a node would use. If it answers at none, this is the first with an open
    port, or else the first with a route."""
    if not target.further:
        return target
    addresses = (target.address, *target.further)
    if dial is not None:
        with suppress(MeshflowError), closing(dial(Endpoints(NodeId(target.id), addresses))) as link:
            if ask(link, AskStatus, CONNECT_S) is not None:
                return replace(target, address=link.address, further=())
    choices = [replace(target, address=str(each), further=()) for each in addresses_to_try(addresses)]
    failures = results_within(CONNECT_S + 1, {each: partial(try_port, each) for each in choices})
    details = {each: failure.detail if failure else "" for each, failure in failures.items()}
    return min(details, key=lambda each: (bool(details[each]), details[each] == NO_ROUTE), default=choices[0])


def try_node(target: Target, dial: Dial | None) -> Failure | None:
    """Try the node's own port, and then that for large values. `dial` is None on a host that has no key."""
    if (failure := try_port(target)) or dial is None or not target.is_node:
        return failure
    with closing(dial(target.address)) as link:
        if isinstance(status := status_of(target, link), Failure):
            return status
        return _fetch_test_value(target, link) if target.has_test_value else None


def _fetch_test_value(target: Target, link: Link) -> Failure | None:
    connection, address = Connection(), parse_address(target.address)
    failure = partial(Failure, target.id, Port.VALUES)
    try:
        offer = ask(link, lambda number: AskBlob(number, RunId(""), TEST_VALUE, is_for_store=False), ANSWER_S)
        if not isinstance(offer, BlobAt) or not offer.size_bytes:
            return failure(Cause.CLOSED, "the node opens no such port")
        if closed := try_port(replace(target, address=str(replace(address, port=offer.port))), Port.VALUES):
            return closed
        into = write_memory_file([])
        receive = partial(connection.receive, address.host, offer.port, offer.ticket, offer.key, offer.size_bytes, into)
        return None if results_within(CONNECT_S, {0: receive}) else failure(Cause.SILENT)
    except (OSError, MeshflowError) as error:
        return failure(Cause.CLOSED, (getattr(error, "strerror", "") or str(error)).lower())
    finally:
        connection.abort()
