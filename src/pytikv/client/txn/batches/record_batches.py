# `make generate` writes the public methods of these classes, except what is marked "By hand":
#   BatchWriter from client/txn/batches/record_batches.py:AsyncBatchWriter
"""A batch writer for records of any tables.

    with db.batch() as writer:
        writer.put(users, user)
        writer.delete(flights, ("LH", 400))
    writer.result         # BatchResult(written=2, ...)

The writer collects records until they reach `max_bytes` (keys and values, index entries included) or `max_items`, and
writes the rest at the end of the block. The writer sorts the records by key and cuts them into transactions that fit
into one prewrite request, so that a transaction within one region commits with one request (1PC). `concurrency`
transactions run at once. If a transaction is refused because of one record (UniqueViolation, RowError), the transaction
is split in half until that record is alone: the result names the record, and all others are written. If the batch has
changed unique values of old rows, the refused records are tried again, since their values may be free by then.
Transactions are retried as in `db.run`. Undetermined commits are retried too, which is safe because whole rows are put
or deleted. A transaction that replaces or deletes too many bytes for a watch (`step_size`) is split in half as well.

The writer first assumes that rows are *new*. The writer then reads nothing and inserts rows and unique entries, and the
store refuses keys that exist. Refused records are written again as normal puts, and so are all later records of those
tables: for the rest of the flush, and afterwards for as long as the connection lasts (for `bulk`: after `_KNOWN` such
flushes).

The transactions are `causal`, which saves a request to PD. Here this gives up no guarantee, because nobody can do
anything between their begin and their commit: their start_ts is already above all commits that they must follow.
Source: TiDB pkg/session/session.go (doCommit, for autocommit).

If a flush is interrupted (KeyboardInterrupt, cancellation, a closed client), the result lists the records that were
sent but not reported as unprocessed, with an undetermined outcome.

Tables with references are written in *stages*: puts with parents first, then deletions with children first. Within a
table, a record that is refused because of another row is tried again with the others of its kind, parents first, and
puts are tried again before the first deletion. A transaction names all its rows that lack a parent, so it is not split
for them. A put that is still not written may have been meant to move its row away from a deleted parent, so a deletion
that would cascade to that row is refused, also in a later flush.

A batch is not one transaction: readers may see some records before others. To write all or nothing, use a transaction.

The client knows tables only as `TableLike`, which `pytikv.model.Table` satisfies.
"""

import dataclasses
import operator
from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Coroutine, Mapping, Sequence
from functools import partial
from typing import Any, Final, Protocol

from pytikv.client.arguments import check_count
from pytikv.client.batch_result import BatchResult, unanswered
from pytikv.client.batch_writers import AsyncWriter, Writer
from pytikv.client.txn import engine
from pytikv.client.txn.backend.interface import TxnBackend
from pytikv.client.txn.backend.shared_state import Slot
from pytikv.client.txn.batches.step_size import check_step
from pytikv.client.txn.retries.loop import Runner, run_escalating
from pytikv.client.txn.state.nesting import check_write
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.errors import CommitUndetermined, InvalidArgument, KeyExists, TikvError, TransactionTooLarge
from pytikv.observe.tables import METHOD_PREFIX

_LOST_COMMITS: Final = 5
_ROOM: Final = 0.75  # share of a prewrite request; the encoding of keys needs the rest
_KNOWN: Final = 3
_SHARED: Final[Slot[Counter[_TableId]]] = Slot()
_OPTIONS: Final[dict[str, Any]] = {"causal": True, "isolation": "SI"}
_REFUSALS: Final = (KeyExists, InvalidArgument, TransactionTooLarge)

Item = tuple[str, Any]
"""A table's name and a row's key."""

_TableId = tuple[bytes, str]
"""Identifies a table."""
_RowId = bytes
"""Identifies a row. It sorts by the row's key and not by its shard, so that neighbours can swap unique values."""


@dataclasses.dataclass(slots=True)
class Operation:
    """A put or deletion that its table has checked and encoded."""

    writer: RowWriter
    place: _RowId
    item: Item
    size: int
    row: Any = None
    """The encoded row, which only `writer` understands. None: a deletion."""
    row_key: bytes = b""
    """The stored key of the row."""


