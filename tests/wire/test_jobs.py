"""The kinds of job, and their one form on the wire."""

from typing import Any, get_args

import msgpack
import pytest

from meshflow.errors import UsageError
from meshflow.ids import NodeId, RunId
from meshflow.processes.ipc.frames import RunTask, pack, unpack_job
from meshflow.protocol import wire
from meshflow.protocol.attempts import Attempt
from meshflow.protocol.directives import NO_DIRECTIVES, Directives
from meshflow.protocol.job_encoding import FlatJob, job_row
from meshflow.protocol.jobs import BatchJob, ChainJob, Input, InstanceJob, Job, LeaseJob, PackJob, TaskJob
from meshflow.protocol.messages import Work
from meshflow.protocol.needs import Loan, Needs, Unit
from meshflow.protocol.records import Value
from meshflow.protocol.structs import replace

INITIAL = Value(b"", "blob", 70000, NodeId("n1"))
OF_ALL: dict[str, Any] = {"attempt": Attempt(RunId("r/d:1"), 3, 2, 7), "queue": "q", "profile": b"pr"}
OF_DAG = OF_ALL | {"workflow": "w", "payload": "d1", "persist": True, "trace": "tr"}
OF_DAG |= {"directives": Directives(again=("f",))}
OF_DAG |= {"inputs": (Input("up", "slot", Value(b"v", "", 1)),)}
OF_GROUP = OF_DAG | {"name": "fit", "initial": INITIAL, "more": (4, 5), "more_names": ("b", "c")}

SENT: dict[Job, str] = {
    TaskJob(**OF_DAG, name="fit", initial=INITIAL, timeout_s=1.5): (
        "0192099391dc001594a5722f643a31030207a3666974a177a171a264319195a27570a4736c6f7494c40176a001a0c20094c400a4"
        "626c6f62ce00011170a26e31cb3ff800000000000090a0a0c3909090a27472c4027072c290c291a1668000"
    ),
    InstanceJob(**OF_DAG, name="fit[0]", mapped="fit", timeout_s=1.5, is_reusing=True): (
        "0192099391dc001594a5722f643a31030207a66669745b305da177a171a264319195a27570a4736c6f7494c40176a001a0c200c0"
        "cb3ff800000000000090a0a3666974c3909090a27472c4027072c290c391a1668000"
    ),
    PackJob(**OF_GROUP): (
        "0192099391dc001594a5722f643a31030207a3666974a177a171a264319195a27570a4736c6f7494c40176a001a0c20094c400a4"
        "626c6f62ce00011170a26e31c090a0a0c392040592a162a16390a27472c4027072c290c291a1668000"
    ),
    ChainJob(**OF_GROUP, more_payloads=("d2", "d3"), transient=(4,)): (
        "0192099391dc001594a5722f643a31030207a3666974a177a171a264319195a27570a4736c6f7494c40176a001a0c20094c400a4"
        "626c6f62ce00011170a26e31c090a0a0c392040592a162a16392a26432a26433a27472c4027072c29104c291a1668000"
    ),
    BatchJob(**OF_ALL, name="f", payload="d1", calls=(b"x", b"y"), timeout_s=1.5, is_fetched=True): (
        "0192099391dc001594a5722f643a31030207a166a0a171a2643190c0cb3ff800000000000092c40178c40179a0a0c2909090a0c4"
        "027072c390c2908000"
    ),
    LeaseJob(**OF_ALL, name="f", socket="\0socket"): (
        "0192099391dc001594a5722f643a31030207a166a0a171a090c0c090a700736f636b6574a0c2909090a0c4027072c290c2908000"
    ),
}
"""The `Work` message with each job, as the single class `Job` has encoded it."""

FIELDS_OF_0_1_0 = 16

each_kind = pytest.mark.parametrize("job", SENT, ids=lambda job: type(job).__name__)


def test_every_kind_has_fixed_bytes() -> None:
    assert tuple(map(type, SENT)) == get_args(Job)


