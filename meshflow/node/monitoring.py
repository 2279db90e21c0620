"""What a node tells others about runs: notices of ends and of long waits, and traces.

The node that manages a run tells of it. If it dies at the very end of the run, nobody does. For owners without
recipients, and for runs without a living owner, one other node does (`core/notice_relay.py`).

Invariant: a node without runs does nothing for this. It learns of old runs from the list that it reads in any case.
"""

import asyncio
import json
import os
import time
from collections.abc import Callable, Sequence
from dataclasses import asdict
from hashlib import blake2b

from meshflow.core.notice_relay import NoticeRelay, notifier_among
from meshflow.core.notices import WAITING, Notice, may_be_late, pause_s
from meshflow.core.spans import PROTOCOL, is_on, protocol_of
from meshflow.event_log import log_problem
from meshflow.node.monitor import MonitorProcess, MonitorSetup
from meshflow.node.notifier import Notices, Notifier, notice_of
from meshflow.protocol.client_messages import RelayedNotice
from meshflow.protocol.effects import Send
from meshflow.protocol.events import RunFinished
from meshflow.protocol.member import Member
from meshflow.protocol.records import RunRecord
from meshflow.protocol.structs import replace
from meshflow.strict_json import dumps
from meshflow.system.extras import install_advice, is_installed

_MAX_RELAYED_BYTES = 256 * 1024
_RELAYING_BUILD = 11
"""Older nodes do not say whether they have recipients."""


class Monitoring:
    """Tells of the runs of one node. `me` returns its member, `alive` the living members."""

    def __init__(
        self, notices: Notices, key_file: str, me: Callable[[], Member], alive: Callable[[], Sequence[Member]]
    ) -> None:
        self._me = me
        self._alive = alive
        self._longer_than_s = notices.longer_than_s
        self._check_at = 0.0
        self._notifier = Notifier(notices)
        self.notify = self._notifier.send
        self._has_recipients = notices.has_recipients

        def setup() -> MonitorSetup:
            return MonitorSetup(me().address, me().mesh, key_file)

        def setup_for_waits() -> MonitorSetup:
            recipients = repr((notices.command, notices.webhook, notices.email, notices.longer_than_s)).encode()
            digest = blake2b(recipients, digest_size=8).hexdigest()
            return replace(setup(), longer_than_s=notices.longer_than_s, recipients=digest)

        self._waits = MonitorProcess("look for runs that wait", setup_for_waits, self._notifier.send)
        self._traces = MonitorProcess("export traces", setup) if is_on(os.environ) and _can_export() else None

    @property
    def wants_runs(self) -> bool:
        """Whether `check_open_runs` must be called."""
        return self._has_recipients and self._longer_than_s is not None

    def ended(self, event: RunFinished) -> None:
        """A workflow run that this node has managed has ended."""
        self._notifier.notify_end(event)
        if self._traces is not None:
            self._traces.submit([event.run])

    def send_relayed(self, relay: NoticeRelay) -> None:
        """Send the notices that other nodes have relayed."""
        while relay.received:
            try:
                self._notifier.send(Notice(**json.loads(relay.received.pop(0))))
            except (ValueError, TypeError) as problem:
                log_problem(f"a notice of another node cannot be read: {problem}")

    def check_open_runs(self, records: Sequence[RunRecord]) -> None:
        """The node has read the open runs."""
        assert self._longer_than_s is not None
        if not records or time.monotonic() < self._check_at or not self._waits.is_idle.is_set():
            return
        now, me = time.time(), self._me().id
        alive = self._alive()
        others = {each.id for each in alive if WAITING in each.notified_states or each.build < _RELAYING_BUILD}
        stands_in = notifier_among(alive, WAITING) == me
        own = [run for run in records if run.owner == me or (stands_in and run.owner not in others)]
        runs = [run.run for run in own if may_be_late(run, now, self._longer_than_s)]
        if runs:
            self._check_at = time.monotonic() + pause_s(self._longer_than_s)
            self._waits.submit(runs)

    async def finish_reading(self, grace_s: float) -> None:
        """Finish the work for which the node must still answer clients, in at most this time."""
        await asyncio.gather(
            *(process.close(grace_s) for process in (self._waits, self._traces) if process is not None)
        )

    def close(self, grace_s: float) -> None:
        """Send the waiting notices, in at most this time. This blocks."""
        self._notifier.close(grace_s)


def relay_end(relay: NoticeRelay, event: RunFinished) -> list[Send]:
    """The messages that let another node report the end of a workflow run, if this node does not."""
    if not relay.is_wanted_elsewhere(event.state):
        return []
    notice = notice_of(event)
    text = dumps(asdict(notice), ascii_only=True)
    if len(text) > _MAX_RELAYED_BYTES:
        text = dumps(asdict(replace(notice, reason=notice.text, arguments={})), ascii_only=True)
    return relay.relay(RelayedNotice(event.run, text.encode()), event.state)


def _can_export() -> bool:
    """Whether traces can be exported. If not, the node says why, and works without: the variables may be meant for
    other programs."""
    if (protocol := protocol_of(os.environ)) != PROTOCOL:
        log_problem(
            f"this node exports no traces: it speaks {PROTOCOL}, and OTEL_EXPORTER_OTLP_PROTOCOL is {protocol!r}"
        )
    elif not is_installed():
        log_problem(
            f"this node exports no traces, although OTEL_* asks for it; for the extra 'otel', {install_advice('otel')}"
        )
    else:
        return True
    return False