class RowWriter(Protocol):
    """Turns the records of one table into writes."""

    @property
    def table_id(self) -> _TableId:
        """Identifies the table."""
        ...

    @property
    def cls(self) -> type:
        """The class of the records."""
        ...

    @property
    def put_needs_old_row(self) -> bool:
        """Whether a put depends on the row that it replaces."""
        ...

    async def rank_in(self, backend: TxnBackend) -> int:
        """Return 0 for a table without references. A child ranks higher than its parent, except in cycles."""
        ...

    def depends_on_others(self, error: TikvError) -> bool:
        """Return True if `error` refused a record because of another row that the batch may still write or delete."""
        ...

    def orphans(self, error: TikvError) -> Mapping[bytes, tuple[bytes, TikvError]]:
        """Return the rows that `error` reports as lacking their parent row.

        The result maps the stored key of each such row to the stored key of its missing parent and the row's own error.
        """
        ...

    def in_order(self, operations: Sequence[Operation]) -> Sequence[Operation]:
        """Return puts of this table so that parents come before their children, except in cycles."""
        ...

    def note_lost_commit(self, rows: Sequence[Any]) -> None:
        """Record that a commit with `rows` was undetermined, so that their retry tolerates its own earlier write."""
        ...

    def reaches_unwritten(self, key: Any, put: Item) -> TikvError:
        """Return the error for a deletion of `key` that would cascade to the row of the unwritten `put`."""
        ...

    def needs_id(self, record: Any) -> bool:
        """Return True if the key of `record` must be filled from the table's sequence."""
        ...

    async def next_id(self, backend: TxnBackend) -> int:
        """Return an id of the table's sequence."""
        ...

    def check_class(self, record: Any) -> None:
        """Raise RowError if `record` is an instance of a subclass of `cls`."""
        ...

    def put_operation(self, record: Any, id: int | None = None, replaces: bool = False) -> Operation:
        """Check and encode `record`. `id` fills its key. With `replaces`, the stored row's revision is ignored."""
        ...

    def delete_operation(self, key: Any) -> Operation:
        """Check and encode the key of a row to delete."""
        ...

    async def insertions(
        self, txn: AsyncTransaction, rows: Sequence[Any]
    ) -> tuple[Mapping[bytes, bytes], Collection[bytes]]:
        """Return the pairs that store some new rows, and those of their keys that must not exist yet.

        Raises KeyExists if the rows need `put_rows`.
        """
        ...

    async def put_rows(self, txn: AsyncTransaction, rows: Sequence[Any]) -> bool:
        """Write rows that may exist. Return whether that removed index entries."""
        ...

    async def delete(self, txn: AsyncTransaction, keys: Sequence[Any]) -> int:
        """Delete rows. Return how many existed."""
        ...


class _Rows(Protocol):
    @property
    def writer(self) -> RowWriter: ...


class TableLike[R](Protocol):
    """A table of records of class R."""

    cls: type[R]

    @property
    def rows(self) -> _Rows:
        """The table's rows, with their writer."""
        ...


class _Client(Runner, Protocol):
    """What a batch writer needs of the transaction client, which imports this module."""

    _backend: TxnBackend
    _connection: Any


_Tables = dict[RowWriter, tuple[list[Any], list[Any]]]
"""For each table, the encoded rows to put and the keys to delete."""
_Work = Callable[[AsyncTransaction, _Tables], Coroutine[Any, Any, bool]]
"""Writes operations in a transaction. Returns whether that removed index entries."""

_size_of: Final[Callable[[Operation], int]] = operator.attrgetter("size")
_writer_of: Final[Callable[[Operation], RowWriter]] = operator.attrgetter("writer")


