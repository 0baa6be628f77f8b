"""Run the coroutine of a table method for blocking and asyncio clients alike.

With a blocking transaction or client, the coroutine runs in the calling thread and its result is returned. With an
asyncio one, the coroutine itself is returned. So the results here are `Any`, and the overloads of the public methods
give them their types.

Tasks may share an asyncio transaction. Its calls then run one after another, each as a whole. A call tells the
transaction what it writes, so that no task overwrites the update of another (`client.txn.state.sharing`).

A client may be passed instead of a transaction. A read then gets a new snapshot, and a write gets its own transaction
with retries (`client.txn.one_line_calls`). Inside the block of a transaction, passing the client is refused
(`client.txn.state.nesting`).

The functions that take a table and the name of an operation also record the call for metrics, traces and logs (see
`observe.tables`). While none of these is enabled, they only check a flag.
"""

import contextlib
import functools
from collections.abc import AsyncIterator, Callable, Coroutine, Iterable, Iterator, Sequence
from typing import Any, Final, NamedTuple

from pytikv.calls.iterators import take_all
from pytikv.calls.outcome import counted, uncounted
from pytikv.client.txn import one_line_calls
from pytikv.client.txn.blocking.client import Snapshot, Transaction, TransactionClient
from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.client.txn.for_tables.access import (
    backend_of,
    commit_if_new,
    core_of,
    has_writes,
    has_written,
    in_order,
    is_observed,
    note_source,
    record_call,
    runtime_of,
    telemetry_of,
    unwrap,
)
from pytikv.client.txn.gc.visibility import LongRead
from pytikv.client.txn.snapshot import AsyncSnapshot
from pytikv.client.txn.state.nesting import check_read, check_write
from pytikv.client.txn.state.sharing.tracker import READS, Intent
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.errors import WrongType
from pytikv.model.errors import shown
from pytikv.model.storage.table_schema import DeclaredTable
from pytikv.observe.tables import METHOD_PREFIX

BlockingReader = Transaction | Snapshot
AsyncReader = AsyncTransaction | AsyncSnapshot
Readable = Transaction | Snapshot | TransactionClient
AsyncReadable = AsyncTransaction | AsyncSnapshot | AsyncTransactionClient
Writable = Transaction | TransactionClient
AsyncWritable = AsyncTransaction | AsyncTransactionClient
type Work[T] = Callable[..., Coroutine[Any, Any, T]]

# `isinstance` is faster with tuples than with unions.
_BLOCKING: Final = (Transaction, Snapshot)
_ASYNC: Final = (AsyncTransaction, AsyncSnapshot)
_SNAPSHOTS: Final = (Snapshot, AsyncSnapshot)
_CLIENTS: Final = (TransactionClient, AsyncTransactionClient)
_READ_ONLY: Final = "a snapshot is read-only: write in a transaction (with db.begin() as txn), or pass the client"
_LOCKABLE_BYTES: Final = 7000
"""TiKV may refuse to lock a longer key. It would also refuse to store a row under that key."""


class WriteNeeds(NamedTuple):
    """The properties of a write that determine its isolation and retries if it is called with a client."""

    name: str
    """The name of the method. It is used only in metrics, traces and messages."""
    may_extend_expiry: bool = False
    has_many_rows: bool = False
    deletes: bool = False
    takes_key: bool = False
    """Whether the first argument of the write is the primary key of its row."""
    is_query: bool = False
    """Whether the write finds its rows by conditions, and not by their keys."""


def reader_of(txn: object) -> BlockingReader | AsyncReader:
    """Return `txn` if it is a transaction or snapshot. If it is a client, return a new snapshot.

    Raises WrongType for other objects, and InvalidArgument for a client inside the block of a transaction.
    """
    if isinstance(txn, _CLIENTS):
        check_read(backend_of(core_of(txn)))
    return _reader_of(txn)


