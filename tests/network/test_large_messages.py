"""Large requests and answers over a connection that loses what is on it, between a real client's rule and a node."""

import random
from collections import deque

import pytest

from meshflow.ids import NodeId, RunId
from meshflow.network.large_messages import LARGE_BYTES, LargeMessages
from meshflow.network.streams import POLL_S, SILENCE_S
from meshflow.protocol.client_messages import AskStatus, StoreAnswers, StoreAsk
from meshflow.protocol.member import Member
from meshflow.protocol.requests import GetBlob, PutBlob
from meshflow.protocol.stream_messages import Segment, SegmentAck
from meshflow.protocol.wire import decode_message, encode_message
from meshflow.session.connection.store_requests import STORE_S, NoNodeAnswers, StoreRequests
from meshflow.store.memory import MemoryStore
from meshflow.version import BUILD, OLDEST_BUILD
from tests.client.statuses import bare_status

RUN = RunId("0" * 24)
NODE = NodeId("a" * 16)
CLIENT = NodeId("c" * 16)
MAX_BYTES = 2**26
TIMEOUT_S = 5.0
DATA = random.Random(1).randbytes(4_000_000)

_STEP_S = 0.05


class Line:
    """It carries `bytes_per_s` in each direction, on a clock of its own."""

    def __init__(self, bytes_per_s=1e6, build=BUILD):
        self.now = 0.0
        self.store = MemoryStore()
        self.node = LargeMessages(MAX_BYTES)
        self.client = StoreRequests(lambda: [NODE], TIMEOUT_S, MAX_BYTES)
        self.client.check_home(self.now)
        self.is_cut = False
        self.carried_bytes = 0
        self.longest_queue_s = 0.0
        self.kinds = set()
        self._bytes_per_s = bytes_per_s
        self._build = build
        self._up = deque()
        self._down = deque()
        self._poll_at = 0.0

    def ask(self, *requests):
        ended = []
        self.client.ask(requests, lambda answers, _: ended.append(answers), self.now, ended.append)
        return ended

    def lose(self):
        self._up.clear()
        self._down.clear()

    def run(self, until):
        while not until():
            assert self.now < 1000
            for message in self.client.flush(self.now):
                self._put(self._up, message)
            self.now += _STEP_S
            while self._up and self._up[0][0] <= self.now:
                self._serve(self._up.popleft()[1])
            while self._down and self._down[0][0] <= self.now:
                self.client.receive(NODE, self._down.popleft()[1], self.now)
            if self.now >= self._poll_at:
                self._poll_at = self.now + POLL_S
                self.node.expire(self.now)
                for each in self.node.poll():
                    self._put(self._down, each.message)

    def wait(self, seconds):
        until = self.now + seconds
        self.run(lambda: self.now >= until)

    def _put(self, queue, message):
        size_bytes = len(encode_message(message))
        if not self.is_cut:
            self.kinds.add(type(message))
            self.carried_bytes += size_bytes
            queue.append((max(self.now, queue[-1][0] if queue else 0) + size_bytes / self._bytes_per_s, message))
            self.longest_queue_s = max(self.longest_queue_s, queue[-1][0] - self.now)

    def _serve(self, message):
        replies = []
        if isinstance(message, AskStatus):
            replies = [bare_status(Member(NODE, "tcp://192.0.2.1:1", build=self._build))]
        elif isinstance(message, StoreAsk):
            answers = StoreAnswers(message.number, tuple(self.store.perform(message.requests)))
            data = encode_message(answers)
            replies = self.node.send(CLIENT, data, self.now) if len(data) > LARGE_BYTES else [answers]
        else:
            replies, whole, _ = self.node.handle(CLIENT, message, self.now)
            if whole is not None:
                self._serve(decode_message(whole, MAX_BYTES))
        for reply in replies:
            self._put(self._down, reply)


def begin(line, direction):
    """Returns the list for the outcome, and a function that says whether the data has got across."""
    if direction == "up":
        ended = line.ask(PutBlob(RUN, "key", DATA))
        return ended, lambda: len(ended[0]) == 1 and line.store.perform([GetBlob(RUN, "key")]) == [DATA]
    line.store.perform([PutBlob(RUN, "key", DATA)])
    ended = line.ask(GetBlob(RUN, "key"))
    return ended, lambda: ended == [(DATA,)]


both_directions = pytest.mark.parametrize("direction", ["up", "down"])


@both_directions
def test_a_slow_line_carries_the_data_once_and_leaves_room_for_others(direction):
    line = Line(bytes_per_s=60_000)
    ended, has_arrived = begin(line, direction)
    line.run(lambda: ended)
    assert has_arrived()
    assert line.now > 2 * STORE_S
    assert line.carried_bytes < 1.02 * len(DATA)
    assert line.longest_queue_s < TIMEOUT_S


@both_directions
@pytest.mark.parametrize("cut_s", [0.0, 3.0, SILENCE_S - 5])
def test_a_transfer_continues_after_a_break(direction, cut_s):
    line = Line(bytes_per_s=200_000)
    ended, has_arrived = begin(line, direction)
    line.run(lambda: line.carried_bytes > 0.7 * len(DATA))
    line.lose()
    line.is_cut = True
    line.client.broke(NODE, line.now)
    line.wait(cut_s)
    line.is_cut = False
    line.run(lambda: ended)
    assert has_arrived()
    assert line.carried_bytes < 1.2 * len(DATA)


@both_directions
def test_a_transfer_fails_after_a_long_silence(direction):
    line = Line()
    ended, _ = begin(line, direction)
    line.wait(1.0)
    line.lose()
    line.is_cut = True
    line.wait(SILENCE_S + TIMEOUT_S + 1)
    assert [type(each) for each in ended] == [NoNodeAnswers]


@both_directions
def test_a_transfer_begins_again_if_the_node_has_forgotten_it(direction):
    line = Line()
    ended, has_arrived = begin(line, direction)
    line.wait(1.0)
    line.lose()
    line.node = LargeMessages(MAX_BYTES)
    line.run(lambda: ended)
    assert has_arrived()


@pytest.mark.parametrize("seed", range(20))
def test_requests_keep_their_order_through_random_breaks(seed):
    draw = random.Random(seed)
    line = Line(bytes_per_s=3e6)
    line.ask(PutBlob(RUN, "key", DATA))
    ended = line.ask(GetBlob(RUN, "key"))
    while not ended:
        line.wait(draw.uniform(0.2, 3.0))
        line.lose()
        line.client.broke(NODE, line.now)
    assert ended == [(DATA,)]


def test_a_node_of_the_last_release_gets_whole_messages():
    line = Line(bytes_per_s=1e8, build=OLDEST_BUILD)
    ended, has_arrived = begin(line, "up")
    line.run(lambda: ended)
    assert has_arrived()
    assert line.kinds.isdisjoint({Segment, SegmentAck})


def test_a_message_above_the_limit_takes_no_memory():
    node = LargeMessages(1000)
    handled = node.handle(CLIENT, Segment(b"id", 0, 0, bytes(10), size_bytes=1001), 0.0)
    assert [each.is_unknown for each in handled.replies] == [True]
    assert node.is_idle
