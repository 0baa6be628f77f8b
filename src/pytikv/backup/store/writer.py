"""Controls the writes of a restore or copy, and maintains the marker that makes it resumable."""

import contextlib
import time
import uuid
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from typing import Any, Final

from msgspec.structs import replace

from pytikv.backup.errors import BackupDamaged, BackupError, RangeChanged, TakenOver
from pytikv.backup.format.parts import Block
from pytikv.backup.job import Job, Piece
from pytikv.backup.markers import Event, State, Unfinished, job_name, state_of
from pytikv.backup.plan.start_plan import StartPlan, data_in_the_way
from pytikv.backup.spans import KINDS, Kind, Span, of_kind
from pytikv.backup.store import marking, target_range
from pytikv.backup.store.blocks import BlockWriter
from pytikv.backup.store.marking import Fence, Markers
from pytikv.backup.store.passes import Opened, Steps, run_pass
from pytikv.backup.store.receipts import Receipts, Written, counting, delete_receipts
from pytikv.backup.store.stores import Store, wait_for_clock, with_retries
from pytikv.backup.store.target_range import clear
from pytikv.calls.current import deadline
from pytikv.client.txn.blocking.client import Transaction
from pytikv.codec.api import MAX_KEY_SIZE
from pytikv.errors import (
    DeadlineExceeded,
    InvalidArgument,
    Outcome,
    ServerError,
    SnapshotTooOld,
    TikvError,
    format_key,
)
from pytikv.jobs.parts import Label
from pytikv.jobs.summary import SummaryLedger, forget_summary
from pytikv.rt.clock import monotonic
from pytikv.types import Timestamp

SAVE_EVERY_S: Final = 1.0
HEARTBEAT_S: Final = 30.0
"""While a run deletes or checks, it saves its unchanged marker at this interval, so that it does not look stalled."""
FOR_DAMAGE: Final = "replace the file with an intact copy, or add --skip-damaged to restore without it"

_SPLITS_AT_ONCE: Final = 64
_MAX_SPLIT_KEY_BYTES: Final = MAX_KEY_SIZE - 4  # with API v2, the prefix of the keyspace counts too
_LAST_SAVE_S: Final = 2.0
_STOP_AND_START_OVER: Final = (
    "stop the programs that use the range, and run it again with --start-over, which deletes all data in the range"
)
_ADVICE: Final[tuple[tuple[type[BaseException], str], ...]] = (
    (SnapshotTooOld, "run it again with --start-over"),
    (RangeChanged, _STOP_AND_START_OVER),
    (BackupDamaged, FOR_DAMAGE),
    (InvalidArgument, "correct the source, and run it again with --start-over"),
    (BaseException, "run it again to continue"),
)


