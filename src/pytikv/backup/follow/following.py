"""The follower of `backup --follow` and `copy --follow`, which forwards the commits in a key range to a `Target`.

A target stores the changes together with its *position*, the timestamp up to which it has all of them. Recovery is the
same after every failure: ask the target for its position, and restart the watch from there.
"""

import contextlib
import enum
import math
import time
import uuid
from collections.abc import Callable, Iterator
from typing import Any, Final, Protocol

from pytikv.backup.errors import BackupError, ChangesLost, Paused, TakenOver
from pytikv.backup.follow.steps import FollowStep, steps_of
from pytikv.backup.follow_options import Follow
from pytikv.backup.job import Job, logger
from pytikv.backup.moments import show
from pytikv.backup.plan.requests import Scope
from pytikv.backup.spans import Span, of_kind
from pytikv.backup.store.marking import Markers
from pytikv.backup.store.stores import Store, oldest_moment, with_retries
from pytikv.calls.current import current_deadline
from pytikv.client.handover import watch_log
from pytikv.client.txn.admin.followers import BARRIER_PREFIX, NOTE_PREFIX, Note, decode_note
from pytikv.client.txn.blocking.client import Snapshot, Transaction
from pytikv.client.txn.gc.barrier_names import StoredName
from pytikv.client.watch.blocking import Watch
from pytikv.client.watch.changes import HIDDEN_SOURCE, Change
from pytikv.errors import DeadlineExceeded, InvalidArgument, Outcome, SnapshotTooOld, TikvError, format_key
from pytikv.observe.followers import RUNNING
from pytikv.rt.clock import monotonic
from pytikv.types import KeyRange, Timestamp

GIVE_UP_AFTER_S: Final = 600.0
"""A follower gives up after this long without progress, if its requests fail or it has been asked to stop."""
RETRY_AFTER_S: Final = 2.0
FLUSH_EVERY_S: Final = 5.0
"""The interval at which the target is flushed and the GC barrier is advanced."""
_COLLECTED: Final = "garbage collection has removed the later changes"
_RANGE_DELETED: Final = (
    "either a range delete, which a follower cannot see, has removed keys of the source, or the source was reset to "
    "an earlier state"
)


class Target(Protocol):
    """The destination of a follower's changes: a log or a standby database. Its methods may raise TakenOver."""

    operation: str
    remedy: str
    """The advice for the error message if changes are lost."""

    @property
    def position(self) -> int:
        """All changes up to this timestamp are stored."""
        ...

    @property
    def last_commit(self) -> int:
        """The timestamp of the newest change that is stored, or 0 if that is not known."""
        ...

    def resume(self) -> None:
        """Discard buffered changes and reload the stored position, before a watch starts."""

    def write(self, step: FollowStep) -> None:
        """Accept the next batch of changes. The target may buffer it."""

    def flush(self) -> None:
        """Store all buffered changes."""

    def maintain(self) -> None:
        """Do a bounded amount of background work, such as merging log segments."""

    def may_end(self, stopped_at: float) -> bool:
        """Return True if the follower, which has passed on all commits up to the stop, need not read any further."""
        ...

    def save(self, ended: str = "") -> None:
        """Store all buffered changes because the follower stops. A reason in `ended` closes the target permanently."""


