"""The follower of `backup --follow` and `copy --follow`: it passes the commits of a range on to a `Target`.

A target stores the changes together with its *position*, the timestamp up to which it has all of them. Every failure
has the same remedy: ask the target for its position, and watch from there.

The follower keeps two things in the source. A GC barrier at the position keeps the history. A note
(`client/txn/followers.py`) names the one process that may follow, and is removed by a range delete. The follower reads
the note after it has received changes and before it passes them on, so no range delete has thinned them out.
"""

from __future__ import annotations

import contextlib
import logging
import math
import time
import uuid
from collections.abc import Iterator
from typing import Final, Protocol

from pytikv.backup.errors import BackupError, ChangesLost, Paused, TakenOver
from pytikv.backup.follow_options import Follow
from pytikv.backup.job import Job
from pytikv.backup.markers import RESERVED
from pytikv.backup.moments import show
from pytikv.backup.spans import Kind, Span
from pytikv.backup.steps import Step, steps_of
from pytikv.backup.stores import Store, patiently
from pytikv.calls.current import current_deadline
from pytikv.client.txn.blocking import Transaction
from pytikv.client.txn.followers import NOTE_PREFIX, Note, decode_note
from pytikv.client.txn.watching import new_watch
from pytikv.client.watch.blocking import Watch
from pytikv.client.watch.changes import Change
from pytikv.errors import (
    DeadlineExceeded,
    InvalidArgument,
    Outcome,
    SnapshotTooOld,
    TikvError,
    format_key,
)
from pytikv.observe.followers import RUNNING
from pytikv.types import KeyRange, Timestamp

PATIENCE_S: Final = 600.0
"""A follower gives up if its requests have failed for so long, or if it is to stop and gets no further."""
RETRY_AFTER_S: Final = 2.0
CHORES_EVERY_S: Final = 5.0
"""So often a log closes its segment, and the barrier moves."""

logger: Final = logging.getLogger("pytikv.backup")


class Target(Protocol):
    """Where the changes go. Its methods may raise TakenOver."""

    operation: str
    remedy: str
    """What the user can do if changes are lost."""

    @property
    def position(self) -> int:
        """All changes up to this timestamp are stored."""
        ...

    def resume(self) -> None:
        """Forget what is not stored, and read the position."""

    def write(self, step: Step) -> None:
        """Take the next changes. They may be stored later."""

    def flush(self) -> None:
        """Store what was taken."""

    def save(self, ended: str = "") -> None:
        """Store what was taken, because the follower stops. `ended`: why none can continue."""


