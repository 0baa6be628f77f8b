"""Stores the markers of restores and copies, and lets only the run that owns a marker write.

A marker is one pair under a reserved prefix. The pair is transactional, except in a database that has only raw data.

Each transaction of a run reads the marker and locks a *fence key*, which has no value. A run that takes over changes
the marker and then locks all fence keys, so no transaction of the earlier run can commit afterwards. There are many
fence keys, because concurrent transactions that all locked the marker would conflict with each other.
"""

import queue
from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

import msgspec
from msgspec.structs import replace

from pytikv.backup.errors import BackupError, TakenOver
from pytikv.backup.job import Job
from pytikv.backup.markers import MARKER_PREFIX, Event, Unfinished, hash_of, in_state, next_state
from pytikv.backup.spans import KINDS, Kind, Span, any_overlap, check_kind
from pytikv.backup.store.stores import Store, open_store, with_retries
from pytikv.calls.current import deadline
from pytikv.client.base import ConnectTarget
from pytikv.client.handover import last_restore
from pytikv.client.pages import Pair
from pytikv.client.txn.blocking.client import Transaction
from pytikv.client.txn.option_types import TransactionOptions
from pytikv.client.txn.reads.restores import encode_record
from pytikv.client.unfinished import DELETION_NOTE_PREFIX, RECORD_PREFIX
from pytikv.client.watch.changes import RESTORE_SOURCE
from pytikv.errors import Outcome, TikvError, format_key
from pytikv.settings.url import parse_target

RAW_LEASE_S: Final = 10.0
"""Raw writes cannot be conditional on the marker, so a run sends them for at most this long after checking it."""

_FENCE_KEYS: Final = 256
_MAX_ENTRY_BYTES: Final = 1 << 25
_MAX_TXN_BYTES: Final = 1 << 40
"""Effectively no limit: blocks and follower steps are already bounded."""
_STANDBY: Final = "standby"
"""The `operation` in the restore record of a copy that follows, until the copy finishes."""


class _Record(msgspec.Struct):
    """A decoded restore record, as `encode_record` writes it."""

    operation: str = ""
    ts: int = 0
    written: list[tuple[bytes, bytes]] = msgspec.field(default_factory=list)