class Follower:
    """Follows the transactional keys of a source. The constructor raises an error if they cannot be followed."""

    def __init__(self, source: Store, scope: Scope, options: Follow, job: Job) -> None:
        spans = source.spans_to_read(scope.kind, scope.keys)
        self.span = Span("txn", *scope.keys)
        if self.span not in spans:
            raise InvalidArgument("raw data cannot be followed, because a watch sees only transactions")
        self.labels = ("", "")
        self._source = source
        self.options = options
        self._job = job
        self._raw = of_kind("raw", spans)
        self.note = FollowerNote(source, scope.keys, options.hold_gc)
        self.stopped_at: float = math.inf
        """The source's timestamp when the follower noticed `Follow.stop`."""
        self._position = 0
        self._flush_at = -math.inf
        self._give_up_at = math.inf
        job.check = self._check_paused
        self._refuse_raw_data()
        with with_retries(lambda: self._watch(None)) as probe:
            self._clock = probe.start_ts.physical_ms / 1000 - monotonic()
            """The source's time minus `monotonic()`."""

    @property
    def lag(self) -> float:
        """The seconds by which the target is behind the source."""
        return max(self._clock + monotonic() - Timestamp(self._position).physical_ms / 1000, 0.0)

    @property
    def changes(self) -> int:
        """The number of changes that this run has forwarded to the target."""
        return self._job.report.changes

    def _check_paused(self) -> None:
        if self.options.is_paused:
            raise Paused("the follower was paused: to resume, repeat the call with a new Follow")

    def _refuse_raw_data(self) -> None:
        if found := self._source.first_data(self._raw):
            raise InvalidArgument(
                f"{self._source} has raw keys such as {format_key(found[1])}, whose changes cannot be followed: add "
                "--kind txn to take only the transactional data"
            )

    def _watch(self, start_ts: int | None) -> Watch[Change]:
        options = self.options
        return watch_log(
            self._source.txn,
            KeyRange(self.span.start, self.span.end),
            start_ts,
            buffer_bytes=options.buffer_bytes,
            api_v1=options.api_v1,
            any_version=options.any_version,
        )

    def _require(self, found: NoteStatus, target: Target) -> None:
        """Raise TakenOver or ChangesLost unless the follower's note in the source is intact."""
        if found is NoteStatus.TAKEN_OVER:
            raise TakenOver(f"another follower has taken over {target}, so this one has stopped")
        if found is NoteStatus.REWOUND:
            raise self._lose(target, "the source was reset to an earlier state, and lacks some of these commits")
        if found is NoteStatus.GONE:
            is_collected = oldest_moment(self._source) > target.position
            raise self._lose(target, _COLLECTED if is_collected else _RANGE_DELETED)

    def _lose(self, target: Target, reason: str) -> ChangesLost:
        """Close the target permanently with `reason`, release the GC barrier, and return the error to raise."""
        target.save(reason)
        self.note.release()
        return ChangesLost(f"{target} ends at {show(target.position)}, because {reason}: {target.remedy}")

    # --- following ----------------------------------------------------------------------------------------------------

    def follow(self, target: Target, follower_id: str, since: int, series: str = "", name: str = "") -> None:
        """Take over from earlier runs, and forward changes until the target may end after `Follow.stop`."""
        self._position = target.position
        self.note.held = max(self.note.held, target.position)
        self.labels = (target.operation, str(target))
        self._require(self.note.take_over(follower_id, since, target.last_commit, series, name), target)
        RUNNING.add(self)
        try:
            while not self._attempt(target):
                time.sleep(RETRY_AFTER_S)
                self._check_paused()
        finally:
            RUNNING.discard(self)

    def _attempt(self, target: Target) -> bool:
        """Follow from the target's position. Return True after a clean stop, and False after a temporary error."""
        try:
            # A follower that was replaced must not begin a new run, which would delete the head of its successor.
            if (found := self.note.confirm(0)) is NoteStatus.TAKEN_OVER:
                self._require(found, target)
            target.resume()
            with self._watch(target.position) as watch:
                for step in self._steps(watch, target):
                    self._require(self.note.confirm(step.last_commit), target)
                    target.write(step)
                    self._job.report.changes += len(step.changes)
            self._refuse_raw_data()
            target.save()
            self._flush_at = -math.inf
            self._observe(target)
        except TikvError as error:
            # Garbage collection in the target may also have passed one of our transactions.
            if isinstance(error, SnapshotTooOld) and oldest_moment(self._source) > target.position:
                raise self._lose(target, _COLLECTED) from None
            if not isinstance(error, (TakenOver, ChangesLost)):
                # The source may never come back, so store every change that has arrived.
                with contextlib.suppress(TikvError):
                    target.flush()
            if not _is_temporary(error) or self._should_give_up():
                raise
            logger.warning("the follower resumes from %s after an error: %s", show(target.position), error)
            return False
        return True

    def _should_give_up(self) -> bool:
        """Return True if the retry time or the deadline is over. The first call after progress starts the clock."""
        now = monotonic()
        self._give_up_at = min(self._give_up_at, now + GIVE_UP_AFTER_S)
        return now >= min(self._give_up_at, current_deadline() or math.inf)

    def _steps(self, watch: Watch[Change], target: Target) -> Iterator[FollowStep]:
        """Yield batches of changes until the stop timestamp is reached, and report progress between them."""
        markers = Markers(self._source, [self.span])
        known = markers.restored(watch.start_ts)
        for step in steps_of(watch):
            if self.options.is_stopped and self.stopped_at == math.inf:
                self.stopped_at = self._source.txn.current_timestamp()
            if step is not None:
                # The source's markers and records may lie outside the watched range.
                earlier, known = known, markers.restored(step.position)
                holds = " and ".join(map(str, markers.find(step.position)))
                yield step._replace(restored=[span for span, _ in known - earlier], source_holds=holds)
            self._observe(target)
            if (
                step is not None
                and step.is_whole
                and step.position >= self.stopped_at
                and target.may_end(self.stopped_at)
            ):
                return
            if self.stopped_at < math.inf and self._should_give_up():
                lag = watch.lag
                raise DeadlineExceeded(f"the follower cannot catch up: {lag.detail or lag.reason}")

    def _observe(self, target: Target) -> None:
        if is_due := monotonic() >= self._flush_at:
            self._flush_at = monotonic() + FLUSH_EVERY_S
            # This comes before the requests to the source, which may hang.
            target.flush()
        if target.position > self._position:
            self._position, self._give_up_at = target.position, math.inf
        if is_due:
            if target.position > self.note.held:
                self.note.hold(target.position)
            target.maintain()
            self._refuse_raw_data()
            self._clock = self._source.txn.current_timestamp().physical_ms / 1000 - monotonic()
        self._job.follow(Timestamp(self._position), self.lag)


