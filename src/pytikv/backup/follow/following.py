"""The follower of `backup --follow` and `copy --follow`: it passes the commits of a range on to a `Target`.

A target stores the changes together with its *position*, the timestamp up to which it has all of them. Every failure
has the same remedy: ask the target for its position, and watch from there.
"""

from __future__ import annotations

import contextlib
import math
import time
from collections.abc import Iterator
from typing import Final, Protocol

from pytikv.backup.errors import BackupError, ChangesLost, Paused, TakenOver
from pytikv.backup.follow.notes import FollowerNote, Standing
from pytikv.backup.follow.steps import Step, steps_of
from pytikv.backup.follow_options import Follow
from pytikv.backup.job import Job, logger
from pytikv.backup.moments import show
from pytikv.backup.plan.requests import Scope
from pytikv.backup.spans import Span, of_kind
from pytikv.backup.store.clocks import oldest_moment
from pytikv.backup.store.marking import Markers
from pytikv.backup.store.stores import Store, patiently
from pytikv.calls.current import current_deadline
from pytikv.client.bulk_access import watch_log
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
from pytikv.rt.clock import monotonic
from pytikv.types import KeyRange, Timestamp

PATIENCE_S: Final = 600.0
"""A follower gives up if its requests have failed for so long, or if it is to stop and gets no further."""
RETRY_AFTER_S: Final = 2.0
CHORES_EVERY_S: Final = 5.0
"""The interval at which a log closes its segment, and the barrier moves."""
_COLLECTED: Final = "garbage collection has removed the later changes"
_RANGE_DELETED: Final = "a range delete has removed keys of the source, which no watch sees, or the source was put back"


class Target(Protocol):
    """Where the changes go. Its methods may raise TakenOver."""

    operation: str
    remedy: str
    """What the user can do if changes are lost."""

    @property
    def position(self) -> int:
        """All changes up to this timestamp are stored."""
        ...

    @property
    def last_commit(self) -> int:
        """The timestamp of the newest change that is stored, or 0 if that is not known."""
        ...

    def resume(self) -> None:
        """Forget what is not stored, and read the position."""

    def write(self, step: Step) -> None:
        """Take the next changes. They may be stored later."""

    def flush(self) -> None:
        """Store what was taken."""

    def tidy(self) -> None:
        """Do a little of the work that can wait."""

    def save(self, ended: str = "") -> None:
        """Store what was taken, because the follower stops. `ended`: why none can continue."""


class Follower:
    """Follows the transactional keys of a source. Raises what speaks against that, before anything is written."""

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
        self._chores_at = -math.inf
        self._give_up_at = math.inf
        job.check = self._check_paused
        self._refuse_raw_data()
        with patiently(lambda: self._watch(None)) as probe:
            self._clock = probe.start_ts.physical_ms / 1000 - monotonic()
            """The source's time minus `monotonic()`."""

    @property
    def lag(self) -> float:
        """The seconds by which the target is behind the source."""
        return max(self._clock + monotonic() - Timestamp(self._position).physical_ms / 1000, 0.0)

    @property
    def changes(self) -> int:
        """The number of changes that this run has passed on."""
        return self._job.report.changes

    def _check_paused(self) -> None:
        if self.options.is_paused:
            raise Paused("the follower was paused: the same call with a new Follow continues")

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

    def _require(self, found: Standing, target: Target) -> None:
        """Raise unless the source is still what this follower left."""
        if found is Standing.TAKEN_OVER:
            raise TakenOver(f"another follower has taken over {target}, so this one has stopped")
        if found is Standing.PUT_BACK:
            raise self._lose(target, "the source was put back to an earlier state, and lacks some of these commits")
        if found is Standing.GONE:
            is_collected = oldest_moment(self._source) > target.position
            raise self._lose(target, _COLLECTED if is_collected else _RANGE_DELETED)

    def _lose(self, target: Target, reason: str) -> ChangesLost:
        """End the target for good, and return the error."""
        target.save(reason)
        self.note.release()
        return ChangesLost(f"{target} ends at {show(target.position)}, because {reason}: {target.remedy}")

    # --- following ----------------------------------------------------------------------------------------------------

    def follow(self, target: Target, follower_id: str, since: int, series: str = "", name: str = "") -> None:
        """Take over from earlier runs, and pass changes on until `stop` was called and the target has caught up."""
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
        """Follow from the target's position. Return False after an error that may pass."""
        try:
            # A follower that was replaced must not begin a new run, which would delete the head of its successor.
            if (found := self.note.confirm(0)) is Standing.TAKEN_OVER:
                self._require(found, target)
            target.resume()
            with self._watch(target.position) as watch:
                for step in self._steps(watch, target):
                    self._require(self.note.confirm(step.last_commit), target)
                    target.write(step)
                    self._job.report.changes += len(step.changes)
            self._refuse_raw_data()
            target.save()
            self._chores_at = -math.inf
            self._observe(target)
        except TikvError as error:
            # Garbage collection in the target may also have passed one of our transactions.
            if isinstance(error, SnapshotTooOld) and oldest_moment(self._source) > target.position:
                raise self._lose(target, _COLLECTED) from None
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
        """Return whether it is time to give up. The first call after any progress starts the clock."""
        now = monotonic()
        self._give_up_at = min(self._give_up_at, now + PATIENCE_S)
        return now >= min(self._give_up_at, current_deadline() or math.inf)

    def _steps(self, watch: Watch[Change], target: Target) -> Iterator[Step]:
        """Iterate over the steps up to the moment of `stop`, and report in between."""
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
            if step is not None and step.is_whole and step.position >= self.stopped_at:
                return
            if self.stopped_at < math.inf and self._has_waited_enough():
                lag = watch.lag
                raise DeadlineExceeded(f"the follower cannot catch up: {lag.detail or lag.reason}")

    def _observe(self, target: Target) -> None:
        if is_due := monotonic() >= self._chores_at:
            self._chores_at = monotonic() + CHORES_EVERY_S
            # This comes before the requests to the source, which may hang.
            target.flush()
        if target.position > self._position:
            self._position, self._give_up_at = target.position, math.inf
        if is_due:
            if target.position > self.note.held:
                self.note.hold(target.position)
            target.tidy()
            self._refuse_raw_data()
            self._clock = self._source.txn.current_timestamp().physical_ms / 1000 - monotonic()
        self._job.follow(Timestamp(self._position), self.lag)


def _may_pass(error: TikvError) -> bool:
    """Return whether an error is that of a store or a folder that is out of reach."""
    return error.retryable or error.outcome is Outcome.UNDETERMINED or type(error) in (BackupError, SnapshotTooOld)
