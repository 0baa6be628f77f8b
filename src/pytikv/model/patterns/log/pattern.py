# `make generate` writes the blocking overloads in this file, each from the asyncio overload below it.
"""`Log` and its followers. `numbering` gives the numbers that they read."""

import itertools
import math
from collections.abc import AsyncIterator, Coroutine, Iterator
from functools import partial
from typing import Any, Final, NamedTuple, overload

from pytikv.calls.current import current_deadline
from pytikv.client.arguments import check_count, check_value
from pytikv.client.txn import one_line_calls
from pytikv.client.txn.backend.interface import TxnBackend
from pytikv.client.txn.blocking.client import TransactionClient
from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.client.txn.for_tables.access import (
    Reader,
    append_entry,
    backend_of,
    core_of,
    run_own,
    scan_pages,
    write_all,
)
from pytikv.client.txn.state.nesting import check_write
from pytikv.client.txn.state.sharing.tracker import ADDS
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.codec.tuples import decode, encode
from pytikv.errors import InvalidArgument, TransactionTooLarge, WrongType
from pytikv.model.patterns.log.numbering import BATCH_BYTES, BATCH_ENTRIES, FIRST_PAGE, Keys, Numbered, Numbering
from pytikv.model.patterns.names import name_key
from pytikv.model.storage.dispatch import (
    AsyncWritable,
    Writable,
    in_client,
    in_transaction,
    iterate_async,
    iterate_blocking,
    refuse_snapshot,
)
from pytikv.settings.client_config import MAX_ENTRY_BYTES

_CLIENTS: Final = (TransactionClient, AsyncTransactionClient)
_NUMBER_BYTES: Final = 9
_BUSY_POLL_S: Final = 0.04
_IDLE_POLL_S: Final = 0.1


class LogEntry(NamedTuple):
    """An entry of a `Log`.

    Attributes:
        number: Its position in the log: 1, 2, 3 and so on, without gaps.
        value: The bytes that were appended.
    """

    number: int
    value: bytes