def _is_temporary(error: TikvError) -> bool:
    """Return True if `error` may be temporary, such as an unreachable database or folder."""
    return error.retryable or error.outcome is Outcome.UNDETERMINED or type(error) in (BackupError, SnapshotTooOld)


# --- notes ------------------------------------------------------------------------------------------------------------
# The GC barrier and the note that a follower keeps in its source.
#
# A GC barrier at the position keeps the history. A note (`client/txn/admin/followers.py`) names the one process that
# may follow, and the newest commit that was passed on. A range delete removes the note, and a source that is put back
# to an earlier state has an older one. The follower confirms the note after it has received changes, and before it
# passes them on.


class NoteStatus(enum.Enum):
    """The result of comparing a follower's note in the source with what the follower last wrote."""

    INTACT = enum.auto()
    GONE = enum.auto()
    TAKEN_OVER = enum.auto()
    REWOUND = enum.auto()


def note_status(stored: Note | None, own: Note) -> NoteStatus:
    """Compare the `stored` note with the follower's `own`, to detect a takeover, a range delete or a rewound source."""
    if stored is None:
        return NoteStatus.GONE
    # A successor keeps `reached`, unless it is of an earlier release or has started over.
    is_successor = stored.run != own.run and (not stored.reached or stored.since != own.since)
    if stored.reached < own.reached and not is_successor:
        return NoteStatus.REWOUND
    return NoteStatus.INTACT if stored.run == own.run else NoteStatus.TAKEN_OVER


