"""Identifies the calls of one attempt by their content, and packs their tasks."""

from collections import Counter
from typing import NamedTuple

from meshflow.errors import UsageError
from meshflow.fingerprints.fingerprint import Fingerprints
from meshflow.ids import short_digest
from meshflow.packing.bundles import Bundle
from meshflow.pickling import run_data
from meshflow.processes.runner.call_settings import CallSettings
from meshflow.protocol import wire
from meshflow.protocol.call_facts import CallFacts
from meshflow.protocol.task_calls import StartCall
from meshflow.tasks.call_wiring import WiredCall, given_to, label_of
from meshflow.tasks.wait_task import WaitTask

MAX_CALL_BYTES = 8 * 1024 * 1024
"""The pickles of one call without their large data. They are one entry of the log."""


class Identity(NamedTuple):
    """The fields of `StartCall` by which a call is found again."""

    key: str
    site: str
    position: int


class CallRequests:
    """For an attempt at a task of `bundle`. `salt` is as in `CallEnds`."""

    def __init__(self, bundle: Bundle, settings: CallSettings, salt: str = "") -> None:
        self._bundle, self._settings, self._salt = bundle, settings, salt
        self._counts: Counter[str] = Counter()
        self._unrepeatable: Counter[str] = Counter()
        self._made = 0
        """A digest of the keys of all calls so far, in any order."""

    def identify(self, call: WiredCall, fingerprints: Fingerprints) -> Identity:
        """Count a call. Equal calls get different keys."""
        tasks, result, earlier = call.tasks, call.dag.result_task, call.arguments.values()
        # The fingerprint of a task with unusual objects is empty.
        code = [fingerprints.of(task).digest or self._pack(call)[0] for task in tasks]
        graph = [task.name for task in call.dag.tasks], call.dag.edges, result
        site = fingerprints.digest_of(([*map(given_to, tasks)], [each._site for each in earlier]))
        content = self._salt + repr((code, site, graph, [each._key for each in earlier]))
        is_unrepeatable = any(task.job_options.at_most_once for task in tasks)
        self._unrepeatable[result] += is_unrepeatable
        if any(isinstance(task, WaitTask) for task in tasks):  # An approval is only valid for what was made before it.
            content += str(self._made)
        return Identity(self._counted(content), self._counted(site), self._unrepeatable[result] * is_unrepeatable)

    def note_made(self, key: str) -> None:
        """The attempt has made or found the call with this key."""
        self._made ^= int.from_bytes(short_digest(key.encode()).encode(), "big")

    def _counted(self, content: str) -> str:
        digest = short_digest(content.encode(errors="surrogatepass"))
        self._counts[digest] += 1
        return f"{digest}.{self._counts[digest]}"

    def request(self, call: WiredCall, identity: Identity, fingerprints: Fingerprints, facts: CallFacts) -> StartCall:
        """The request that starts a call.

        Raises:
            PickleFailed: a task cannot be pickled.
            UsageError: the call is too large.
        """
        with run_data.collected_for_call() as blobs:
            digests, payloads = self._pack(call)
        spec = call.dag.spec([digests.get(task.name, "") for task in call.dag.tasks], fingerprints=fingerprints)
        encoded = wire.encode(self._settings.apply(spec, call, digests, has_data=bool(blobs)), is_sound=True)
        if (size_bytes := len(encoded) + sum(map(len, payloads.values()))) > MAX_CALL_BYTES:
            raise UsageError(
                f"the call of {spec.result!r} has {size_bytes:,} bytes of tasks, and the limit is {MAX_CALL_BYTES:,}; "
                "use a map, or make several calls"
            )
        arguments = {name: each._key for name, each in call.arguments.items()}
        key, site, position = identity
        return StartCall(
            key, site, encoded, payloads, arguments, label_of(call), facts.is_cleanup, position, facts=facts
        )

    def _pack(self, call: WiredCall) -> tuple[dict[str, str], dict[str, bytes]]:
        """The digest of the bundle of each task, and the bundles."""
        tasks = call.tasks
        cached = {}
        if with_cache := [task for task in tasks if task.job_options.cache]:
            fingerprints = self._settings.cache_fingerprints()
            cached = {task.name: fingerprints.for_cache(task) for task in with_cache}
        digests, payloads = self._bundle.pack_called(
            tasks, cached, self._settings.setting_of, is_warm=bool(self._settings.profile.warm)
        )
        return dict(zip([task.name for task in tasks], digests, strict=True)), payloads