class Log:
    """A named log whose entries are numbered in commit order. Any number of threads may share it.

    An entry is read if and only if its transaction has committed. The entries of one transaction are adjacent and in
    order. They follow those of every transaction that it has seen or overwritten, or that returned before it began.
    Writers never conflict over the log. Readers give the numbers, so they write to the database too.

    A *position* is the number of the last entry that a consumer has handled, or 0. A restore or a failover can give the
    same numbers to other entries, so keep positions in the same database.

    Args:
        name: Name of the log.
        prefix: Bytes before its keys.
    """

    def __init__(self, name: str, *, prefix: bytes = b"") -> None:
        self._keys = Keys(name_key("log", name, prefix))
        self.name = name

    @overload  # generated
    def append(self, txn: Writable, value: bytes) -> None: ...
    @overload
    def append(self, txn: AsyncWritable, value: bytes) -> Coroutine[Any, Any, None]: ...
    def append(self, txn: Any, value: bytes) -> Any:
        """Append `value` in the transaction `txn`. It gets its number after the commit.

        With a client, the entry gets a transaction of its own, which is refused inside the block of another one. Raises
        TransactionTooLarge if the entry and its key exceed 6 MiB, or a limit of the transaction.
        """
        check_value(value)
        # A reader rewrites the entry, so the default limit holds whatever the writer's options are.
        if len(self._keys.entries) + _NUMBER_BYTES + len(value) > MAX_ENTRY_BYTES:
            raise TransactionTooLarge(
                f"the entry has {len(value)} bytes, but an entry of a log and its key must fit into {MAX_ENTRY_BYTES} "
                "bytes. Nothing was appended: append it in several parts, which stay adjacent"
            )
        if isinstance(txn, _CLIENTS):
            check_write(backend_of(core_of(txn)), "append", self.name, "log")
            return in_client(txn, one_line_calls.write, partial(self._append, value=value))
        refuse_snapshot("append", txn)
        return in_transaction(txn, self._append, value, intent=ADDS)

    @overload  # generated
    def read(self, db: TransactionClient, *, after: int = 0, limit: int = 1000) -> list[LogEntry]: ...
    @overload
    def read(
        self, db: AsyncTransactionClient, *, after: int = 0, limit: int = 1000
    ) -> Coroutine[Any, Any, list[LogEntry]]: ...
    def read(self, db: Any, *, after: int = 0, limit: int = 1000) -> Any:
        """Return up to `limit` entries after the position `after`. They include all commits that have returned.

        The call may be made inside the block of a transaction, but does not see that transaction's own entries. Raises
        InvalidArgument if the next entry was trimmed or `after` is beyond the end, and RestoreUnfinished.
        """
        check_count("after", after, low=0)
        check_count("limit", limit)
        return in_client(db, self._read, after, limit)

    @overload  # generated
    def follow(self, db: TransactionClient, *, after: int = 0) -> Iterator[LogEntry]: ...
    @overload
    def follow(self, db: AsyncTransactionClient, *, after: int = 0) -> AsyncIterator[LogEntry]: ...
    def follow(self, db: Any, *, after: int = 0) -> Any:
        """Iterate over the entries after the position `after`, and wait for new ones without end.

        The client's `timeout` limits each poll, but not the wait. Use `pytikv.deadline` for that. Raises like `read`,
        and InvalidArgument if the log is restored meanwhile. After an error, call `follow` again with your position.
        """
        check_count("after", after, low=0)
        if not isinstance(db, _CLIENTS):
            raise WrongType(f"the first argument must be a transaction client, not {type(db).__name__}")
        next_page = _Follower(backend_of(core_of(db)), self._keys, self.name, after).next_page
        return iterate_blocking(db, next_page) if isinstance(db, TransactionClient) else iterate_async(db, next_page)

    @overload  # generated
    def last(self, db: TransactionClient) -> int: ...
    @overload
    def last(self, db: AsyncTransactionClient) -> Coroutine[Any, Any, int]: ...
    def last(self, db: Any) -> Any:
        """Return the newest number, or 0. The call first numbers all committed entries that nobody has read yet."""
        return in_client(db, self._last)

    @overload  # generated
    def trim(self, db: TransactionClient, *, before: int) -> None: ...
    @overload
    def trim(self, db: AsyncTransactionClient, *, before: int) -> Coroutine[Any, Any, None]: ...
    def trim(self, db: Any, *, before: int) -> Any:
        """Delete the entries with numbers below `before`, oldest first and in several transactions. Numbers go on.

        The call may be repeated after an error. Raises InvalidArgument if `before` is beyond the next number.
        """
        check_count("before", before, low=0)
        if isinstance(db, _CLIENTS):
            check_write(backend_of(core_of(db)), "trim", self.name, "log")
        return in_client(db, self._trim, before)

    async def _append(self, txn: AsyncTransaction, value: bytes) -> None:
        await append_entry(txn, self._keys.queue(backend_of(txn).cluster_id), value)

    async def _read(self, db: AsyncTransactionClient, after: int, limit: int) -> list[LogEntry]:
        log = await Numbering(backend_of(db), self._keys, self.name, after + limit).run()
        _check_position(self.name, after, log.head.last)
        return await _entries(log, self._keys, self.name, after, limit, math.inf)

    async def _last(self, db: AsyncTransactionClient) -> int:
        return (await Numbering(backend_of(db), self._keys, self.name, math.inf).run()).head.last

    async def _trim(self, db: AsyncTransactionClient, before: int) -> None:
        head = (await Numbering(backend_of(db), self._keys, self.name, before - 1).run()).head
        if before > head.last + 1:
            raise InvalidArgument(f"log {self.name!r} ends at {head.last}, so it cannot be trimmed before {before}")
        first = 0
        while first < before:
            first = await run_own(db, partial(self._trim_batch, before=before), isolation="SI", disk_full="almost_full")

    async def _trim_batch(self, txn: AsyncTransaction, before: int) -> int:
        """Delete some of the oldest entries below `before`, and return the first number that is left."""
        keys = self._keys
        numbers = range(await _first_number(txn, keys), before)[:BATCH_ENTRIES]
        if not numbers:
            return before
        await write_all(txn, dict.fromkeys(map(keys.entry, numbers)) | {keys.first: encode((numbers.stop,))})
        return numbers.stop


