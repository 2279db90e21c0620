"""What several calls are given travels once to each node of another host."""

from dataclasses import dataclass

from meshflow.core.caller.call_batches import Call
from meshflow.core.caller.shared_files import SINCE_BUILD, serialize_batch, split_code
from meshflow.protocol.messages import Returned, Work
from tests.core.builders import ANN, member
from tests.core.calling import CODE, SQUARE, Calling, done


@dataclass(frozen=True, slots=True)
class File:
    content: bytes
    name: str = "file"

    def __len__(self) -> int:
        return len(self.content)

    def flatten(self) -> bytes:
        return self.content


@dataclass(frozen=True, slots=True)
class Sharing:
    """Arguments that are in a file, but for `rest`."""

    file: File
    rest: bytes

    def __len__(self) -> int:
        return len(self.file) + len(self.rest)

    def flatten(self) -> bytes:
        return self.file.content + self.rest

    def shared(self) -> tuple[File, bytes]:
        return self.file, self.rest


def sharing(build: int = SINCE_BUILD) -> tuple[Calling, Work]:
    """Two calls that share a file, of which a node has got the first."""
    calling, file = Calling(), File(b"large")
    calling.caller.set_members([member(ANN, slots=1, build=build)])
    calling.grant(ANN, 1)
    calling.caller.add([Call(SQUARE, Sharing(file, rest)) for rest in (b"a", b"b")], CODE)
    calling.flush()
    (work,) = calling.pop(ANN, Work)
    return calling, work


def test_shared_file_is_sent_with_first_call_only() -> None:
    calling, first = sharing()
    (job,) = first.jobs
    assert job.calls == (b"a",)
    assert split_code(job.payload, first.codes[job.payload]) == (SQUARE.digest, CODE, b"large")

    calling.report(ANN, done(job.attempt))
    calling.grant(ANN, 2, 1)

    (second,) = calling.pop(ANN, Work)
    assert (second.jobs[0].payload, second.jobs[0].calls, second.codes) == (job.payload, (b"b",), {})


def test_a_file_that_a_node_has_dropped_is_sent_again() -> None:
    calling, first = sharing()
    calling.report(ANN, Returned(first.jobs[0].attempt, lacks_code=True))
    calling.grant(ANN, 2, 1)
    (again,) = calling.pop(ANN, Work)
    assert (again.jobs[0].calls, again.codes) == ((b"a",), first.codes)


def test_older_nodes_get_shared_file_inline_with_each_call() -> None:
    _, work = sharing(build=SINCE_BUILD - 1)
    assert (work.jobs[0].calls, work.codes) == ((b"largea",), {SQUARE.digest: CODE})


def test_file_is_sent_separately_only_if_all_calls_share_it_and_fit() -> None:
    one, other = File(b"large"), File(b"other")
    calls = [Call(SQUARE, Sharing(one, b"a")), Call(SQUARE, Sharing(one, b"b"))]
    room_bytes = len(CODE + b"large" + b"ab")
    assert serialize_batch(CODE, calls, room_bytes).arguments == (b"a", b"b")
    assert serialize_batch(CODE, calls, room_bytes - 1).arguments == (b"largea", b"largeb")
    for more in (Sharing(other, b"c"), b"otherc"):
        assert serialize_batch(CODE, [*calls, Call(SQUARE, more)], 100).arguments == (b"largea", b"largeb", b"otherc")
