"""The target of `copy --follow`: a standby database that receives whole transactions in commit order.

Each transaction also writes the position into the copy's marker. So the position always matches the data, and a run
that no longer owns the marker cannot commit.
"""

import contextlib
import uuid
from collections.abc import Iterator, Mapping
from typing import Final

from msgspec import UNSET
from msgspec.structs import replace

from pytikv.backup.follow.steps import FollowStep
from pytikv.backup.job import Job, logger
from pytikv.backup.markers import MARKER_PREFIX, Event, Unfinished
from pytikv.backup.moments import show
from pytikv.backup.plan.table_search import point
from pytikv.backup.spans import Span
from pytikv.backup.store import comparing
from pytikv.backup.store.marking import Markers, passed_on_record, write_options
from pytikv.backup.store.reader import range_delete_in
from pytikv.backup.store.stores import Store, with_retries, write_all
from pytikv.backup.store.tables import wait_for_catalog_leases
from pytikv.client.handover import flush_portion, next_changes, watch_log
from pytikv.client.txn.blocking.client import Transaction
from pytikv.client.watch.blocking import Watch
from pytikv.client.watch.changes import RESTORE_SOURCE, Change
from pytikv.errors import InvalidArgument, SnapshotTooOld, TikvError, UnsupportedByServer, WatchBroken
from pytikv.rt.clock import monotonic
from pytikv.types import KeyRange, Timestamp

QUIET_S: Final = 10.0
"""A copy finishes only after its source has had no commit for this long, which reveals a forgotten writer."""


class Mirror:
    """The `Target` that applies changes to a standby. The constructor takes over `marker`, or raises TakenOver."""

    operation = "copy"
    remedy = "run the copy again with --start-over"

    def __init__(self, store: Store, marker: Unfinished, buffer_bytes: int) -> None:
        self._store = store
        self._markers = Markers(store, marker.spans)
        self._large: Transaction | None = None
        """The pipelined transaction for a source commit that is too large for one step."""
        self._is_pipelined = True
        self._others = OtherWriters(store, buffer_bytes)
        self.marker = self._markers.take(marker, uuid.uuid4().hex)

    def __str__(self) -> str:
        return f"the copy in {self._store}"

    @property
    def position(self) -> int:
        return self.marker.position or 0

    @property
    def last_commit(self) -> int:
        return self.marker.last_commit or 0

    def resume(self) -> None:
        """Reload the position. Rewriting the marker also settles an earlier commit whose outcome was unknown."""
        self._roll_back()
        self.marker = self._markers.take(self.marker, self.marker.run)
        self._others.begin(self.marker)

    def write(self, step: FollowStep) -> None:
        writes = {key: value for _, key, value in step.changes}
        # A watch of the target must find the record with the first restored change.
        writes.update(passed_on_record(span, self._store.txn.current_timestamp()) for span in step.restored)
        self._others.look()
        marker = self._after(step)
        if not step.is_whole and self._is_pipelined and self._send_portion(writes):
            return
        if (txn := self._large) is not None:
            flush_portion(txn, writes)
            self._markers.advance(txn, self.marker, marker)
            txn.commit()
            self._large = None
        else:
            self._store.txn.run(self._apply, writes, marker, **write_options())
        self.marker = marker

    def _apply(self, txn: Transaction, writes: Mapping[bytes, bytes | None], marker: Unfinished) -> None:
        self._markers.advance(txn, self.marker, marker)
        write_all(txn, writes)

    def _after(self, step: FollowStep) -> Unfinished:
        """Return the marker to store together with the changes of `step`."""
        return replace(
            self.marker,
            position=step.position,
            last_commit=max(self.last_commit, step.last_commit),
            untouched_until=self._others.untouched_until,
            source_holds=step.source_holds or UNSET,
        )

    def _send_portion(self, writes: Mapping[bytes, bytes | None]) -> bool:
        """Add `writes` to the pipelined transaction. Return False if the target does not support pipelining."""
        if self._large is None:
            self._large = self._store.txn.begin(**write_options() | {"pipelined": True})
        try:
            flush_portion(self._large, writes)
        except UnsupportedByServer:
            self._roll_back()
            self._is_pipelined = False
            logger.warning(
                "%s does not support pipelined transactions, so the copy applies large transactions in parts, "
                "beginning after %s",
                self._store,
                show(self.position),
            )
        return self._is_pipelined

    def flush(self) -> None:
        """Do nothing, because `write` has already committed every complete step."""

    def maintain(self) -> None:
        """Do nothing, because a standby needs no background work."""

    def may_end(self, stopped_at: float) -> bool:
        """Return True if the source has been quiet for `QUIET_S`, or if a commit after the stop makes the copy fail."""
        # The commits before the snapshot were not seen, and the last of them may have come just before it.
        quiet_since = Timestamp(max(self.last_commit, self.marker.ts or 0))
        quiet_s = (Timestamp(self.position).physical_ms - quiet_since.physical_ms) / 1000
        return quiet_s >= QUIET_S or self.last_commit > stopped_at

    def save(self, ended: str = "") -> None:
        self._roll_back()
        self._markers.check(self.marker)
        if ended:
            marker = replace(self.marker, ended=ended)
            self._store.transact(lambda txn: self._markers.advance(txn, self.marker, marker))
            self.marker = marker

    def close(self) -> None:
        """Roll back any open transaction, and stop watching the target."""
        self._roll_back()
        self._others.close()

    def _roll_back(self) -> None:
        """Roll back the pipelined transaction, if one is open."""
        txn, self._large = self._large, None
        if txn is not None:
            with contextlib.suppress(TikvError):
                txn.rollback()

    def finish(self, source: Store, job: Job) -> None:
        """Check the copy and remove the marker, so that the store is ready for use. Raises RangeChanged."""
        touched = self._others.keys()
        spans = source.regions(self.marker.spans) if touched is None else [point(key) for key in touched]
        if repairs := comparing.repairs(source, Timestamp(self.position), self._store, spans, job):
            self._store.txn.run(self._apply, repairs, self.marker, **write_options())
            logger.warning(
                "a process with an earlier pytikv has changed the metadata of a table in %s by reading it with "
                "another declaration. The source's metadata was written back: run `pytikv doctor --tables MODULE` "
                "there",
                self._store,
            )
            wait_for_catalog_leases()
        self._markers.remove(self.marker, Event.FINISH)


