"""Import raw key-value pairs in parallel batches, and report exactly which rows were written.

Rows are numbered from 1 in input order, including bad ones. Worker threads write the batches, and at most `2 * jobs`
batches are pending. A repeated key stops the import before its batch is sent. With `keep_last`, the batch instead waits
for the earlier batches that share a key with it.

`acknowledged` is the largest number for which *all* rows up to it were written or reported as bad. `--skip
acknowledged` resumes the import there. Some later rows may have been written too, and the resumed import writes them
again.

An import stops early after a bad row (with `stop_on_bad_row`), more than `max_bad` bad rows, a database error, or
Ctrl-C. It then sends nothing more, waits for the running batches, and returns its report instead of raising. A second
Ctrl-C stops the waiting.
"""

from __future__ import annotations

import contextlib
import dataclasses
import itertools
import signal
import time
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping
from concurrent.futures import Future, ThreadPoolExecutor, wait
from typing import TYPE_CHECKING, Final

from pytikv._support.signals import handling
from pytikv.calls.outcome import settle
from pytikv.errors import BatchError, ConfigError, InvalidArgument, Outcome, TikvError, UnsupportedByServer, format_key
from pytikv.files.readers import BadRow, Row
from pytikv.files.spilling import DuplicateCounter
from pytikv.rt.clock import monotonic

if TYPE_CHECKING:
    from pytikv.client.raw.blocking import RawClient

BadRows = list[BadRow]
Write = tuple[bytes, bytes, int | None]
"""A key, its value, and its TTL in seconds."""
PutBatch = Callable[[Mapping[bytes, bytes] | list[Write]], None]
"""Like `batch_put` of a raw client."""


@dataclasses.dataclass(frozen=True, slots=True)
class LoadOptions:
    """How to load.

    Attributes:
        batch_rows: Maximum number of rows in a batch.
        batch_bytes: Size at which a batch is full.
        jobs: Number of worker threads.
        skip: Number of rows to skip.
        stop_on_bad_row: Whether the first bad row ends the load.
        max_bad: Otherwise, the number of bad rows to report and skip before the load ends.
        keep_last: Whether a row may replace an earlier one with the same key.
    """

    batch_rows: int = 1000
    batch_bytes: int = 1 << 20
    jobs: int = 4
    skip: int = 0
    stop_on_bad_row: bool = True
    max_bad: int = 1000
    keep_last: bool = False


@dataclasses.dataclass(slots=True)
class LoadReport:
    """The result of an import.

    Attributes:
        rows: The number of written rows.
        skipped: The number of rows at the start that `LoadOptions.skip` has left out.
        expired: The number of rows that were left out because their expiry time has passed.
        duplicates: Counts the rows whose key an earlier row had.
    """

    rows: int = 0
    payload_bytes: int = 0
    skipped: int = 0
    expired: int = 0
    acknowledged: int = 0
    bad: BadRows = dataclasses.field(default_factory=BadRows)
    seconds: float = 0.0
    interrupted: bool = False
    too_many_bad: bool = False
    error: TikvError | None = None
    duplicates: DuplicateCounter = dataclasses.field(default_factory=DuplicateCounter)

    @property
    def complete(self) -> bool:
        """Whether every row of the input was written or reported as bad."""
        return not self.interrupted and not self.too_many_bad and self.error is None

    @property
    def rows_per_second(self) -> float:
        """Number of rows written per second."""
        return self.rows / self.seconds if self.seconds else 0.0


@dataclasses.dataclass(slots=True)
class _Batch:
    """Rows that are being written. `last` is the number of the last input row that the batch covers."""

    last: int
    pairs: dict[bytes, bytes] = dataclasses.field(default_factory=dict)
    lines: dict[bytes, int] = dataclasses.field(default_factory=dict)
    expires: dict[bytes, int] = dataclasses.field(default_factory=dict)
    rows: int = 0
    payload_bytes: int = 0


