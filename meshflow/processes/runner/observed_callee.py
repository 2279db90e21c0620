"""Most calls are not observed. But the first ones of a function usually load what later calls use, such as a model.

So its unpickling and its first calls are observed. A later cached call then inherits the files that they have read, and
the process notices when a remembered value is outdated (`dependencies/loaded_files.py`). The calls after such a change
are observed too, because they load again.
"""

import sys
from collections.abc import Sequence
from time import perf_counter, thread_time
from typing import Any

from meshflow.dependencies.observer import observer
from meshflow.models import task_notes
from meshflow.packing.calls import Callee, Data, Result
from meshflow.packing.references import ChainedArguments

_SLOW_COMPARISON_S = 0.005
_PAUSE_FACTOR = 5
"""After a slow comparison of many files, the next one waits for this multiple of its time."""


class ObservedCallee(Callee):
    """A function of a program, whose first calls are observed."""

    def __init__(self, code: bytes, folder: bytes = b"", data: Data | None = None) -> None:
        with observer.for_later_calls():
            super().__init__(code, folder, data)
        task_notes.pending.clear()  # Modules get the values that their imports have read in the program.
        self._change_count: int | None = None
        """That of the loaded files when its calls were last observed."""
        self._compare_at = 0.0

    def run(self, calls: Sequence[Data | ChainedArguments], *more: Any, **keywords: Any) -> list[Result]:
        """As that of `Callee`."""
        results = (self._run_observed if self._needs_observing() else super().run)(calls, *more, **keywords)
        if task_notes.pending:
            _print_notes()
        return results

    def _needs_observing(self) -> bool:
        if perf_counter() < self._compare_at:
            return False
        began_at = thread_time()
        known_count = self._change_count
        self._change_count = observer.compare_loaded_files()
        has_changed = self._change_count != known_count
        took_s = thread_time() - began_at
        if took_s > _SLOW_COMPARISON_S and not has_changed:
            self._compare_at = perf_counter() + _PAUSE_FACTOR * took_s
        return has_changed

    def _run_observed(self, calls: Sequence[Data | ChainedArguments], *more: Any, **keywords: Any) -> list[Result]:
        with observer.for_later_calls(self.function):
            results = super().run(calls, *more, **keywords)
            if observer.is_recording:  # A cached call would have ended the recording with its own.
                observer.expect_unobserved_calls()
        return results


def _print_notes() -> None:
    from meshflow.core.run import notes  # Few task processes need it.

    for sentence in notes.sentences([note for note in task_notes.take() if note.topic in notes.PRINTED_TOPICS]):
        print(f"note: {sentence}", file=sys.stderr, flush=True)
