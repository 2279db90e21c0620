"""Most calls are not observed. But the first ones of a function usually load what later calls use, such as a model.

So its unpickling and its first calls are observed. A later cached call then inherits the files that they have read, and
the process notices when a remembered value is outdated (`dependencies/modules.py`).
"""

from collections.abc import Sequence
from typing import Any

from meshflow.dependencies.observer import observer
from meshflow.packing.calls import Callee, Data, Result
from meshflow.packing.references import ChainedArguments


class ObservedCallee(Callee):
    """A function of a program, whose first calls are observed."""

    def __init__(self, code: bytes, folder: bytes = b"", data: Data | None = None) -> None:
        with observer.for_later_calls():
            super().__init__(code, folder, data)
        self.run = self._run_first  # type: ignore[method-assign]  # Later calls pay nothing.

    def _run_first(self, calls: Sequence[Data | ChainedArguments], *more: Any, **keywords: Any) -> list[Result]:
        del self.run
        with observer.for_later_calls(self.function):
            results = self.run(calls, *more, **keywords)
            if observer.is_recording:  # A cached call would have ended the recording with its own.
                observer.expect_unobserved_calls()
        return results