class Markers:
    """Reads and changes the markers and restore records that overlap `spans`.

    Methods that take a marker raise TakenOver if the stored marker now belongs to another run.
    """

    def __init__(self, store: Store, spans: Sequence[Span]) -> None:
        self._store = store
        self._spans = spans
        self._kind: Kind = "txn" if store.holds_both else spans[0].kind
        self.are_transactional = self._kind == "txn"
        self._free_slots: queue.SimpleQueue[int] = queue.SimpleQueue()
        for fence_slot in range(_FENCE_KEYS):
            self._free_slots.put(fence_slot)

    def find(self, ts: int | None = None) -> list[Unfinished]:
        """Return the markers whose spans overlap ours, as of `ts` (None: now)."""
        # Stop before the records and the job keys. They are not markers, and the job keys of a load can be large.
        found = [self._decode(key, value, Unfinished) for key, value in self._scan(MARKER_PREFIX, RECORD_PREFIX, ts)]
        return [each for each in found if any_overlap(each.spans, self._spans)]

    def restored(self, ts: int) -> set[tuple[Span, int]]:
        """Return the ranges in our spans that have a restore record as of `ts`, with each record's timestamp."""
        pairs = self._scan(RECORD_PREFIX, DELETION_NOTE_PREFIX, ts)
        records = [self._decode(key, value, _Record) for key, value in pairs]
        written = [(keys, record.ts) for record in records for keys in record.written]
        return {(part, until) for keys, until in written for ours in self._spans if (part := ours.within(*keys))}

    def was_standby(self) -> bool:
        """Return True if exactly our spans were the target of a following copy that never finished."""
        if self._kind != "txn":
            return False
        key = _record_key(self._spans)
        value = with_retries(lambda: self._store.view("txn").get(key))
        return self._decode(key, value or b"{}", _Record).operation == _STANDBY

    def _scan(self, start: bytes, end: bytes, ts: int | None) -> list[Pair]:
        view = self._store.view(self._kind, ts)
        return with_retries(lambda: list(view.scan(start, end)))

    def _decode[T](self, key: bytes, value: bytes, kind: type[T]) -> T:
        try:
            return msgspec.json.decode(value, type=kind)
        except ValueError as error:
            raise BackupError(
                f"the reserved key {format_key(key)} in {self._store} is not a valid restore marker ({error}): delete "
                "that key"
            ) from None

    def _require(self, present: bytes | None, *allowed: Unfinished | None) -> None:
        run = None if present is None else self._decode(MARKER_PREFIX, present, Unfinished).run
        if run in [marker and marker.run for marker in allowed]:
            return
        if run is None:
            raise TakenOver(
                f"the marker of this run in {self._store} was deleted: by hand, as in a failover, or by another "
                "restore or copy that has taken over"
            )
        raise TakenOver(f"another restore or copy has taken over this range of {self._store}")

    def check(self, marker: Unfinished) -> None:
        """Raise TakenOver if the stored marker was deleted or belongs to another run."""
        self._require_position(with_retries(lambda: self._store.view(self._kind).get(marker.key)), marker)

    def last_restore(self) -> int:
        """Return the timestamp of the newest restore record that overlaps our spans, or 0."""
        ranges = [(span.start, span.end) for span in self._spans if span.kind == "txn"]
        if not ranges:
            return 0
        snapshot = with_retries(self._store.txn.snapshot)
        return with_retries(lambda: last_restore(snapshot, ranges))

    def change(self, old: Unfinished | None, event: Event, marker: Unfinished) -> Unfinished:
        """Write `marker` in place of `old`, in the state that `event` leads to. Return what was written."""
        new = in_state(marker, next_state(old, event))
        self._replace(old, new)
        return new

    def save(self, marker: Unfinished) -> None:
        """Store `marker` with its current progress, without changing its state."""
        self._replace(marker, marker)

    def _replace(self, old: Unfinished | None, new: Unfinished) -> None:
        """Replace the marker `old` with `new`. If `old` is another run's, block that run's remaining transactions."""

        def swap(txn: Transaction) -> None:
            # After a lost response, the next attempt finds the new marker.
            self._require(txn.get(new.key), old, new)
            txn.put(new.key, value)

        def swap_raw() -> None:
            present = self._store.raw.get(new.key)
            self._require(present, old, new)
            while (found := self._store.raw.compare_and_swap(new.key, present, value).previous) != present:
                self._require(present := found, old, new)

        value = msgspec.json.encode(new)
        if self._kind == "raw":
            return with_retries(swap_raw)
        self._store.transact(swap)
        if old is not None and old.run != new.run:
            fence_keys = [_fence_key(old, fence_slot) for fence_slot in range(_FENCE_KEYS)]
            self._store.transact(lambda txn: txn.lock_keys(fence_keys))

    def take(self, old: Unfinished, run: str) -> Unfinished:
        """Make `run` the owner of a follower's marker. Return the new marker, which has the latest stored position."""

        def swap(txn: Transaction) -> Unfinished:
            self._require(present := txn.get(old.key), old, replace(old, run=run))
            stored = self._decode(old.key, present or b"", Unfinished)
            new = in_state(replace(stored, run=run), next_state(stored, Event.TAKE_OVER))
            txn.put(new.key, msgspec.json.encode(new))
            self._mark_standby(txn)
            return new

        return self._store.transact(swap)

    def _mark_standby(self, txn: Transaction) -> None:
        """Mark the restore record as a standby's. If the marker is later deleted by hand, this reveals the failover."""
        key = _record_key(self._spans)
        record = self._decode(key, txn.get(key) or b"{}", _Record)
        txn.put(key, encode_record(_STANDBY, record.written, record.ts))

    def advance(self, txn: Transaction, old: Unfinished, new: Unfinished) -> None:
        """Replace a follower's marker `old` with `new` in `txn`. Fails if its owner or position has changed."""
        self._require_position(txn.get(old.key), old)
        txn.put(new.key, msgspec.json.encode(new))

    def _require_position(self, present: bytes | None, marker: Unfinished) -> None:
        self._require(present, marker)
        if self._decode(marker.key, present or b"", Unfinished).position != marker.position:
            # On this error the follower restarts from the stored position, which is the right recovery.
            raise BackupError(
                f"the copy in {self._store} has an older position than this follower wrote, so the database was reset "
                "to an earlier state"
            )

    def transact[T](self, marker: Unfinished, work: Callable[[Transaction], T], fence_slot: int | None = None) -> T:
        """Call `work` in a transaction that commits only while this run owns `marker`. `work` may be retried.

        `fence_slot` selects the fence key. By default, one is taken that no other thread of this object is using.
        """

        def fenced(txn: Transaction) -> T:
            self._require(txn.get(marker.key), marker)
            result = work(txn)
            txn.lock_keys([_fence_key(marker, taken)])
            return result

        taken = self._free_slots.get() if fence_slot is None else fence_slot
        try:
            return with_retries(lambda: self._store.txn.run(fenced, **write_options()))
        finally:
            if fence_slot is None:
                self._free_slots.put(taken)

    def guard[T](self, marker: Unfinished, write: Callable[[], T]) -> T:
        """Call `write`, which changes raw keys, within `RAW_LEASE_S` after a check of the marker. May repeat it."""

        def attempt() -> T:
            with deadline(RAW_LEASE_S):
                self.check(marker)
                return write()

        return with_retries(attempt)

    def record(self, marker: Unfinished) -> None:
        """Store a restore record for the marker's transactional spans, to show that they are being written."""
        if self._kind == "txn":
            self.transact(marker, lambda txn: _put_record(txn, marker))

    def remove(self, marker: Unfinished, event: Event) -> None:
        """Delete `marker`. For `Event.FINISH`, also update the restore record to the current timestamp."""
        next_state(marker, event)
        allowed: list[Unfinished | None] = [marker]

        def delete(txn: Transaction) -> None:
            self._require(txn.get(marker.key), *allowed)
            txn.delete(marker.key)
            if event is Event.FINISH:
                _put_record(txn, marker)

        def attempt() -> None:
            try:
                if self._kind == "txn":
                    return self._store.txn.run(delete)
                with deadline(RAW_LEASE_S):
                    self._require(self._store.raw.get(marker.key), *allowed)
                    self._store.raw.delete(marker.key)
            except TikvError as error:
                # After a lost response, the next attempt may find no marker.
                if error.outcome is Outcome.UNDETERMINED:
                    allowed.append(None)
                raise

        with_retries(attempt)