class Writer:
    """Carries out one run of a restore or copy in the target, according to the plan `entry`.

    Nothing changes before `begin`. When the `finishing` block ends, the whole range is checked. Then the marker is
    removed, or receives its first position if a follower takes over. Methods raise BackupError.
    """

    def __init__(self, store: Store, entry: StartPlan, job: Job) -> None:
        self._store = store
        self._entry = entry
        self._job = job
        if store.is_embedded:
            # An embedded store runs in this interpreter, so more threads would only use more memory.
            job.jobs = 1
        self.again = "run it again"
        """The phrase with which error notes tell the user to repeat the operation."""
        self._markers = Markers(store, entry.marker.spans)
        self._saved_at = self._alone_at = 0.0
        self._has_begun = self._is_writing = False
        self._summary: SummaryLedger | None = None
        self._with_salvaged: Unfinished | None = None
        self._last_restore = entry.last_restore
        self.marker = entry.marker
        if not entry.continues:
            self.marker = replace(entry.marker, began=time.time(), txn_digest=0, raw_digest=0)

    @contextlib.contextmanager
    def finishing(self) -> Iterator[None]:
        """Finish the run when the block ends. If anything fails, leave the marker so that the run can be resumed."""
        try:
            yield
            self._finish()
        except BaseException as error:
            if self._has_begun:
                self._stop(error)
            raise

    def refuse_expiry(self, blocks: Iterable[Block]) -> None:
        """Raise BackupError if `blocks` have a key with a TTL but the target has no TTL support.

        `blocks` is not read if the target supports TTLs.
        """
        if of_kind("raw", self.marker.spans) and not self._store.has_ttl():
            for block in blocks:
                for key, expires in zip(block.keys, block.expires, strict=False):
                    if expires > time.time():
                        raise BackupError(
                            f"{self._store} has no TTL, but keys such as {format_key(key)} expire: "
                            "use a store with API v2 or v1ttl"
                        )

    def refuse_changes(self, left: Iterable[tuple[Span, Iterable[Block]]]) -> None:
        """When resuming, spot-check the target, and raise RangeChanged if another process has written into the range.

        `left` has the spans that are still to be written, with their blocks. Few of these blocks are read.
        """
        if not self._entry.continues:
            return
        try:
            with self._naming_changes():
                target_range.refuse_changes(self._store, self.marker, self.marker.done, self._job, is_spot_check=True)
                for span, blocks in left:
                    target_range.refuse_foreign_pairs(self._store, span, blocks)
        except RangeChanged as error:
            raise RangeChanged(f"{error}. To discard that run, {_STOP_AND_START_OVER}") from None

    @contextlib.contextmanager
    def _naming_changes(self) -> Iterator[None]:
        try:
            yield
        except RangeChanged as error:
            # The apparent change may come from a run that has taken over, which must be reported as TakenOver.
            self._markers.check(self.marker)
            raise RangeChanged(f"{self._store} has changed since {self.marker} began: {error}") from None

    @contextlib.contextmanager
    def _heartbeat(self, marker: Unfinished) -> Iterator[None]:
        """Within the block, save `marker` every `HEARTBEAT_S` seconds, as long as the job makes progress."""
        check, due = self._job.check, monotonic() + HEARTBEAT_S

        def check_and_save() -> None:
            nonlocal due
            check()
            if monotonic() >= due:
                due = monotonic() + HEARTBEAT_S
                self._markers.save(marker)

        self._job.check = check_and_save
        try:
            yield
        finally:
            self._job.check = check

    # --- the beginning ------------------------------------------------------------------------------------------------

    def begin(self, ts: int | None, borders: Sequence[Span]) -> None:
        """Write the marker, delete what the plan says, and pre-split the target at the start keys of `borders`."""
        for span in of_kind("txn", self._entry.deleted_spans):
            self._store.refuse_tidb_keys(span)
        if ts is not None and of_kind("txn", self.marker.spans):
            wait_for_clock(self._store, Timestamp(ts))
        self._has_begun = True
        marker = replace(self.marker, ts=ts and int(ts), run=uuid.uuid4().hex)
        for other in self._entry.discarded:
            self._discard(other, marker.run)
        if self._entry.continues:
            marker = self._take_over(self.marker, Event.TAKE_OVER, marker)
        else:
            self._claim(marker)
        self.marker, self._is_writing = marker, True
        report = self._job.report
        report.continued = self._entry.continues
        report.txn_pairs, report.raw_pairs, report.bytes = marker.txn_pairs, marker.raw_pairs, marker.payload
        for kind in KINDS:
            # TiKV refuses to delete a range that is bounded by an oversized key, so no region may begin at one.
            keys = [span.start for span in borders if span.kind == kind and len(span.start) <= _MAX_SPLIT_KEY_BYTES]
            for at in range(0, len(keys), _SPLITS_AT_ONCE):
                self._split(kind, keys[at : at + _SPLITS_AT_ONCE])

    def _take_over(self, old: Unfinished, event: Event, marker: Unfinished) -> Unfinished:
        new = self._markers.change(old, event, marker)
        # Only one process can open an embedded store, so its earlier run is dead or has been told to stop.
        is_over = state_of(old) is State.STOPPED or self._store.is_embedded
        if of_kind("raw", old.spans) and not is_over:
            self._alone_at = monotonic() + marking.RAW_LEASE_S
        return new

    def _discard(self, old: Unfinished, run: str) -> None:
        marker = self._take_over(old, Event.DISCARD, replace(old, run=run))
        is_as_planned = self._markers.last_restore() == self._last_restore
        self._markers.record(marker)
        if is_as_planned:
            # Our own record must not look like that of another run.
            self._last_restore = self._markers.last_restore()
        with self._heartbeat(marker):
            clear(self._store, self._markers, marker, marker.spans, self._job)
        delete_receipts(self._store, self._markers, marker)
        self._forget_job(marker)
        self._markers.remove(marker, Event.WITHDRAW)

    def give_up(self) -> None:
        """Abandon the unfinished run of `entry.marker`, and remove its marker. The data that it has written stays."""
        marker = self._take_over(self.marker, Event.DISCARD, replace(self.marker, run=uuid.uuid4().hex))
        # Applications may connect once the marker is gone, so the last raw writes of the run must come before.
        time.sleep(max(self._alone_at - monotonic(), 0))
        self._markers.record(marker)
        delete_receipts(self._store, self._markers, marker)
        self._forget_job(marker)
        self._markers.remove(marker, Event.WITHDRAW)

    def _forget_job(self, marker: Unfinished) -> None:
        if self._markers.are_transactional:
            forget_summary(self._store.txn, job_name(marker))

    def _claim(self, marker: Unfinished) -> None:
        """Create the marker of a new run."""
        clears = self._entry.clears
        must_clear = self._store.first_data(clears) is not None
        first = self._markers.change(None, Event.CLEAR if must_clear else Event.CLAIM, marker)
        try:
            self._confirm_facts(marker)
        except BackupError:
            self._markers.remove(first, Event.WITHDRAW)
            self._has_begun = bool(self._entry.discarded)
            raise
        self._markers.record(first)
        if must_clear:
            with self._heartbeat(first):
                clear(self._store, self._markers, first, clears, self._job)
            self._markers.change(first, Event.CLAIM, marker)

    def _confirm_facts(self, marker: Unfinished) -> None:
        """Raise BackupError if another run or other data has appeared in the range since it was planned."""
        others = [other for other in self._markers.find() if other.key != marker.key]
        if others or self._markers.last_restore() != self._last_restore:
            raise TakenOver(f"another restore or copy into this range of {self._store} has begun meanwhile")
        if (found := self._store.first_data(marker.spans, self._entry.clears)) is not None:
            raise data_in_the_way(str(self._store), marker, *found)

    def _split(self, kind: Kind, keys: list[bytes]) -> None:
        made = with_retries(lambda: self._store.client(kind).split(keys))
        if made and (kind == "txn" or self._store.holds_both):
            # Scattering only makes the writes faster.
            with contextlib.suppress(ServerError, DeadlineExceeded):
                self._store.txn.scatter(made, wait=True)

    # --- writing ------------------------------------------------------------------------------------------------------

    def transact[T](self, work: Callable[[Transaction], T]) -> T:
        """Call `work`, which changes keys outside the run's spans, in a transaction that is fenced by the marker."""
        return self._markers.transact(self.marker, work)

    def write(
        self,
        steps: Callable[[BlockWriter, Sequence[Store], Piece], Steps],
        pieces: Iterable[tuple[Span, Any]],
        on_other: Callable[[Any], None] | None = None,
        *,
        sources: Sequence[Store] = (),
        opened: Sequence[Opened] = (),
        size: int = 0,
    ) -> None:
        """Run the pass `steps`, which writes `pieces`. Raises RangeChanged rather than overwrite a pair.

        `steps` gets the target first and then the `sources`. Its results that are not `Written` go to `on_other`.
        `size` estimates the remaining bytes, for `pytikv jobs`.
        """

        def take(result: Any) -> None:
            if isinstance(result, Written):
                self._record(result)
            elif on_other is not None:
                on_other(result)

        fence = Fence.of(self._markers, self.marker, self._job)
        # A rate limit calls for an even load, so blocks are then not joined.
        blocks = BlockWriter(fence, joins=not self._job.rate, receipts=Receipts.of(self.marker))
        stores = [self._store, *sources]
        self._summary = ledger = self._ledger(size)
        with self._naming_changes():
            run_pass(self._job, stores, partial(steps, blocks), pieces, take, opened=opened, ledger=ledger, writes=True)

    def _ledger(self, size: int) -> SummaryLedger | None:
        """Return the ledger that shows this run in `pytikv jobs ls`, or None if the target has only raw data."""
        if not self._markers.are_transactional:
            return None
        marker = self.marker
        label = Label(job_name(marker), marker.operation, f"from {marker.source}", "bytes")
        return SummaryLedger(self._store.txn, label, size and marker.payload + size, lambda: self.marker.payload)

    def write_salvaged(self, span: Span, blocks: Iterable[Block]) -> None:
        """After the last `write`, write the `blocks` that could be salvaged for a damaged transactional span.

        The stored marker does not count them, so a resumed run tries the span again.
        """
        with self._naming_changes():
            writer = BlockWriter(Fence(self.marker, self._markers), joins=False)
            for step in writer.steps(self._store, Piece(0, span), blocks):
                self._with_salvaged = counting(self._with_salvaged or self.marker, step.result)
                self._job.advance(span.kind, step.pairs, step.size)

    def _record(self, written: Written) -> None:
        self.marker = counting(self.marker, written)
        if monotonic() >= self._saved_at + SAVE_EVERY_S:
            self._markers.save(self.marker)
            self._saved_at = monotonic()

    # --- the end ------------------------------------------------------------------------------------------------------

    def _finish(self) -> None:
        self._markers.save(self.marker)
        self._forget_job(self.marker)
        # The check must see the last raw writes of a run that may still be alive.
        time.sleep(max(self._alone_at - monotonic(), 0))
        checked_at = 0
        if self.marker.follows:
            checked_at = int(with_retries(self._store.txn.current_timestamp))
        with self._naming_changes(), self._heartbeat(self.marker):
            target_range.refuse_changes(self._store, self._with_salvaged or self.marker, self.marker.spans, self._job)
        delete_receipts(self._store, self._markers, self.marker)
        if self.marker.follows:
            checked = replace(self.marker, untouched_until=checked_at)
            self.marker = self._markers.change(self.marker, Event.FOLLOW, checked)
        else:
            self._markers.remove(self.marker, Event.FINISH)
        self._job.report.expired = self.marker.expired

    def _stop(self, error: BaseException) -> None:
        """After a failure, add recovery advice to `error`, and record in the marker that this run writes no more."""
        if isinstance(error, TikvError):
            error.outcome = Outcome.UNDETERMINED
        if isinstance(error, TakenOver):
            error.add_note("this run has stopped, and the result depends on the run that has taken over")
            if self._summary is not None:
                with deadline(_LAST_SAVE_S):
                    self._summary.withdraw()
            return
        advice = next(advice for kind, advice in _ADVICE if isinstance(error, kind)).replace("run it again", self.again)
        error.add_note(f"the {self.marker.operation} into {self._store} is unfinished; {advice}")
        if self._is_writing:
            # This is best effort: if it fails, the next run only takes longer.
            with contextlib.suppress(TikvError), deadline(_LAST_SAVE_S):
                if monotonic() >= self._alone_at and self._job.executor is None:
                    self._markers.change(self.marker, Event.STOP, self.marker)
                else:
                    # The run before this one, or a worker that does not respond, may still send raw writes.
                    # With another run in the marker, none of their transactions commits.
                    self._markers.change(self.marker, Event.TAKE_OVER, replace(self.marker, run=uuid.uuid4().hex))