class Follower:
    """Follows the transactional `keys` of a source. Raises what speaks against that, before anything is written."""

    def __init__(self, source: Store, keys: KeyRange, kind: Kind | None, options: Follow, job: Job) -> None:
        if "txn" not in (kinds := source.kinds_to_read(kind)):
            raise InvalidArgument("raw data cannot be followed, because a watch sees only transactions")
        self.span = Span("txn", *keys)
        self.labels = ("", "")
        self._source = source
        self._options = options
        self._job = job
        self._raw = Span("raw", *keys).without(RESERVED) if "raw" in kinds else []
        self._run = uuid.uuid4().hex
        self._id = ""
        self._note = Note(*keys, 0)
        self._until: float = math.inf
        self._position = self._held = 0
        self._chores_at = -math.inf
        self._give_up_at = math.inf
        job.check = self._check_paused
        self._refuse_raw_data()
        with patiently(lambda: self._watch(None)) as probe:
            self._clock = probe.start_ts.physical_ms / 1000 - time.monotonic()
            """The source's time minus `time.monotonic()`."""

    @property
    def lag(self) -> float:
        """The seconds by which the target is behind the source."""
        return max(self._clock + time.monotonic() - Timestamp(self._position).physical_ms / 1000, 0.0)

    @property
    def changes(self) -> int:
        """The number of changes that this run has passed on."""
        return self._job.report.changes

    def _check_paused(self) -> None:
        if self._options.is_paused:
            raise Paused("the follower was paused: the same call continues")

    def _refuse_raw_data(self) -> None:
        for span in self._raw:
            if (key := self._source.first_key(span)) is not None:
                raise InvalidArgument(
                    f"{self._source} has raw keys such as {format_key(key)}, whose changes cannot be followed: add "
                    "--kind txn to take only the transactional data"
                )

    def _watch(self, start_ts: int | None) -> Watch[Change]:
        db, options = self._source.txn, self._options
        core = new_watch(
            *(db._core._connection, db._core._backend, None, self.span.start, self.span.end),
            api_v1=options.api_v1,
            any_version=options.any_version,
            start_ts=start_ts,
            buffer_bytes=options.buffer_bytes,
            ordered=False,
            is_log=True,
        )
        return Watch(db._rt.run(core.__aenter__()), db._rt)

    # --- the note and the barrier -------------------------------------------------------------------------------------

    def register(self, follower_id: str, since: int, *, is_new: bool) -> bool:
        """Write the note, before the snapshot at `since` is read. Unless `is_new`, return whether it still exists."""
        self._id, self._note = follower_id, self._note._replace(since=int(since), run=self._run)

        def write(txn: Transaction) -> bool:
            if not is_new and self._read_note(txn.get(_key(self._id))) is None:
                return False
            txn.put(_key(self._id), self._note.encode())
            return True

        exists = patiently(lambda: self._source.txn.run(write))
        if is_new:
            self.hold(since)
        return exists

    def _read_note(self, value: bytes | None) -> Note | None:
        note = None if value is None else decode_note(_key(self._id), value)
        return note if note is not None and note.since == self._note.since else None

    def hold(self, ts: int) -> None:
        """Keep the history after `ts`. Call this only after progress, so that a stuck follower lets go."""
        ttl = math.ceil(self._options.hold_gc)
        # PD refuses a barrier below the safe point. The watch notices if it lacks changes because of that.
        with contextlib.suppress(InvalidArgument):
            patiently(lambda: self._source.txn.set_gc_barrier(_barrier(self._id), ts, ttl))
        self._held = ts

    def release(self, follower_id: str | None = None) -> None:
        """Remove the note and the barrier of this or another follower. If that fails, they do little harm."""
        name = follower_id or self._id
        with contextlib.suppress(TikvError):
            self._source.txn.delete_gc_barrier(_barrier(name))
            self._source.txn.run(lambda txn: txn.delete(_key(name)))

    def successors(self) -> list[str]:
        """Return the names of the later followers of the same series. They may be long gone."""
        pairs = patiently(lambda: list(self._source.txn.snapshot().scan_prefix(NOTE_PREFIX)))
        notes = [decode_note(*pair) for pair in pairs]
        return [note.name for note in notes if note.series == self._note.series and note.since > self._note.since]

    def _check_note(self, target: Target) -> None:
        if (value := self._source.txn.snapshot().get(_key(self._id))) is None:
            raise self._lose(target)
        if decode_note(_key(self._id), value).run != self._run:
            raise TakenOver(f"another follower has taken over {target}, so this one has stopped")

    def _lose(self, target: Target) -> ChangesLost:
        """End the target for good, and return the error."""
        if self._is_collected(target.position):
            reason = "garbage collection has removed the later changes"
        else:
            reason = "a range delete has removed keys of the source, and no watch sees that"
        target.save(reason)
        self.release()
        return ChangesLost(f"{target} ends at {show(target.position)}, because {reason}: {target.remedy}")

    # --- following ----------------------------------------------------------------------------------------------------

    def follow(self, target: Target, follower_id: str, since: int, series: str = "", name: str = "") -> None:
        """Take over from earlier runs, and pass changes on until `stop` was called and the target has caught up."""
        self._note = self._note._replace(series=series, name=name)
        self._position = target.position
        self._held = max(self._held, target.position)
        self.labels = (target.operation, str(target))
        if not self.register(follower_id, since, is_new=False):
            raise self._lose(target)
        RUNNING.add(self)
        try:
            while not self._attempt(target):
                time.sleep(RETRY_AFTER_S)
                self._check_paused()
        finally:
            RUNNING.discard(self)

    def _attempt(self, target: Target) -> bool:
        """Follow from the target's position. Return False after an error that may pass."""
        try:
            target.resume()
            with self._watch(target.position) as watch:
                for step in self._steps(watch, target):
                    self._check_note(target)
                    target.write(step)
                    self._job.report.changes += len(step.changes)
            self._refuse_raw_data()
            target.save()
            self._chores_at = -math.inf
            self._observe(target)
        except TikvError as error:
            # Garbage collection in the target may also have passed one of our transactions.
            if isinstance(error, SnapshotTooOld) and self._is_collected(target.position):
                raise self._lose(target) from None
            if not isinstance(error, (TakenOver, ChangesLost)):
                # The source may be lost for good, so nothing that has arrived is dropped.
                with contextlib.suppress(TikvError):
                    target.flush()
            if not _may_pass(error) or self._has_waited_enough():
                raise
            logger.warning("following from %s again after an error: %s", show(target.position), error)
            return False
        return True

    def _has_waited_enough(self) -> bool:
        """Return whether the first such question since the last progress is too long ago."""
        now = time.monotonic()
        self._give_up_at = min(self._give_up_at, now + PATIENCE_S)
        return now >= min(self._give_up_at, current_deadline() or math.inf)

    def _is_collected(self, ts: int) -> bool:
        state = patiently(self._source.txn.gc_state)
        return max(state.txn_safe_point, state.gc_safe_point) > ts

    def _steps(self, watch: Watch[Change], target: Target) -> Iterator[Step]:
        """Iterate over the steps up to the moment of `stop`, and report in between."""
        for step in steps_of(watch):
            if self._options.is_stopped and self._until == math.inf:
                self._until = self._source.txn.current_timestamp()
            if step is not None:
                yield step
            self._observe(target)
            if step is not None and step.is_whole and step.position >= self._until:
                return
            if self._until < math.inf and self._has_waited_enough():
                lag = watch.lag
                raise DeadlineExceeded(f"the follower cannot catch up: {lag.detail or lag.reason}")

    def _observe(self, target: Target) -> None:
        if is_due := time.monotonic() >= self._chores_at:
            self._chores_at = time.monotonic() + CHORES_EVERY_S
            # This comes before the requests to the source, which may hang.
            target.flush()
        if target.position > self._position:
            self._position, self._give_up_at = target.position, math.inf
        if is_due:
            if target.position > self._held:
                self.hold(target.position)
            self._refuse_raw_data()
            self._clock = self._source.txn.current_timestamp().physical_ms / 1000 - time.monotonic()
        self._job.follow(Timestamp(self._position), self.lag)


def _key(follower_id: str) -> bytes:
    return NOTE_PREFIX + follower_id.encode()


def _barrier(follower_id: str) -> str:
    return f"pytikv-follow-{follower_id}"


def _may_pass(error: TikvError) -> bool:
    """Return whether an error is that of a store or a folder that is out of reach."""
    return error.retryable or error.outcome is Outcome.UNDETERMINED or type(error) in (BackupError, SnapshotTooOld)
