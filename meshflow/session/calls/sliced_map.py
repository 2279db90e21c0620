"""A map of calls with `batch_size`: one ordinary call for each slice, and one future or result for each row.

The program checks and divides the result of a slice, so nodes of any version can make the calls.

Invariant: the futures of a slice's rows end as its call does, so an error or a cancellation applies to all of them.
"""

from collections import deque
from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from concurrent.futures import InvalidStateError
from contextlib import closing, suppress
from functools import partial
from typing import Any, TypeVar

from meshflow.models.slices import Slice, results_in, slices_of
from meshflow.session.calls.future import CallFuture


class RowFuture(CallFuture[Any]):
    """The result for one row. Its `call` is that of the slice."""

    def __init__(self, whole: CallFuture[Any]) -> None:
        super().__init__(whole.call, whole.owner)
        self._whole: CallFuture[Any] | None = whole
        """The future of the slice, until that has ended."""

    def abandon(self) -> bool:
        """As `CallFuture.abandon`, for all rows of the slice."""
        whole = self._whole
        return super().abandon() if whole is None else whole.abandon()


R = TypeVar("R", bound=RowFuture)


class SlicedMap:
    """Gives the arguments of the calls, and then takes their futures or results in the same order."""

    def __init__(self, function: Callable[..., object], iterables: Sequence[Iterable[Any]], size: int) -> None:
        self._name = str(getattr(function, "__name__", "") or type(function).__name__)
        self._slices = slices_of(iterables, size)
        self._submitted: deque[Slice] = deque()

    def arguments(self) -> Iterator[tuple[Any, ...]]:
        """Those of each call."""
        for place, parts in self._slices:
            self._submitted.append(place)
            yield parts

    def row_futures(self, whole: CallFuture[Any], create: Callable[[CallFuture[Any]], R]) -> list[R]:
        """The futures for the rows of the next call."""
        place = self._submitted.popleft()
        rows = [create(whole) for _ in place.rows]
        whole._when_here(_Ending(whole, rows, partial(self._results, place)))
        return rows

    def row_results(self, results: Generator[Any, None, None]) -> Iterator[Any]:
        """The result for each row, from those of the calls.

        Raises:
            UsageError: a call has not returned one result for each row.
        """
        with closing(results):
            for returned in results:
                yield from self._results(self._submitted.popleft(), returned)

    def _results(self, place: Slice, returned: object) -> list[Any]:
        place.check(self._name, returned)
        return results_in(returned)


class _Ending:
    """The callback of a slice, which ends its rows. A future keeps its callbacks, so this one then releases all."""

    def __init__(self, whole: CallFuture[Any], rows: Sequence[RowFuture], divide: Callable[[Any], list[Any]]) -> None:
        self._whole = whole
        self._rows = rows
        self._divide = divide

    def __call__(self) -> None:
        whole = self._whole
        rows = self._rows
        del self._whole, self._rows
        for row in rows:
            row._whole = None
            row.is_cached = whole.is_cached
        if whole.cancelled():
            for row in rows:
                row.abandon()
            return
        results: list[Any] = []
        error = whole.exception()
        if error is None:
            try:
                results = self._divide(whole.result())
            except Exception as problem:  # The methods of a user's type may raise anything.
                error = problem
        for index, row in enumerate(rows):
            with suppress(InvalidStateError):  # Another thread has just cancelled it.
                if error is None:
                    row.set_result(results[index])
                else:
                    row.set_exception(error)
