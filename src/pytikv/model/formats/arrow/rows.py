"""The rows of a query for pandas, Polars, DuckDB and all other readers of Arrow streams (extra `arrow`)."""

from __future__ import annotations

import atexit
import functools
import time
import weakref
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator, Mapping
from typing import TYPE_CHECKING, Any, Final

from pytikv.client.txn.blocking.client import Snapshot, TransactionClient
from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.client.txn.for_tables.access import core_of, has_one_timestamp, runtime_of
from pytikv.client.txn.gc.visibility import LongRead
from pytikv.client.txn.snapshot import AsyncSnapshot
from pytikv.errors import InvalidArgument, TikvError, WrongType
from pytikv.model.formats.sources.arrow_input import require_pyarrow
from pytikv.model.queries.language.query import Query
from pytikv.model.queries.planning.plans import QueryPlan
from pytikv.model.rows.by_key import Rows
from pytikv.model.storage.dispatch import reader_of
from pytikv.rt.clock import monotonic
from pytikv.rt.locks import OuterMutex

if TYPE_CHECKING:
    from pytikv.model.formats.arrow.batches import BatchPages

__all__ = ["ArrowRows", "AsyncArrowRows", "arrow_rows"]


class _Source:
    def __init__(self, schema: Any, start: Callable[[], BatchPages]) -> None:
        self._schema = schema
        self._start = start

    @property
    def schema(self) -> Any:
        """The `pyarrow.Schema`. It follows from the class, so nothing is read for it."""
        return self._schema

    def __arrow_c_schema__(self) -> object:
        return self._schema.__arrow_c_schema__()

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {', '.join(f'{field.name}: {field.type}' for field in self._schema)}>"

    def _reading(self) -> Callable[[], Coroutine[Any, Any, Any]]:
        """Start a new pass over the query. Return an async function that gives the next batch, or None at the end."""
        return functools.partial(LongRead().during, self._start().next_batch, is_last=False)

    def _table(self, batches: list[Any]) -> Any:
        return require_pyarrow("Arrow streams").Table.from_batches(batches, self._schema)


class ArrowRows(_Source):
    """The rows of a query as an Arrow stream. Returned by `Select.arrow` and `arrow_part`.

    Pass it to `pyarrow.table`, `polars.DataFrame` or `pandas.DataFrame.from_arrow`, or name it in DuckDB's SQL. The
    stream can be read many times and from any thread. Each pass starts from the beginning, reads at the same timestamp,
    and may be abandoned at any point.

    If reading fails, these libraries raise their own exception types with pytikv's message. `batches` and `read_all`
    raise the original error.
    """

    def __init__(self, schema: Any, start: Callable[[], BatchPages], snapshot: Snapshot) -> None:
        """For internal use. Call `Select.arrow` instead."""
        super().__init__(schema, start)
        self._snapshot = snapshot

    def batches(self) -> Iterator[Any]:
        """Iterate over the rows as `pyarrow.RecordBatch`es. Raises RowError if a value does not fit its column."""
        next_batch = self._reading()
        while (batch := runtime_of(self._snapshot).run(next_batch())) is not None:
            yield batch

    def read_all(self) -> Any:
        """Return all rows as a `pyarrow.Table`."""
        return self._table(list(self.batches()))

    def __arrow_c_stream__(self, requested_schema: object = None) -> object:
        batches = ExportedBatches(self.batches())
        reader = require_pyarrow("Arrow streams").RecordBatchReader.from_batches(self._schema, batches)
        # The protocol lets us ignore the requested types, and a cast to them could round. Only the names must match.
        if requested_schema is not None and (names := _names_in(requested_schema)) != self._schema.names:
            raise InvalidArgument(f"the stream has the columns {self._schema.names}, not {names}: pass fields=...")
        return reader.__arrow_c_stream__()


def _names_in(capsule: object) -> list[str]:
    holder = type("Holder", (), {"__arrow_c_schema__": lambda self: capsule})
    return list(require_pyarrow("Arrow streams").schema(holder()).names)