class AsyncBatchWriter(AsyncWriter[Item]):
    """Writes records of any tables in batches. Use it in one task at a time."""

    def __init__(
        self,
        db: _Client,
        *,
        max_items: int | None,
        max_bytes: int,
        concurrency: int,
        expect_new: bool = False,
    ) -> None:
        super().__init__(max_items, max_bytes, db._connection.unsent_batches)
        # A load reports its errors itself.
        self._flush_raises = not expect_new
        check_count("concurrency", concurrency, low=1, high=1024)
        self._db = db
        self._concurrency = concurrency
        self._waiting: dict[_RowId, Operation] = {}
        self._sent: dict[_RowId, Operation] = {}  # sent, no response yet
        self.waiting_bytes = 0
        """Number of collected bytes that were not sent yet."""
        self.is_full = False
        """Whether enough records were collected to write them."""
        # `_known` counts by table the flushes that found existing rows. `_met` has the tables where this flush did.
        shared = db._backend.shared.setdefault(_SHARED, Counter())
        self._known: Counter[_TableId] = Counter() if expect_new else shared
        self._known_most = _KNOWN if expect_new else 1
        self._is_load = expect_new  # a load records its own operations
        self._met: set[_TableId] = set()
        # records of this flush that another row's unique value or reference has blocked
        self._refused: dict[_RowId, TikvError] = {}
        self._lost: Counter[_RowId] = Counter()  # in this flush, the undetermined commits of each row
        self._has_released = False  # True if a transaction may have unblocked records in `_refused`
        self._ranks: dict[RowWriter, int] = {}
        self._related: set[bytes] = set()  # in this flush, the row keys of the puts that may be parents
        self._unwritten: dict[bytes, Item] = {}  # by row key, the pending and failed puts in tables with references

    async def put[R](self, table: TableLike[R], record: R) -> Item:
        """Add a record, which replaces the row with the same key. If the batch is full, write it.

        Returns the table's name and the key, as in `result`. Raises RowError if the record does not fit the table.
        If the table has a `revision`, a stale record is not written, and the result lists its StaleRow.
        """
        self._check_class(table, record)
        if table.rows.writer.needs_id(record):
            item = await self.add_with_id(table, record)
        else:
            operation = table.rows.writer.put_operation(record, None, self._is_load)
            if self._builds_on_waiting(operation):
                await self.flush()
            item = self._add(operation)
        if self.is_full:
            await self.flush()
        return item

    def _builds_on_waiting(self, put: Operation) -> bool:
        """Return True if `put` depends on a buffered write of the same row, which must then be flushed first."""
        earlier = self._waiting.get(put.place)
        if earlier is None or self._is_closed:
            return False
        # A revision is compared with the result of the earlier write. Another class may have more fields.
        return put.writer.put_needs_old_row or (earlier.row is not None and earlier.writer.cls is not put.writer.cls)

    def _add_if_independent[R](self, table: TableLike[R], record: R) -> Item | None:
        """Like `add`, but return None if the record needs a request first, and so must go through `put`."""
        if table.rows.writer.needs_id(record):
            return None
        self._check_class(table, record)
        operation = table.rows.writer.put_operation(record, None, self._is_load)
        return None if self._builds_on_waiting(operation) else self._add(operation)

    def add[R](self, table: TableLike[R], record: R, id: int | None = None) -> Item:
        """Add a record, but write nothing. `id` fills its key."""
        self._check_class(table, record)
        return self._add(table.rows.writer.put_operation(record, id, self._is_load))

    def _check_class[R](self, table: TableLike[R], record: R) -> None:
        if type(record) is not table.cls:
            table.rows.writer.check_class(record)

    async def add_with_id[R](self, table: TableLike[R], record: R) -> Item:
        """Like `add`, with an id of the table's sequence that no waiting record has."""
        while True:
            operation = table.rows.writer.put_operation(record, await table.rows.writer.next_id(self._db._backend))
            if operation.place not in self._waiting:
                return self._add(operation)

    async def delete(self, table: TableLike[Any], key: Any) -> Item:
        """Delete a row. If the batch is full, write it. Returns the table's name and the key, as in `result`."""
        item = self.add_delete(table, key)
        if self.is_full:
            await self.flush()
        return item

    def add_delete(self, table: TableLike[Any], key: Any) -> Item:
        """Add a deletion, but write nothing."""
        return self._add(table.rows.writer.delete_operation(key))

    def _add(self, operation: Operation) -> Item:
        if self._is_closed:
            raise InvalidArgument("the batch has ended: begin another")
        # A load is checked once, when it begins.
        if not self._is_load:
            check_write(self._db._backend, "a batch", operation.item[0])
        if not self._waiting:
            self._note_waiting()
        self._waiting[operation.place] = operation
        self.waiting_bytes += operation.size
        self.is_full = self.waiting_bytes >= self._max_bytes or len(self._waiting) >= self._max_items
        return operation.item

    async def flush(self) -> BatchResult[Item]:
        """Write the collected records and return the result so far."""
        self._sent, self._waiting, self.waiting_bytes, self.is_full = self._waiting, {}, 0, False
        self._note_sent()
        operations = list(map(self._sent.__getitem__, sorted(self._sent)))
        if operations:
            try:
                await self._write_all(operations)
            finally:
                for place, operation in self._sent.items():
                    self.result.note(operation.item, self._refused.get(place) or unanswered(), self._lost[place])
                self._sent, self._refused, self._has_released = {}, {}, False
                self._known.update(self._met)
                self._met.clear()
                self._lost.clear()
                self._related.clear()
        return self._flushed()

    async def _write_all(self, operations: Sequence[Operation]) -> None:
        writers = dict.fromkeys(map(_writer_of, operations))
        try:
            self._ranks = {writer: await writer.rank_in(self._db._backend) for writer in writers}
        except TikvError as error:
            # Any of the tables may have references, so no later cascade may reach the rows of these puts.
            self._ranks = dict.fromkeys(writers, 1)
            self._note_unwritten(operations)
            for operation in operations:
                self._give_up(operation, error)
            return
        early, late = _stages(operations, self._ranks)
        self._note_unwritten(operations)
        await self._write_stages(early)
        await self._write_stages(late)

    def _may_cascade(self, operation: Operation) -> bool:
        """Return True for a deletion in a table with references, which is kept apart from other operations."""
        return operation.row is None and self._ranks[operation.writer] > 0

    def _note_unwritten(self, operations: Sequence[Operation]) -> None:
        related = {writer for writer, rank in self._ranks.items() if rank}
        for operation in operations if related else ():
            if operation.row is None:
                self._unwritten.pop(operation.row_key, None)
                continue
            self._related.add(operation.row_key)
            if operation.writer in related:
                self._unwritten[operation.row_key] = operation.item

    async def _write_stages(self, stages: Sequence[Sequence[Operation]]) -> None:
        """Write `stages` one after another. Then retry the refused records until no more of them succeed."""
        backend = self._db._backend
        for stage in stages:
            pieces = engine.batches(stage, _size_of, int(backend.prewrite_bytes * _ROOM))
            await engine.run_bounded(backend.rt, [partial(self._write, piece) for piece in pieces], self._concurrency)
        # Rows that refer to each other in a cycle can only be written together.
        if stages and self._refused_by_references():
            self._has_released = True
        while self._refused and self._has_released:
            self._has_released = False
            await self._write_again(list(self._refused))
            # Splitting a transaction to isolate a unique violation may have separated the rows of a cycle.
            related = self._refused_by_references()
            if not self._has_released and 1 < len(related) < len(self._refused):
                await self._write_again(related)

    def _refused_by_references(self) -> list[_RowId]:
        return [place for place, error in self._refused.items() if not isinstance(error, KeyExists)]

    async def _write_again(self, places: Sequence[_RowId]) -> None:
        """Try refused records again: first those that cannot cascade, and then the others."""
        again = [self._sent[place] for place in places]
        for place in places:
            del self._refused[place]
        if early := [operation for operation in again if not self._may_cascade(operation)]:
            await self._write(_parents_first(early))
        if late := list(filter(self._may_cascade, again)):
            await self._write(late)

    async def _write(self, operations: Sequence[Operation]) -> None:
        """Write records in one transaction. If one is refused, and the error does not say which, split them in half."""
        try:
            await self._recorded(operations, self._commit(operations))
        except TikvError as error:
            if orphans := operations[0].writer.orphans(error):
                await self._write_others(operations, orphans)
                return
            may_pass_later = isinstance(error, KeyExists) or operations[0].writer.depends_on_others(error)
            if len(operations) == 1 and may_pass_later:
                self._refused[operations[0].place] = error
                return
            if len(operations) == 1 or not isinstance(error, _REFUSALS):
                for operation in operations:
                    self._give_up(operation, error)
                return
            middle = len(operations) // 2
            await self._write(operations[:middle])
            await self._write(operations[middle:])
        else:
            for operation in operations:
                del self._sent[operation.place]
            for operation in operations if self._unwritten else ():
                self._unwritten.pop(operation.row_key, None)
            self.result.written += len(operations)

    async def _write_others(
        self, operations: Sequence[Operation], orphans: Mapping[bytes, tuple[bytes, TikvError]]
    ) -> None:
        """Write all `operations` except the `orphans`. An orphan is retried later if this flush has its parent."""
        others = []
        for operation in operations:
            if operation.row_key not in orphans:
                others.append(operation)
                continue
            parent, error = orphans[operation.row_key]
            if parent in self._related:
                self._refused[operation.place] = error
            else:
                self._give_up(operation, error)
        if others:
            await self._write(others)

    def _give_up(self, operation: Operation, error: TikvError) -> None:
        del self._sent[operation.place]
        self.result.note(operation.item, error, self._lost[operation.place])

    def _recorded(self, operations: Sequence[Operation], work: Coroutine[Any, Any, None]) -> Coroutine[Any, Any, None]:
        """Wrap `work`, so that an observed client records it as an operation of each table that it writes."""
        telemetry = self._db._connection.telemetry
        if telemetry is not None and not self._is_load:
            for table in sorted({operation.item[0] for operation in operations}):
                work = telemetry.run(METHOD_PREFIX + "batch", work, {"table": table})
        return work

    async def _commit(self, operations: Sequence[Operation]) -> None:
        tables = _by_table(operations)
        table_ids = {writer.table_id for writer in tables}
        if not any(table_id in self._met or self._known[table_id] >= self._known_most for table_id in table_ids):
            try:
                await self._run(_insert, tables, operations)
                return
            except KeyExists:
                self._met |= table_ids
        await self._run(_apply, tables, operations)

    async def _begin_attempt(self, txn: AsyncTransaction) -> None:
        """A hook at the start of each transaction. The subclass for bulk loads adds a commit condition here."""

    async def _run(self, work: _Work, tables: _Tables, operations: Sequence[Operation]) -> None:
        spared = self._unwritten if self._may_cascade(operations[0]) else {}

        async def attempt(txn: AsyncTransaction) -> bool:
            await self._begin_attempt(txn)
            return await _bounded(txn, work, tables, operations, spared)

        for lost in range(_LOST_COMMITS):
            try:
                has_released = await run_escalating(self._db, attempt, **_OPTIONS)
            except CommitUndetermined:
                self._lost.update(operation.place for operation in operations)
                for writer, (rows, _) in tables.items():
                    writer.note_lost_commit(rows)
                if lost == _LOST_COMMITS - 1:
                    raise
            else:
                self._has_released |= has_released or lost > 0 or any(self._ranks[writer] for writer in tables)
                return