def _reader_of(txn: object) -> BlockingReader | AsyncReader:
    if isinstance(txn, _BLOCKING + _ASYNC):
        return txn
    if isinstance(txn, AsyncTransactionClient):
        return one_line_calls.new_snapshot(txn)
    if isinstance(txn, TransactionClient):
        # Nobody reads this snapshot again, and a cache would grow with the rows of a query.
        return txn.snapshot(cache=False)
    raise no_transaction(txn)


def no_transaction(found: object) -> WrongType:
    """Return the error for a first argument that is not a transaction, a snapshot or a client."""
    kind = type(found).__name__
    text = f"the first argument must be a transaction or a snapshot, not {kind}. A TransactionClient works too"
    return WrongType(text)


def refuse_client(operation: str, txn: object) -> None:
    """Raise WrongType if an operation that locks was given a client."""
    if isinstance(txn, _CLIENTS):
        raise WrongType(f"{operation} needs a transaction, because its locks end with it: use db.begin() or db.run")


def refuse_snapshot(operation: str, txn: object) -> None:
    """Raise WrongType if an operation that needs a commit was given a snapshot."""
    if isinstance(txn, _SNAPSHOTS):
        raise WrongType(f"a snapshot is read-only, and {operation} needs a transaction: use db.begin() or db.run")


def listed[T](name: str, values: Iterable[T]) -> tuple[T, ...]:
    """Return the argument `name` as a tuple. Raises WrongType for a string, bytes or a value that is not iterable."""
    # Tuples and lists come first, because the check for an abstract class is slow.
    if isinstance(values, (str, bytes, bytearray)) or not isinstance(values, (tuple, list, Iterable)):
        raise WrongType(f"{name} must be a list, not {shown(values)}: put a single value in brackets")
    return tuple(take_all(values))


def in_transaction[T](txn: object, work: Work[T], *args: object, intent: Intent = READS) -> Any:
    """Run `work(reader, *args)` in the transaction or snapshot `txn`. A client gets a new snapshot."""
    reader = _reader_of(txn)
    if isinstance(reader, AsyncTransaction):
        return in_order(reader, work, reader, *args, intent=intent)
    if isinstance(reader, AsyncSnapshot):
        return work(reader, *args)
    core, rt, _ = unwrap(reader)
    return rt.run(work(core, *args))


def in_client[T](db: object, work: Work[T], *args: object) -> Any:
    """Run `work(client, *args)`. An error reports whether any of its transactions committed (`calls.outcome`)."""
    if isinstance(db, TransactionClient):
        return runtime_of(db).run(counted(work, core_of(db), *args))
    if isinstance(db, AsyncTransactionClient):
        return counted(work, db, *args)
    raise WrongType(f"the first argument must be a transaction client, not {type(db).__name__}")


def iterate_blocking[T](owner: Readable, next_page: Work[Sequence[T]]) -> Iterator[T]:
    """Yield the rows of each page that `next_page` returns, until a page is empty. `owner` supplies the runtime."""
    run = runtime_of(owner).run
    while page := run(next_page()):
        yield from page


async def iterate_async[T](owner: AsyncReadable, next_page: Work[Sequence[T]]) -> AsyncIterator[T]:
    """Like `iterate_blocking`. In a transaction, each page waits for the earlier calls of other tasks."""
    while page := await (in_order(owner, next_page) if isinstance(owner, AsyncTransaction) else next_page()):
        for row in page:
            yield row


# --- operations of a table --------------------------------------------------------------------------------------------


def reading[T](table: DeclaredTable, operation: str, txn: object, work: Work[T], *args: object) -> Any:
    """Run the read `work(reader, *args)`, and record it as `operation` of `table`. A client gets a new snapshot."""
    if isinstance(txn, _BLOCKING):
        core, rt, is_recorded = unwrap(txn)
        return rt.run(recorded(table, operation, core, work, *args) if is_recorded else work(core, *args))
    if isinstance(txn, AsyncTransaction):
        return in_order(txn, recorded, table, operation, txn, work, *args)
    if isinstance(txn, AsyncSnapshot):
        return recorded(table, operation, txn, work, *args) if is_observed(txn) else work(txn, *args)
    if not isinstance(txn, _CLIENTS):
        raise no_transaction(txn)
    db = core_of(txn)
    check_read(backend_of(db))
    if telemetry_of(db) is not None:
        # A blocking client records the request for its timestamp as a call of its own.
        return reading(table, operation, _reader_of(txn), work, *args)
    running = one_line_calls.read(db, work, *args)
    return runtime_of(txn).run(running) if isinstance(txn, TransactionClient) else running


