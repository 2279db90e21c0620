"""Identities and their text forms.

An id is never reused, and is not an address. A node that restarts has a new id, so messages from its earlier process
can be distinguished by the sender alone.
"""

import random
from typing import NewType

from meshflow.hashes import blake2b

NodeId = NewType("NodeId", str)
"""A node of the mesh, or a client of it: 16 hex digits, random, new at every start."""

NO_NODE = NodeId("")
"""Used if no node is meant."""

RunId = NewType("RunId", str)
"""A workflow run is 24 hex digits (the form of a MongoDB ObjectId); a dag run is `<workflow run>/<dag run name>`."""

KEYSPACE = RunId("keyspace")
"""The run id under which a store keeps data of the Redis layer."""

_CALLS = "calls:"

_NODE_BYTES = 8
_RUN_BYTES = 12


def new_node_id(rng: random.Random) -> NodeId:
    """A fresh node id drawn from `rng`."""
    return NodeId(rng.randbytes(_NODE_BYTES).hex())


def new_run_id(rng: random.Random) -> RunId:
    """A fresh workflow run id drawn from `rng`."""
    return RunId(rng.randbytes(_RUN_BYTES).hex())


def dag_run_id(workflow_run: RunId, dag_run_name: str) -> RunId:
    """The id of the dag run `dag_run_name` (for example `main_dag:1`) of a workflow run."""
    return RunId(f"{workflow_run}/{dag_run_name}")


def flow_run_id(run: RunId, flow: str) -> RunId:
    """The id of the run that the run of flows `run` starts for `flow`."""
    return RunId(blake2b(f"{run}/{flow}".encode(), digest_size=_RUN_BYTES).hexdigest())


def named_run_id(name: str) -> RunId:
    """The id of the run that is submitted with this text as its `--id`."""
    return RunId(blake2b(f"id/{name}".encode(errors="surrogatepass"), digest_size=_RUN_BYTES).hexdigest())


def short_digest(data: bytes) -> str:
    """A name that follows from a content: 32 hex digits."""
    return blake2b(data, digest_size=16).hexdigest()


def workflow_of(run: RunId) -> RunId:
    """The workflow run that `run` belongs to; a workflow run belongs to itself."""
    return RunId(run.partition("/")[0])


def calls_of(client: NodeId) -> RunId:
    """The id that represents the calls of a client instead of a run. No store has a record of it."""
    return RunId(f"{_CALLS}{client}")


def client_of(run: RunId) -> NodeId:
    """The opposite of `calls_of`."""
    return NodeId(run.removeprefix(_CALLS))


def is_calls(run: RunId) -> bool:
    """Whether `run` represents the calls of a client."""
    return run.startswith(_CALLS)


def dag_run_name(run: RunId) -> str:
    """The name part of a dag run id, for example `main_dag:1`; empty for a workflow run."""
    return run.partition("/")[2]


def account_of(user: str) -> str:
    """The account in `account@host`. Equal accounts on different hosts count as one person."""
    return user.rpartition("@")[0] or user


def matches_user(user: str, wanted: str | None) -> bool:
    """Whether a user is the `wanted` account or `account@host`. None matches all users, also an unknown one."""
    return wanted is None or wanted in (user, account_of(user))
