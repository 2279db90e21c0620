"""Observes calls with `cache=True`, whose dependencies are kept with their results."""

from collections.abc import Callable

from meshflow.dependencies.check import RecordedResult
from meshflow.dependencies.observer import observer
from meshflow.dependencies.workers import has_earlier_workers
from meshflow.models.coroutines import completed
from meshflow.protocol.dependencies import Dependency, Kind

check_record: Callable[[bytes], bytes] | None = None
"""Set while calls run in a stand-in (`ProjectGuard.checked_record`)."""


class ObservedFunction:
    """Calls a function, and returns a `RecordedResult` if it has used anything."""

    def __init__(self, function: Callable[..., object]) -> None:
        self._function = function

    def __call__(self, /, *arguments: object, **keywords: object) -> object:
        observer.listen()
        observer.begin()
        try:
            observer.record_function(self, self._function)
            observer.clear_unobserved_caches()
            if has_earlier_workers():
                observer.add(Dependency(Kind.UNKNOWN, "workers of an earlier call may have read files for it"))
            observer.record_values((arguments, keywords))
            result = completed(self._function(*arguments, **keywords), is_call=True)
            observer.record_versions((self._function, arguments, keywords))
        finally:
            record = observer.end()
            if record and check_record is not None:
                record = check_record(record)
        return RecordedResult(result, record) if record else result