class _Follower:
    """The position of one `follow`, and the time of its next poll."""

    def __init__(self, backend: TxnBackend, keys: Keys, name: str, after: int) -> None:
        self._backend = backend
        self._keys = keys
        self._name = name
        self._after = after
        self._restored_ts: int | None = None
        self._poll_at = -math.inf

    async def next_page(self) -> list[LogEntry]:
        """Wait for the next entries, and return at least one."""
        rt = self._backend.rt
        while True:
            # The poll raises DeadlineExceeded if the deadline has cut this pause short.
            pause_s = min(self._poll_at, current_deadline() or math.inf) - rt.now()
            if pause_s > 0:
                await rt.sleep(pause_s)
            log = await self._poll()
            if log.head.last > self._after:
                break
            self._poll_at = rt.now() + _IDLE_POLL_S
        entries = await _entries(log, self._keys, self._name, self._after, BATCH_ENTRIES, BATCH_BYTES)
        self._after = entries[-1].number
        # A follower that has caught up lets a batch gather, because each poll passes all keys that were moved in the
        # last window. The pause follows the poll, so a busy store, whose polls take longer, gets fewer of them.
        if self._after == log.head.last and not log.head.next_entry:
            self._poll_at = rt.now() + _BUSY_POLL_S
        return entries

    async def _poll(self) -> Numbered:
        # A follower gives numbers only if it has read all that have one. So of many followers, few do that work.
        log = await Numbering(self._backend, self._keys, self._name, self._after + 1).run()
        head = log.head
        if self._restored_ts not in (None, head.restored_ts):
            raise InvalidArgument(
                f"log {self._name!r} was restored while it was followed, so position {self._after} may mean another "
                "entry now: follow it again from a position that is stored in the database"
            )
        self._restored_ts = head.restored_ts
        _check_position(self._name, self._after, head.last)
        return log


def _check_position(name: str, after: int, last: int) -> None:
    if after > last:
        raise InvalidArgument(
            f"position {after} is beyond the end of log {name!r}, which is {last}. After a restore or a failover, "
            "discard the positions that were kept outside the database"
        )


async def _first_number(reader: Reader, keys: Keys) -> int:
    """Return the lowest number that is not trimmed."""
    stored = await reader.get(keys.first)
    return 1 if stored is None else int(decode(stored)[0])


async def _entries(log: Numbered, keys: Keys, name: str, after: int, limit: int, max_bytes: float) -> list[LogEntry]:
    """Return up to `limit` entries after the position `after`. The scan ends with the page that reaches `max_bytes`."""
    entries: list[LogEntry] = []
    last = min(log.head.last, after + limit)
    last_in_view = log.head.last - len(log.added)
    scan_end, size = min(last, last_in_view), 0
    pages = scan_pages(log.view, keys.entry(after + 1), keys.entry(scan_end + 1), FIRST_PAGE)
    while after < scan_end:
        if size >= max_bytes:
            return entries
        page = await pages.next_page()
        if not page or page[-1][0] != keys.entry(after + len(page)):
            raise InvalidArgument(
                f"log {name!r} has no entry {after + 1} any more: it was trimmed before "
                f"{await _first_number(log.view, keys)}, so this consumer has missed entries"
            )
        values = [value for _, value in page]
        entries += map(LogEntry, itertools.count(after + 1), values)
        after += len(values)
        size += sum(map(len, values))
    if after < last:
        entries += map(LogEntry, itertools.count(after + 1), log.added[after - last_in_view : last - last_in_view])
    return entries