class FollowerNote:
    """The note and the GC barrier that a follower keeps in its source. The barrier lasts for `hold_gc` seconds."""

    def __init__(self, source: Store, keys: KeyRange, hold_gc: float) -> None:
        self.held = 0
        """The timestamp of the barrier."""
        self._source = source
        self._ttl = math.ceil(hold_gc)
        self._id = ""
        self._note = Note(*keys, 0, run=uuid.uuid4().hex)

    def register(self, follower_id: str, since: int, *, is_new: bool) -> bool:
        """Write the note before the snapshot at `since` is read. Return False if a resumed run's note is gone."""
        if not is_new:
            return self.take_over(follower_id, since, 0) is NoteStatus.INTACT
        self._id, self._note = follower_id, self._note._replace(since=int(since))
        with_retries(lambda: self._commit(lambda txn: txn.put(_key(self._id), self._note.encode())))
        return True

    def take_over(self, follower_id: str, since: int, last_commit: int, series: str = "", name: str = "") -> NoteStatus:
        """Make this run the owner of the note, unless it is gone or older than the target's `last_commit`."""
        self._id, self._note = follower_id, self._note._replace(since=int(since), series=series, name=name)

        def write(txn: Transaction) -> NoteStatus:
            stored = self._read(txn)
            if stored is None or stored.since != since:
                return NoteStatus.GONE
            if stored.reached < last_commit:
                return NoteStatus.REWOUND
            self._note = self._note._replace(reached=stored.reached)
            txn.put(_key(self._id), self._note.encode())
            return NoteStatus.INTACT

        return with_retries(lambda: self._commit(write))

    def confirm(self, commit_ts: int) -> NoteStatus:
        """Check the note, and record in it that the commits up to `commit_ts` are about to be forwarded."""
        if commit_ts <= self._note.reached:
            return note_status(self._read(self._source.txn.snapshot()), self._note)
        note = self._note._replace(reached=commit_ts)

        def write(txn: Transaction) -> NoteStatus:
            found = note_status(self._read(txn), self._note)
            if found is NoteStatus.INTACT:
                txn.put(_key(self._id), note.encode())
            return found

        # With one-phase commit, a killed follower leaves no lock that would block the source's readers.
        found = self._commit(write, one_pc=True, txn_source=HIDDEN_SOURCE)
        if found is NoteStatus.INTACT:
            self._note = note
        return found

    def _commit[T](self, write: Callable[[Transaction], T], **options: Any) -> T:
        # A follower must continue on an almost full disk, because its barrier would keep the space of deleted rows.
        return self._source.txn.run(write, disk_full="almost_full", **options)

    def _read(self, view: Transaction | Snapshot) -> Note | None:
        value = view.get(_key(self._id))
        return None if value is None else decode_note(_key(self._id), value)

    def hold(self, ts: int) -> None:
        """Move the GC barrier to `ts`, and renew it.

        Call this only after the target has stored progress, so that a stuck follower does not block garbage collection
        indefinitely.
        """
        # PD refuses a barrier below the safe point. The watch notices if it lacks changes because of that.
        with contextlib.suppress(InvalidArgument):
            with_retries(lambda: self._source.txn.set_gc_barrier(_barrier(self._id), ts, self._ttl))
        self.held = ts

    def release(self, follower_id: str | None = None) -> None:
        """Remove the note and the GC barrier of `follower_id`, by default this follower's. Errors are ignored."""
        name = follower_id or self._id
        with contextlib.suppress(TikvError):
            self._source.txn.delete_gc_barrier(_barrier(name))
            self._commit(lambda txn: txn.delete(_key(name)))

    def successors(self) -> list[str]:
        """Return the folder names of newer logs with this range and parent folder, including stopped ones."""
        pairs = with_retries(lambda: list(self._source.txn.snapshot().scan_prefix(NOTE_PREFIX)))
        notes = [decode_note(*pair) for pair in pairs]
        return [note.name for note in notes if note.series == self._note.series and note.since > self._note.since]


def _key(follower_id: str) -> bytes:
    return NOTE_PREFIX + follower_id.encode()


def _barrier(follower_id: str) -> str:
    return StoredName(BARRIER_PREFIX + follower_id)