def _stages(
    operations: Sequence[Operation], ranks: Mapping[RowWriter, int]
) -> tuple[list[Sequence[Operation]], list[Sequence[Operation]]]:
    """Divide `operations` into ordered stages. Return the stages that cannot cascade, and the stages that may."""
    if not any(ranks.values()):
        return [operations], []
    early: dict[int, list[Operation]] = defaultdict(list)
    late: dict[int, list[Operation]] = defaultdict(list)
    for operation in operations:
        rank = ranks[operation.writer]
        (late if rank and operation.row is None else early)[rank].append(operation)
    return [early[rank] for rank in sorted(early)], [late[rank] for rank in sorted(late, reverse=True)]


def _parents_first(operations: Sequence[Operation]) -> list[Operation]:
    """Sort `operations` with parents first, so that after a split the first half rarely depends on the second."""
    tables: dict[RowWriter, list[Operation]] = defaultdict(list)
    for operation in operations:
        tables[operation.writer].append(operation)
    return [operation for writer, own in tables.items() for operation in writer.in_order(own)]


def _by_table(operations: Sequence[Operation]) -> _Tables:
    tables: _Tables = defaultdict(lambda: ([], []))
    for operation in operations:
        rows, keys = tables[operation.writer]
        if operation.row is None:
            keys.append(operation.item[1])
        else:
            rows.append(operation.row)
    return tables