class Loader:
    """Runs one import. `put_batch` is called from several threads, and `progress` from the caller's thread."""

    def __init__(
        self,
        put_batch: PutBatch,
        options: LoadOptions | None = None,
        *,
        progress: Callable[[LoadReport], None] | None = None,
    ) -> None:
        self._put_batch = put_batch
        self._options = options or LoadOptions()
        self._progress = progress or (lambda report: None)
        self._report = LoadReport()
        self._pending: deque[tuple[_Batch, Future[BadRows]]] = deque()
        self._stop = _StopSignal()
        self._halted = False  # no further batch is sent
        self._has_gap = False  # a resumed load must write an earlier batch again
        self._failures: list[TikvError] = []

    def run(self, rows: Iterable[Row | BadRow]) -> LoadReport:
        """Write all rows, and return the report. It is also returned after Ctrl-C or a database error."""
        started = time.perf_counter()
        with handling(self._stop.heard, signal.SIGINT, signal.SIGTERM):
            pool = ThreadPoolExecutor(self._options.jobs, thread_name_prefix="pytikv-load")
            try:
                self._send_all(rows, pool)
                self._drain()
            except KeyboardInterrupt:
                self._report.interrupted = True
            finally:
                pool.shutdown(wait=not self._stop.urgent, cancel_futures=True)
            self._settle()
        report = self._report
        report.duplicates.close()
        report.seconds = time.perf_counter() - started
        report.bad.sort()
        if report.error in self._failures:
            in_doubt = sum(error.outcome is not Outcome.NOT_APPLIED for error in self._failures)
            settle(self._failures[0], report.rows + in_doubt)
        self._progress(report)
        return report

    # --- sending ------------------------------------------------------------------------------------------------------

    def _send_all(self, rows: Iterable[Row | BadRow], pool: ThreadPoolExecutor) -> None:
        batches = self._batches(iter(rows))
        while True:
            try:
                with self._stop.interruptible():
                    batch = next(batches)
            except StopIteration, KeyboardInterrupt:
                return
            except TikvError as error:
                if self._report.acknowledged == self._report.skipped and not self._pending:
                    raise  # nothing was written
                self._report.error = error
                if not isinstance(error, InvalidArgument):
                    settle(error, self._report.rows + len(self._pending))
                return
            if not self._wait_for_room(batch):
                return
            self._pending.append((batch, pool.submit(self._write, batch.pairs, batch.lines, batch.expires)))

    def _batches(self, rows: Iterator[Row | BadRow]) -> Iterator[_Batch]:
        options, report = self._options, self._report
        for row in itertools.islice(rows, options.skip):
            report.skipped = report.acknowledged = report.skipped + 1
            if not isinstance(row, BadRow):
                report.duplicates.remember(row.key)
        batch = _Batch(report.skipped)
        for row in rows:
            if isinstance(row, BadRow):
                if self._note_bad(row):
                    break  # do not count it, so that a resumed load reports it again
                batch.last += 1
                continue
            line, key, value, expires = row
            if expires and expires <= time.time():
                report.expired += 1
                batch.last += 1
                continue
            if key in batch.pairs and not options.keep_last:
                raise _repeated_key(line)
            batch.pairs[key] = value
            batch.lines[key] = line
            batch.expires[key] = expires
            batch.last += 1
            batch.rows += 1
            batch.payload_bytes += len(key) + len(value)
            if batch.rows >= options.batch_rows or batch.payload_bytes >= options.batch_bytes:
                yield self._checked(batch)
                batch = _Batch(batch.last)
        yield self._checked(batch)

    def _checked(self, batch: _Batch) -> _Batch:
        """Remember the keys of a batch. Raises InvalidArgument for a repeated key, unless `keep_last` is set."""
        duplicates = self._report.duplicates
        if not self._options.keep_last and (repeated := duplicates.known(batch.pairs)):
            raise _repeated_key(min(batch.lines[key] for key in repeated))
        duplicates.add(batch.pairs, batch.rows)
        return batch

    def _note_bad(self, row: BadRow) -> bool:
        """Add a bad row to the report. Return True if the import must stop."""
        self._report.bad.append(row)
        if self._options.stop_on_bad_row or len(self._report.bad) > self._options.max_bad:
            self._report.too_many_bad = True
        return self._report.too_many_bad

    def _write(self, pairs: Mapping[bytes, bytes], lines: Mapping[bytes, int], expires: Mapping[bytes, int]) -> BadRows:
        """Write a batch, in a worker thread. Return the rows that were rejected as invalid."""
        if not pairs:
            return []
        try:
            self._put_batch(_with_ttls(pairs, expires, int(time.time())) if any(expires.values()) else pairs)
        except BatchError as error:
            refused = {key: why for key, why in error.failed.items() if isinstance(why, InvalidArgument)}
            if len(refused) < len(error.failed):
                raise
            return [BadRow(lines[key], str(why)) for key, why in refused.items()]
        except InvalidArgument as error:
            if len(pairs) == 1:
                return [BadRow(lines[key], str(error)) for key in pairs]
            # The batch was refused as a whole, before anything was sent, so each row is tried on its own.
            return [row for key, value in pairs.items() for row in self._write({key: value}, lines, expires)]
        return []

    # --- accounting ---------------------------------------------------------------------------------------------------

    def _wait_for_room(self, batch: _Batch) -> bool:
        """Wait until `batch` can be queued and shares no key with a pending one. Return False if the import stops."""
        while True:
            self._settle()
            if self._stop.seen or self._halted:
                return False
            has_room = len(self._pending) < 2 * self._options.jobs
            if has_room and all(other.lines.keys().isdisjoint(batch.pairs) for other, _ in self._pending):
                return True
            self._wait_for_oldest()

    def _drain(self) -> None:
        while self._pending and not self._stop.urgent:
            self._wait_for_oldest()
            self._settle()
        self._report.interrupted = self._stop.seen

    def _wait_for_oldest(self) -> None:
        """Wait briefly for the oldest batch. Results are processed in order, so later batches do not matter yet."""
        _, future = self._pending[0]
        wait([future], timeout=0.5)  # short, to react to a second Ctrl-C

    def _settle(self) -> None:
        """Add the finished batches to the report, in order."""
        while self._pending:
            _, future = self._pending[0]
            if not future.done() or future.cancelled():
                return
            self._account(*self._pending.popleft())
            self._progress(self._report)

    def _account(self, batch: _Batch, future: Future[BadRows]) -> None:
        report = self._report
        error = future.exception()
        if error is not None:
            self._halted = self._has_gap = True
            if not isinstance(error, TikvError):
                raise error
            report.error = report.error or error
            self._failures.append(error)
            return
        refused = future.result()
        report.rows += batch.rows - len(refused)
        report.payload_bytes += batch.payload_bytes
        for row in refused:
            if self._note_bad(row):
                self._halted = self._has_gap = True
        if not self._has_gap:
            report.acknowledged = batch.last