@each_kind
def test_a_job_is_sent_and_read_as_its_fixed_bytes(job: Job) -> None:
    work = Work((job,), {}, 0)
    tag, ((row,), *rest) = msgpack.unpackb(bytes.fromhex(SENT[job])[1:])
    while not row[-1]:
        del row[-1]
    assert wire.encode(work) == msgpack.packb([tag, [[row], *rest, 0, {}]])  # `Work` has two more fields now.
    assert wire.decode_message(bytes.fromhex(SENT[job]), 1000) == work


@pytest.mark.parametrize(
    ("fields", "last"),
    [
        ({}, "initial"),
        ({"timeout_s": 0.0}, "timeout_s"),
        ({"needs": Needs(gpus=1)}, "needs"),
        ({"is_resumable": True}, "is_resumable"),
    ],
)
def test_only_the_defaults_at_the_end_are_left_out(fields: dict[str, Any], last: str) -> None:
    job = TaskJob(attempt=OF_ALL["attempt"], name="fit", queue="q", workflow="w", payload="d1", **fields)
    assert FlatJob.__struct_fields__[len(job_row(job)) - 1] == last
    assert wire.decode(Work, wire.encode(Work((job,), {}, 0))).jobs == (job,)


def test_a_task_process_learns_what_its_node_has_granted() -> None:
    needs = Needs(gpus=1, borrowed=(Loan("a", 1, "f00"),), devices=("0",), units=(Unit("a", 1),), period_s=60.0)
    assert unpack_job(pack(RunTask(1, TaskJob(**OF_DAG, name="fit", needs=needs), {}, False))).job.needs == needs


@each_kind
def test_a_job_of_version_0_1_0_is_read_as_its_kind(job: Job) -> None:
    tag, ((row,), *rest) = msgpack.unpackb(bytes.fromhex(SENT[job])[1:])
    (found,) = wire.decode(Work, msgpack.packb([tag, [[row[:FIELDS_OF_0_1_0]], *rest]])).jobs
    later = {"profile": b"", "is_fetched": False, "transient": (), "is_reusing": False, "directives": NO_DIRECTIVES}
    assert found == replace(job, **{name: value for name, value in later.items() if hasattr(job, name)})


@each_kind
def test_a_task_process_gets_the_same_kind(job: Job) -> None:
    assert unpack_job(pack(RunTask(1, job, {}, False))).job == job
    escaped = unpack_job(pack(RunTask(1, replace(job, name="\udc80"), {}, False))).job
    assert escaped == replace(job, name="\\udc80")


def test_only_jobs_can_be_sent_as_work() -> None:
    with pytest.raises(UsageError, match="expected a job"):
        wire.encode_message(Work((INITIAL,), {}, 0))  # type: ignore[arg-type]


@pytest.mark.parametrize("size", range(1, 9))
def test_the_parts_of_a_pack_have_each_task_once_with_its_name(size: int) -> None:
    whole = PackJob(**OF_DAG, name="3", more=(9, 8, 7, 6, 5, 4), more_names=tuple("987654"))
    parts = whole.parts(size)
    assert [(each, part.name_of(each)) for part in parts for each in part.attempts] == [
        (each, str(each.task)) for each in whole.attempts
    ]
    assert all(part.is_sound and isinstance(part, TaskJob) == (part.width == 1) for part in parts)


def test_each_task_of_a_chain_has_its_own_code_input_and_persistence() -> None:
    chain = ChainJob(**OF_GROUP, more_payloads=("d2", "d3"), transient=(4,))
    first, second, third = chain.single(0), chain.single(1, Value(b"1")), chain.single(2, Value(b"2"))
    assert (first.attempt, second.attempt, third.attempt) == chain.attempts
    assert [(job.name, job.payload, job.persist, job.initial) for job in (first, second, third)] == [
        ("fit", "d1", True, INITIAL),
        ("b", "d2", False, None),
        ("c", "d3", True, None),
    ]
    assert third.inputs == (Input("b", None, Value(b"2")),)