async def _bounded(
    txn: AsyncTransaction, work: _Work, tables: _Tables, operations: Sequence[Operation], spared: Mapping[bytes, Item]
) -> bool:
    """Run `work` in `txn`. Raise if it changes a row in `spared`, or if several records exceed the size of a step."""
    has_released = await work(txn, tables)
    for row_key, put in spared.items():
        if txn._buffer.written(row_key) is not None:
            raise operations[0].writer.reaches_unwritten(operations[0].item[1], put)
    # New rows replace nothing.
    if len(operations) > 1 and (work is _apply or has_released):
        await check_step(txn)
    return has_released


async def _insert(txn: AsyncTransaction, tables: _Tables) -> bool:
    """Insert rows without reading, and apply the deletions. Return True if there were deletions.

    Raises KeyExists if a key exists, at the latest on commit.
    """
    if txn._writes.retry is not None:
        txn._writes.retry.guesses_new_keys = True
    writes: dict[bytes, bytes] = {}
    new: set[bytes] = set()
    count = 0
    for writer, (rows, _) in tables.items():
        if rows:
            pairs, exclusive = await writer.insertions(txn, rows)
            new.update(exclusive)
            count += len(pairs)
            writes |= pairs
    if len(writes) < count:
        raise KeyExists("two records of the batch have the same value in a unique index")
    # Deletions come first, as in `_apply`.
    deletions = {writer: keys for writer, (_, keys) in tables.items() if keys}
    for writer, keys in deletions.items():
        await writer.delete(txn, keys)
    if not txn._write_at_once(writes, new):
        for key, value in writes.items():
            await (txn.insert(key, value) if key in new else txn.put(key, value))
    return bool(deletions)