def _repeated_key(line: int) -> InvalidArgument:
    return InvalidArgument(f"line {line} has the key of an earlier row: remove one of them, or pass keep_last=True")


def _with_ttls(pairs: Mapping[bytes, bytes], expires: Mapping[bytes, int], now: int) -> list[Write]:
    # A key may have expired while its batch was waiting.
    return [(key, value, max(1, expires[key] - now) if expires[key] else None) for key, value in pairs.items()]


class _StopSignal:
    """Turns Ctrl-C into a flag, or into KeyboardInterrupt while input is being read."""

    def __init__(self) -> None:
        self.seen = False
        self.urgent = False
        self._reading = False

    @contextlib.contextmanager
    def interruptible(self) -> Iterator[None]:
        """Let Ctrl-C raise KeyboardInterrupt within the block, because reading the input may block forever."""
        if self.seen:
            raise KeyboardInterrupt
        self._reading = True
        try:
            yield
        finally:
            self._reading = False

    def heard(self, number: int, frame: object) -> None:
        """Handle SIGINT or SIGTERM. A second signal sets `urgent`, and interrupts at once."""
        self.urgent = self.seen
        self.seen = True
        if self._reading or self.urgent:
            raise KeyboardInterrupt


# --- lost responses ---------------------------------------------------------------------------------------------------
# A batch whose response was lost may have been applied, and an application may have changed its keys since. Sending the
# batch again would undo those changes. So the import reads the keys, and writes only those that are missing.

_ATTEMPTS: Final = 5


def put_once(client: RawClient, batch: Mapping[bytes, bytes] | list[Write]) -> None:
    """Like `client.batch_put`, but complete the batch after a lost response, without overwriting any key."""
    sent_at = monotonic()
    try:
        client.batch_put(batch)
    except BatchError as error:
        # A forwarded write may still arrive, so its error is not retryable.
        if not all(why.retryable and why.outcome is Outcome.UNDETERMINED for why in error.failed.values()):
            raise
        writes = batch if isinstance(batch, list) else [(key, value, None) for key, value in batch.items()]
        _complete(client, [write for write in writes if write[0] in error.failed], sent_at)


def _complete(client: RawClient, writes: list[Write], sent_at: float) -> None:
    """Run `_add_missing` until it has had all its responses. Every error has the outcome UNDETERMINED."""
    for attempts_left in reversed(range(_ATTEMPTS)):
        try:
            return _add_missing(client, writes, sent_at)
        except TikvError as error:
            if not (attempts_left and error.retryable and error.outcome is Outcome.UNDETERMINED):
                settle(error, 1)
                raise


def _add_missing(client: RawClient, writes: list[Write], sent_at: float) -> None:
    """Write the keys that do not exist. Raises TikvError at a key that has another value or expiry time."""
    found = client.batch_get([key for key, _, _ in writes])
    for key, value, ttl in writes:
        if key not in found:
            swap = client.compare_and_swap(key, None, value, ttl)
            if not swap.swapped:
                found[key] = swap.previous or b""
    # An equal value may be older than the import, and then it lacks the imported TTL.
    ttls: dict[bytes, int | None] = {}
    with contextlib.suppress(UnsupportedByServer, ConfigError):
        ttls = client.batch_get_ttl(list(found))
    # Stores count in whole seconds.
    slack_s = monotonic() - sent_at + 1
    for key, value, ttl in writes:
        left = ttls.get(key, ttl)
        has_ttl = left == ttl if left is None or ttl is None else abs(ttl - left) <= slack_s
        if found.get(key, value) != value or not has_ttl:
            raise TikvError(
                f"the response to a batch was lost, and its key {format_key(key)} has another value or expiry time, "
                "which may be newer than the batch. The import has left that key as it is, but resuming overwrites it"
            )