class AsyncArrowRows(_Source):
    """The rows of a query in an asyncio snapshot. Made by `Select.arrow` and `arrow_part`.

    Readers of Arrow streams cannot await, so give them the result of `read_all` or each of the `batches`.
    """

    async def batches(self) -> AsyncIterator[Any]:
        """Iterate over the rows as `pyarrow.RecordBatch`es. Raises RowError if a value does not fit its column."""
        next_batch = self._reading()
        while (batch := await next_batch()) is not None:
            yield batch

    async def read_all(self) -> Any:
        """Return all rows as a `pyarrow.Table`."""
        return self._table([batch async for batch in self.batches()])

    def __arrow_c_stream__(self, requested_schema: object = None) -> object:
        raise WrongType(
            "an Arrow stream cannot wait for an asyncio snapshot: use `await rows.read_all()` or "
            "`async for batch in rows.batches()`, or the snapshot of a blocking client"
        )


def arrow_rows[R](
    snapshot: object, rows: Rows[R], plan: QueryPlan, query: Query, types: Mapping[str, object] | None
) -> ArrowRows | AsyncArrowRows:
    """Return the stream of a planned query."""
    if isinstance(snapshot, (TransactionClient, AsyncTransactionClient)):
        snapshot = reader_of(snapshot)
    if not isinstance(snapshot, (Snapshot, AsyncSnapshot)):
        raise WrongType(
            f"the first argument must be a snapshot, not {type(snapshot).__name__}, because an Arrow stream may be "
            "read twice and by other threads. For the data at the start of a transaction, pass "
            "db.snapshot(txn.start_ts)"
        )
    core = core_of(snapshot)
    if not has_one_timestamp(core):
        raise InvalidArgument(
            "this snapshot reads at a new timestamp each time, but an Arrow stream needs a fixed one: pass a "
            "snapshot with one timestamp"
        )
    require_pyarrow("Arrow streams")
    from pytikv.model.formats.arrow.batches import BatchFormat, BatchPages

    format = BatchFormat(rows, query.fields, types)
    start = functools.partial(BatchPages, core, format, plan, query)
    if isinstance(snapshot, Snapshot):
        return ArrowRows(format.schema, start, snapshot)
    return AsyncArrowRows(format.schema, start)


# --- exported ---------------------------------------------------------------------------------------------------------
# Streams that another library reads, possibly ahead of its caller and in a background thread.
#
# If such a thread calls Python while the interpreter shuts down, the process aborts or hangs. So unfinished streams are
# stopped at exit.

_STOP_S: Final = 5.0
"""How long the exit handler waits for batches that are being read."""
_LEAVE_S: Final = 0.05
"""A pause at exit. A library calls Python once more to release a stopped stream, and we cannot observe when."""


class ExportedBatches(Iterator[Any]):
    """Wraps the batches for another library. After an error, every call fails, so the stream never looks complete."""

    def __init__(self, batches: Iterator[Any]) -> None:
        self._batches = batches
        self._lock = OuterMutex()
        self._failure: str | None = None
        _unfinished[id(self)] = self

    def __next__(self) -> Any:
        with self._lock:
            if self._failure is None:
                try:
                    batch = next(self._batches, None)
                except BaseException as error:
                    self._failure = f"the stream has failed: {error!r}"
                    raise
                if batch is None:
                    _unfinished.pop(id(self), None)
                    raise StopIteration
                if self._failure is None:
                    return batch
            raise TikvError(self._failure)

    def stop(self) -> None:
        """Make every further batch fail."""
        self._failure = "the stream was stopped, because the process is exiting"

    def wait(self, timeout_s: float) -> None:
        """Wait for the batch that is being read, if any."""
        if self._lock.lock.acquire(timeout=timeout_s):
            self._lock.lock.release()


_unfinished: Final[weakref.WeakValueDictionary[int, ExportedBatches]] = weakref.WeakValueDictionary()


@atexit.register
def _stop_streams() -> None:
    streams = [stream for ref in _unfinished.valuerefs() if (stream := ref()) is not None]
    deadline = monotonic() + _STOP_S
    for stream in streams:
        stream.stop()
    for stream in streams:
        stream.wait(max(0, deadline - monotonic()))
    if streams:
        time.sleep(_LEAVE_S)