async def _apply(txn: AsyncTransaction, tables: _Tables) -> bool:
    """Write and delete rows. Return whether that removed index entries."""
    has_released = False
    for writer, (records, keys) in tables.items():
        # Deletions come first, so that new rows can take over the unique values of deleted rows.
        if keys:
            has_released = await writer.delete(txn, keys) > 0 or has_released
        if records:
            has_released = await writer.put_rows(txn, records) or has_released
    return has_released


class BatchWriter(Writer[AsyncBatchWriter, Item]):
    """The blocking form of `AsyncBatchWriter`. Use it in one thread at a time."""

    def put[R](self, table: TableLike[R], record: R) -> Item:
        """Add a record, which replaces the row with the same key. If the batch is full, write it.

        Returns the table's name and the key, as in `result`. Raises RowError if the record does not fit the table.
        If the table has a `revision`, a stale record is not written, and the result lists its StaleRow.
        """
        # By hand: only ids, a second write of a row and a full batch need the runtime.
        item = self._core._add_if_independent(table, record)
        if item is None:
            return self._rt.run(self._core.put(table, record))
        if self._core.is_full or self._rt.is_closed:
            self.flush()
        return item

    def delete(self, table: TableLike[Any], key: Any) -> Item:
        """Delete a row. If the batch is full, write it. Returns the table's name and the key, as in `result`."""
        # By hand: only a full batch needs the runtime.
        item = self._core.add_delete(table, key)
        if self._core.is_full or self._rt.is_closed:
            self.flush()
        return item

    def flush(self) -> BatchResult[Item]:
        """Write the collected records and return the result so far."""
        return self._rt.run(self._core.flush())