# --- other writers ----------------------------------------------------------------------------------------------------
# Notices the commits of other programs in the target of a copy, so that the final check need not read all pairs.
#
# In the following cases the follower cannot rely on its watch of the target. The follower then warns, and compares
# **all** pairs of the source and the target when the copy finishes. This comparison takes as long as `verify`.
#
# * The target uses API v1, or runs a version of TiKV that a watch can crash.
# * Garbage collection in the target has passed the position of the watch. This can happen while no follower runs.
# * Other programs have written more than 1,000 keys in the target. If the target runs TiKV before 6.5, the follower's
#   own writes count too, because the follower cannot tell them from the writes of other programs.
# * A range delete, which a watch does not report, has removed keys in the target.
# * A follower of pytikv before 0.2.0 has worked on this copy.

MAX_KEYS: Final = 1000
CATCH_UP_S: Final = 60.0
_WAIT_S: Final = 0.1
_NOTES_EVERY_S: Final = 1.0


class OtherWriters:
    """Watches a standby for writes by other processes, so that the final check need compare only those keys.

    If the watch fails permanently, any key may have been written.
    """

    def __init__(self, store: Store, buffer_bytes: int) -> None:
        self.untouched_until = 0
        """The target's timestamp up to which only the copy has written, or 0 if that is unknown."""
        self._store = store
        self._buffer_bytes = buffer_bytes
        self._watch: Watch[Change] | None = None
        self._keys: set[bytes] = set()
        self._has_warned = False
        self._spans: list[Span] = []
        self._undeleted_until = 0
        """The timestamp up to which the target is known to have had no range delete."""
        self._notes_due_at = 0.0

    def begin(self, marker: Unfinished) -> None:
        """Forget the keys seen so far, and restart the watch from `marker.untouched_until`."""
        self.close()
        self.untouched_until, self._keys = marker.untouched_until or 0, set()
        if not self.untouched_until:
            return self._give_up("pytikv before 0.2.0 has worked on this copy")
        [span] = marker.spans
        self._spans, self._undeleted_until = [span], self.untouched_until
        keys = KeyRange(span.start, span.end)
        with self._watching():
            self._watch = watch_log(self._store.txn, keys, self.untouched_until, buffer_bytes=self._buffer_bytes)

    def close(self) -> None:
        """Stop watching."""
        watch, self._watch = self._watch, None
        if watch is not None:
            watch.close()

    @contextlib.contextmanager
    def _watching(self) -> Iterator[None]:
        try:
            yield
        except (InvalidArgument, SnapshotTooOld, UnsupportedByServer, WatchBroken) as error:
            self._give_up(f"the store cannot be watched ({type(error).__name__})")

    def _give_up(self, reason: str) -> None:
        self.close()
        if not self._has_warned:
            self._has_warned = True
            logger.warning("finishing the copy in %s will compare all pairs, because %s", self._store, reason)

    def look(self, wait_s: float = 0.0) -> None:
        """Record the keys of foreign writes that the watch has received, waiting up to `wait_s` for the first."""
        with self._watching():
            while self._watch is not None and (changes := next_changes(self._watch, wait_s)):
                self._note([one.key for one in changes if one.source != RESTORE_SOURCE])
                wait_s = 0.0
        if monotonic() >= self._notes_due_at:
            self._look_for_range_delete()
        # The keys are kept only in memory, so once there are any, the next run must watch from before their commits.
        if self._watch is not None and not self._keys:
            self.untouched_until = min(int(self._watch.resume_ts), self._undeleted_until)

    def _look_for_range_delete(self) -> None:
        if self._watch is None:
            return
        now = int(with_retries(self._store.txn.current_timestamp))
        with self._watching():
            if range_delete_in(self._store, self._spans, self._undeleted_until):
                return self._give_up("a range delete has removed keys there")
            self._undeleted_until, self._notes_due_at = now, monotonic() + _NOTES_EVERY_S

    def _note(self, written: list[bytes]) -> None:
        keys = [key for key in written if not key.startswith(MARKER_PREFIX)]
        if keys and not self._keys:
            logger.warning("another program has written into %s", self._store)
        self._keys.update(keys)
        if len(self._keys) > MAX_KEYS:
            self._give_up("other programs have written many keys")

    def keys(self) -> list[bytes] | None:
        """Return the keys that others have written up to now, or None if they are unknown."""
        now, limit = with_retries(self._store.txn.current_timestamp), monotonic() + CATCH_UP_S
        while self._watch is not None and self._watch.resume_ts < now:
            if monotonic() > limit:
                self._give_up("its watch does not catch up")
            self.look(_WAIT_S)
        self._look_for_range_delete()
        return None if self._watch is None else sorted(self._keys)