def reading_long[T](table: DeclaredTable, operation: str, txn: object, work: Work[T], *args: object) -> Any:
    """Like `reading`, for `work` that may scan so much that it needs a GC barrier."""
    return reading(table, operation, txn, functools.partial(LongRead().during, work), *args)


def writing[T](
    table: DeclaredTable,
    needs: WriteNeeds,
    txn: object,
    work: Work[T],
    *args: object,
    fields: Iterable[str] | None = None,
    computed: Iterable[str] = (),
    first_try: Work[T] | None = None,
) -> Any:
    """Run the write `work(txn, *args)` and record it. A client gets its own transaction, with retries.

    `work` writes whole rows, or only `fields` and the fields that are `computed` from the old row. With a client,
    `first_try` runs first if it is given. It writes without reading, and `work` runs only if one of its keys already
    exists.
    """
    if isinstance(txn, AsyncTransaction):
        given = None if fields is None else frozenset(fields)
        intent = Intent(writes=True, fields=given, is_derived=table.is_entry, computed=frozenset(computed))
        return in_order(txn, recorded, table, needs.name, txn, work, *args, intent=intent)
    if isinstance(txn, Transaction):
        core, rt, is_recorded = unwrap(txn)
        return rt.run(recorded(table, needs.name, core, work, *args) if is_recorded else work(core, *args))
    if not isinstance(txn, _CLIENTS):
        raise WrongType(_READ_ONLY) if isinstance(txn, _SNAPSHOTS) else no_transaction(txn)
    db = core_of(txn)
    check_write(backend_of(db), needs.name, table.name)
    run = _runner(db, table, needs)
    subject = (table.name, needs.name, args[0] if needs.takes_key else None)

    def attempt(own: AsyncTransaction, *_: object) -> Coroutine[Any, Any, T]:
        return recorded(table, needs.name, own, work, *args)

    async def unread_attempt(own: AsyncTransaction, *_: object) -> tuple[T, bool]:
        assert first_try is not None
        return await recorded(table, needs.name, own, first_try, *args), await commit_if_new(own)

    running = run(attempt, *subject) if first_try is None else _unless_taken(run, unread_attempt, attempt, subject)
    return runtime_of(txn).run(running) if isinstance(txn, TransactionClient) else running


def _runner(db: AsyncTransactionClient, table: DeclaredTable, needs: WriteNeeds) -> Work[Any]:
    """Return `one_line_calls.write` with the isolation and the retries that a write needs."""
    # A write by key locks all that it relies on, so a check of its reads would only cost time. But no lock keeps a row
    # from expiring.
    checks_reads = needs.is_query or (needs.may_extend_expiry and table.expires is not None)
    # A pessimistic query reads newer rows than its search saw. Only a serializable commit checks that both agree.
    has_many_rows = db.config.isolation == "serializable" if needs.is_query else needs.has_many_rows
    # The delete of a row with children asks for locks if it must be repeated.
    return functools.partial(
        one_line_calls.write,
        db,
        checks_reads=checks_reads,
        may_ask_for_locks=needs.deletes,
        has_many_rows=has_many_rows,
    )


async def _unless_taken[T](
    run: Work[Any], unread: Work[tuple[T, bool]], attempt: Work[T], subject: Sequence[Any]
) -> Any:
    result, is_stored = await run(unread, *subject)
    return result if is_stored else await run(attempt, *subject)


def writing_many[T](
    table: DeclaredTable, needs: WriteNeeds, txn: object, work: Work[T], name: str, values: Iterable[Any], *args: object
) -> Any:
    """Like `writing`, for a write of many items. `values` may be an iterator; `name` is its name in errors."""
    items = listed(name, values)

    async def write(own: AsyncTransaction) -> T:
        result = await work(own, items, *args)
        note_source(own, values)
        return result

    return writing(table, needs, txn, write)