class Fence(NamedTuple):
    """Lets a restore or copy write only while it still owns its marker, and raises TakenOver otherwise.

    `markers` is None on an executor, whose workers cannot share a pool of fence keys. The piece number then selects the
    key.
    """

    marker: Unfinished
    markers: Markers | None

    @staticmethod
    def of(markers: Markers, marker: Unfinished, job: Job) -> Fence:
        """Return the fence with which a restore or a copy checks its marker in each transaction."""
        return Fence(replace(marker, done=[]), markers if job.executor is None else None)

    def transact[T](self, store: Store, number: int, work: Callable[[Transaction], T]) -> T:
        """Call `work` through `Markers.transact`, on behalf of the piece `number`."""
        if self.markers is not None:
            return self.markers.transact(self.marker, work)
        return Markers(store, self.marker.spans).transact(self.marker, work, number % _FENCE_KEYS)

    def guard[T](self, store: Store, write: Callable[[], T]) -> T:
        """Call the raw `write` through `Markers.guard`, shortly after checking the marker."""
        return Markers(store, self.marker.spans).guard(self.marker, write)


def write_options() -> TransactionOptions:
    """Return the options of the transactions that write the pairs of a run."""
    return {
        "isolation": "SI",
        "max_entry_bytes": _MAX_ENTRY_BYTES,
        "max_txn_bytes": _MAX_TXN_BYTES,
        "txn_source": RESTORE_SOURCE,
    }


def _fence_key(marker: Unfinished, fence_slot: int) -> bytes:
    return marker.key + b"/%02d" % fence_slot


def _put_record(txn: Transaction, marker: Unfinished) -> None:
    if ranges := [(span.start, span.end) for span in marker.spans if span.kind == "txn"]:
        txn.put(_record_key(marker.spans), encode_record(marker.operation, ranges, txn.start_ts))


def _record_key(spans: Sequence[Span]) -> bytes:
    return RECORD_PREFIX + hash_of(spans)


def passed_on_record(span: Span, ts: int) -> Pair:
    """Return the restore record that a copy stores, at the target's `ts`, when it replicates a restore."""
    return _record_key([span]) + b"/source", encode_record("restore", [(span.start, span.end)], ts)


def unfinished(store: ConnectTarget, *, kind: Kind | None = None) -> list[Unfinished]:
    """Return the restores and copies into a store that have not finished. A service can check this when it starts.

    Args:
        store: A URL or an open client. An embedded store that does not exist yet has none, and is not created.
        kind: Only those that write "txn" or "raw" data.
    """
    check_kind(kind)
    if isinstance(store, str) and (parse_target(store).is_private or parse_target(store).is_missing()):
        return []
    with open_store(store, must_exist=True) as opened:
        if opened.holds_both:
            return Markers(opened, opened.spans_to_read(kind)).find()
        if kind is None and isinstance(store, str):
            # With API v1, a marker has the kind of its data. A store with TTL has no transactions.
            spans = [Span(each, b"", b"") for each in KINDS if each == "raw" or not opened.has_ttl()]
        else:
            spans = opened.spans_to_read(kind)
        return [marker for span in spans for marker in Markers(opened, [span]).find()]