def locking_missing_rows[T](txn: object, work: Work[T], row_key_of: Callable[[Any], bytes]) -> Work[T]:
    """Wrap `work`, which skips missing rows, so that it locks their keys if `txn` is a serializable client.

    A write by key through a client does not validate its reads. Locks on the missing rows keep it serializable, and
    take no round trip.
    """
    if not isinstance(txn, _CLIENTS) or txn.config.isolation == "SI":
        return work

    async def write(own: AsyncTransaction, items: Iterable[object]) -> T:
        result = await work(own, items)
        if has_writes(own):
            missing = [key for key in map(row_key_of, items) if not has_written(own, key)]
            await own.lock_keys([key for key in missing if len(key) <= _LOCKABLE_BYTES])
        return result

    return write


def locking[T](table: DeclaredTable, operation: str, txn: object, work: Work[T], *args: object) -> Any:
    """Like `reading`, for `work` that locks rows for later calls. Raises WrongType for a client or a snapshot."""
    refuse_client(operation, txn)
    if isinstance(txn, _SNAPSHOTS):
        raise WrongType(_READ_ONLY)
    return reading(table, operation, txn, work, *args)


def recorded[T](
    table: DeclaredTable, operation: str, txn: AsyncReader, work: Work[T], *args: object
) -> Coroutine[Any, Any, T]:
    """Return the coroutine `work(txn, *args)`, wrapped for metrics, traces and logs if these are enabled."""
    if not is_observed(txn):
        return work(txn, *args)
    return record_call(txn, METHOD_PREFIX + operation, {"table": table.name}, work, txn, *args)


@contextlib.contextmanager
def recording_errors(table: DeclaredTable, operation: str, txn: AsyncReader) -> Iterator[None]:
    """Record `operation` in the telemetry only if the block raises. Iterators record their pages separately."""
    try:
        yield
    except Exception as error:
        if is_observed(txn):
            # The coroutine waits for nothing, so it needs no runtime.
            recorded(table, operation, txn, _raise, error).send(None)
        raise


async def _raise(_: AsyncReader, error: Exception) -> None:
    try:
        raise error
    finally:
        # The error refers to this frame, so the name would form a reference cycle.
        del error


def on_whole_table[T](
    table: DeclaredTable,
    operation: str,
    db: object,
    work: Work[T],
    *args: object,
    writes: bool = True,
    checks_restores: bool = False,
) -> Any:
    """Run `work(client, *args)`, a job over the whole table, and record it as `operation` of `table`.

    With `writes`, raise RestoreUnfinished on a half-restored table, unless `work` does that itself (`checks_restores`).
    """
    if writes and isinstance(db, _CLIENTS):
        check_write(backend_of(core_of(db)), operation, table.name)
    if writes and not checks_restores:
        work = functools.partial(_unless_half_restored, table, work)
    if not writes:
        work = functools.partial(_without_writes, work)
    return in_client(db, lambda core: recorded_in_client(table, operation, core, counted(work, core, *args)))


async def _without_writes[T](work: Work[T], db: AsyncTransactionClient, *args: object) -> T:
    # A GC barrier and the record of a job are not user data, so they must not count in the outcome of an error.
    return await uncounted(work(db, *args))


async def _unless_half_restored[T](table: DeclaredTable, work: Work[T], db: AsyncTransactionClient, *args: object) -> T:
    from pytikv.model.storage.job_ledgers import fence_of

    await fence_of(db, table.place)
    return await work(db, *args)


def recorded_in_client[T](
    table: DeclaredTable, operation: str, db: AsyncTransactionClient, work: Coroutine[Any, Any, T]
) -> Coroutine[Any, Any, T]:
    """Return `work`, wrapped for metrics, traces and logs if the client has these enabled."""
    telemetry = telemetry_of(db)
    return work if telemetry is None else telemetry.run(METHOD_PREFIX + operation, work, {"table": table.name})
