"""Which versions may be delivered, and which parts of the range need a subscription. Callers pass the time.

The range is divided into *parts*, one for each region. A part has all versions up to its `resolved` timestamp, and is
subscribed again from there whenever its subscription ends. The *frontier* is the lowest of these timestamps. An ordered
watch delivers the versions at or below the frontier.

An unordered watch delivers a part's versions as soon as its scan is over. It remembers the last delivered version of
each key until the frontier has passed that version, because a new subscription repeats it. While these notes fill a
quarter of the buffer, the watch waits for the frontier too.

If a scan overflows the buffer, the versions move to the `Spill`. Otherwise the newest versions are dropped (`shed`).
Their parts get a *ceiling*, collect only what lies below it, and are then *parked*: they have no subscription until the
reader has taken everything before them.

A commit that is larger than the buffer is collected in the spill. An unordered watch takes it from there in portions.
An ordered watch takes it whole, or ends if it is larger than several buffers. The watch of a follower
(`is_log`) is an unordered one that delivers nothing early, so it has both the order and the portions.
"""

import dataclasses
from bisect import bisect_left, bisect_right
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from operator import attrgetter
from typing import Final

from pytikv.client.watch.matcher import Matcher, Version, size_of
from pytikv.client.watch.spill import Position, Spill
from pytikv.proto import cdcpb_pb2 as cdcpb
from pytikv.types import MAX_TIMESTAMP

_NOTE_BYTES: Final = 130
"""What Python needs to remember a delivered key, beside the key."""
_start_key: Final = attrgetter("start_key")
_resolved: Final = attrgetter("resolved")


@dataclasses.dataclass(eq=False, slots=True)
class WatchedSpan:
    """The wire keys `[start_key, end_key)` of the watched range."""

    start_key: bytes
    end_key: bytes
    resolved: int
    versions: list[Version] = dataclasses.field(default_factory=list)
    """Versions that were not delivered yet. Without a subscription, none lies above `resolved`."""
    matcher: Matcher | None = None
    """The state of the subscription, if there is one."""
    is_verified: bool = False
    """Whether the scan is over, and garbage collection had removed nothing from it."""
    is_parked: bool = False
    is_crowded: bool = False
    """Whether the part was parked because uncommitted writes alone filled the buffer."""
    due_at: float = 0.0
    """When to subscribe again."""
    failures: int = 0
    """How many subscriptions in a row have ended without a resolved timestamp."""
    silences: int = 0
    """How many of those were given up because nothing came."""
    trouble: str = ""
    """Why the last subscription failed, until a store responds."""
    lost_ts: int = 0
    """Where the store's resolved timestamp stands still without a lock, until it passes `resolved` again."""
    searched_ts: int = 0
    """The last `lost_ts` whose keys a scan has listed."""
    clear_ts: int = 0
    """The stores had made all commits up to here when the last subscription ended. So the next scan has them."""

    @property
    def is_spent(self) -> bool:
        """Whether the subscription has delivered everything below its ceiling."""
        return self.matcher is not None and self.resolved >= self.matcher.ceiling


class Frontier:
    """The parts of one watch, and the versions that wait in them. `limit`: the size of the buffer in bytes."""

    def __init__(
        self,
        start_key: bytes,
        end_key: bytes,
        start_ts: int,
        *,
        limit: int,
        ordered: bool,
        spill: Spill | None = None,
        is_log: bool = False,
    ) -> None:
        self.ts = start_ts
        """All versions at or below this timestamp were returned by `release`."""
        self.parts = [WatchedSpan(start_key, end_key, start_ts)]
        """In key order, without gaps."""
        self.held = 0
        """The bytes of all rows that wait in the parts."""
        self.is_ordered = ordered or is_log
        """Whether versions wait for the frontier."""
        self.spill = spill or Spill(0)
        self._limit = limit
        self._crowded_at: int | None = None
        """The frontier when uncommitted writes last filled the buffer."""
        self._idle = dict.fromkeys(self.parts)
        self._delivered: dict[bytes, int] | None = None if ordered else {}
        self._delivered_bytes = 0
        self._portions_end: Position = (0,)
        """The versions below this position were delivered in portions of an oversized commit."""

    # --- subscriptions ------------------------------------------------------------------------------------------------

    def idle(self, unread: int) -> list[WatchedSpan]:
        """Return the parts that need a subscription, each at its `due_at`. `unread`: the bytes that the reader has."""
        blocking = [part for part in self._idle if part.is_parked and part.resolved <= self.ts]
        if blocking and not unread:
            # All parked parts continue together, because each pass has to wait for a resolved timestamp.
            for part in blocking if all(part.is_crowded for part in blocking) else self._idle:
                part.is_parked = False
        return [part for part in self._idle if not part.is_parked]

    def is_idle(self, part: WatchedSpan) -> bool:
        """Return whether a part still exists and has no subscription."""
        return part in self._idle

    def overlapping(self, start_key: bytes, end_key: bytes) -> list[WatchedSpan]:
        """Return the parts that have keys of a range inside the watched range."""
        return self.parts[self._span(start_key, end_key)]

    def _span(self, start_key: bytes, end_key: bytes) -> slice:
        low = bisect_right(self.parts, start_key, key=_start_key) - 1
        return slice(low, bisect_left(self.parts, end_key, key=_start_key) if end_key else len(self.parts))

    def begin(self, start_key: bytes, end_key: bytes) -> WatchedSpan:
        """Make a range one part with a new subscription. The parts that it overlaps must be idle."""
        span = self._span(start_key, end_key)
        old = self.parts[span]
        slowest = min(old, key=_resolved)
        part = WatchedSpan(start_key, end_key, slowest.resolved)
        part.failures, part.silences, part.trouble = slowest.failures, slowest.silences, slowest.trouble
        part.lost_ts, part.searched_ts = slowest.lost_ts, slowest.searched_ts
        part.clear_ts = min(one.clear_ts for one in old)
        search_ts = 0 if part.lost_ts == part.searched_ts else part.lost_ts
        part.matcher = Matcher(start_key, end_key, part.resolved, part.clear_ts, search_ts)
        new = [part]
        if old[0].start_key < start_key:
            new.insert(0, dataclasses.replace(old[0], end_key=start_key, versions=[]))
        if old[-1].end_key != end_key:
            new.append(dataclasses.replace(old[-1], start_key=end_key, versions=[]))
        for gone in old:
            del self._idle[gone]
            for version in gone.versions:
                new[bisect_right(new, version[2], key=_start_key) - 1].versions.append(version)
        self._drop_above(part, part.resolved)
        self._idle.update((rest, None) for rest in new if rest is not part)
        self.parts[span] = new
        return part

    def end(self, part: WatchedSpan) -> None:
        """End a part's subscription, and drop what the next subscription will send again."""
        assert part.matcher is not None
        part.is_parked = part.is_spent
        self.held -= part.matcher.size
        part.matcher, part.is_verified = None, False
        self._drop_above(part, part.resolved)
        self._idle[part] = None

    def take(self, part: WatchedSpan, rows: Iterable[cdcpb.Event.Row]) -> None:
        """Add rows of a part's subscription. Raises like `Matcher.take`; then end the subscription."""
        matcher = part.matcher
        assert matcher is not None
        self.held -= matcher.size
        try:
            versions = matcher.take(rows)
        finally:
            self.held += matcher.size
        if versions:
            part.versions += versions
            self.held += size_of(versions)

    def report(self, part: WatchedSpan, ts: int) -> None:
        """Note a resolved timestamp of a part's subscription. A new subscription may report a lower one."""
        matcher = part.matcher
        if matcher is not None and matcher.is_initialized:
            matcher.reported = max(matcher.reported, ts)
            if ts > max(part.lost_ts, part.resolved):
                part.lost_ts = 0
            if part.is_verified:
                part.resolved = max(part.resolved, min(max(matcher.reported, matcher.clear_ts), matcher.ceiling))

    def verify(self, part: WatchedSpan) -> None:
        """Note that the safe point was not above the part's checkpoint after its scan."""
        part.is_verified = True
        self.report(part, 0)

    # --- delivering ---------------------------------------------------------------------------------------------------

    def release(self, unread: int = 0) -> list[Version]:
        """Move the frontier, and return the versions that it has passed, in commit order. Raises WatchBroken.

        Spilled versions come in portions, so call this again when the reader has taken them.
        """
        ts = min(map(_resolved, self.parts))
        spilled: list[Version] = []
        if ts > self.ts and self.spill.last_ts:
            room = max((self._limit - self.held) // 4, 1) - unread
            ts, spilled = self.spill.take(ts, room)
            if ts <= self.ts and self.spill.oversized_ts == self.ts + 1:
                return self._release_portion(room)
        if ts <= self.ts:
            return []
        self.ts = ts
        passed = self._remove_below((ts + 1,)) + spilled
        passed.sort()
        if self._delivered is None:
            return passed
        passed = self._new_ones(passed[bisect_left(passed, self._portions_end) :], self._delivered)
        self._delivered = {key: last for key, last in self._delivered.items() if last > ts}
        self._delivered_bytes = sum(map(len, self._delivered)) + _NOTE_BYTES * len(self._delivered)
        for part in self.parts:
            passed += self.release_early(part)
        return passed

    def _release_portion(self, room: int) -> list[Version]:
        """Return the next versions of the oversized commit after the frontier. Raises WatchBroken if ordered."""
        if self._delivered is None:
            raise self.spill.too_large(self.ts + 1)
        if room <= 0:
            return []
        end, versions = self.spill.take_portion(room)
        versions += self._remove_below(end)
        start, self._portions_end = self._portions_end, max(end, self._portions_end)
        # The position takes the place of notes, which would grow with the commit.
        new = {one[2]: one for one in versions if one >= start and one[0] > self._delivered.get(one[2], 0)}
        return sorted(new.values())

    def release_early(self, part: WatchedSpan) -> list[Version]:
        """Return the versions of a part that an unordered watch delivers before the frontier has passed them."""
        if self.is_ordered or self._delivered is None or not part.versions or not part.is_verified:
            return []
        # An older version of a key may be in the spill.
        if self._delivered_bytes > self._limit // 4 or self.spill.last_ts:
            return []
        versions, part.versions = part.versions, []
        self.held -= size_of(versions)
        versions.sort()
        return self._new_ones(versions, self._delivered)

    def _new_ones(self, versions: list[Version], delivered: dict[bytes, int]) -> list[Version]:
        new = []
        for version in versions:
            key = version[2]
            last = delivered.get(key, 0)
            if version[0] > last:
                delivered[key] = version[0]
                new.append(version)
                if not last:
                    self._delivered_bytes += len(key) + _NOTE_BYTES
        return new

    # --- making room --------------------------------------------------------------------------------------------------

    def shed(self, unread: int) -> list[WatchedSpan]:
        """Spill or drop rows if the buffer is too full, and return the parts that lost some. Raises WatchBroken.

        End the subscriptions of those that are now spent.
        """
        if self.held + unread <= self._limit:
            return []
        # The next commit is always spilled, because it may be larger than the buffer.
        spilled_ts = max(self.spill.last_ts, self.ts + 1)
        if not self._spill_up_to(MAX_TIMESTAMP if self._is_catching_up(unread) else spilled_ts, self.spill.add):
            self._spill_up_to(self.ts + 1, partial(self.spill.add_next, ts=self.ts + 1))
        ceiling = self._ceiling(unread)
        losers = [part for part in self.parts if any(ts > ceiling for ts, _ in self._rows(part))]
        for part in losers:
            part.resolved = min(part.resolved, ceiling)
            part.is_crowded = ceiling <= self.ts and not unread
            if part.is_crowded:
                self._crowded_at = self.ts
            self._drop_above(part, ceiling)
            if part.matcher is None:
                part.is_parked = True
            else:
                self.held -= part.matcher.size
                part.matcher.lower_ceiling(ceiling)
                self.held += part.matcher.size
        return losers

    def _is_catching_up(self, unread: int) -> bool:
        """Return whether the buffer is full because of a scan, not because of the reader or of uncommitted writes."""
        return (
            unread <= self._limit // 2
            and self._crowded_at != self.ts
            and any(part.matcher is not None and not part.is_verified for part in self.parts)
            and sum(size_of(part.versions) for part in self.parts) >= self._limit // 4
        )

    def _spill_up_to(self, ts: int, add: Callable[[list[Version]], bool]) -> bool:
        """Spill the versions up to `ts`. Return False if the spill refuses them.

        A ceiling below the spilled versions would make the stores send them again.
        """
        versions = [version for part in self.parts for version in part.versions if version[0] <= ts]
        if versions and not add(versions):
            return False
        self._remove_below((ts + 1,))
        return True

    def _ceiling(self, unread: int) -> int:
        """Return the timestamp up to which the rows fill half of the buffer."""
        sizes: Counter[int] = Counter()
        for part in self.parts:
            for ts, size in self._rows(part):
                sizes[ts] += size
        room = self._limit // 2 - unread
        for place, ts in enumerate(sorted(sizes)):
            room -= sizes[ts]
            if room >= 0:
                continue
            if place == 0 and not unread:
                # The oldest rows may use the whole buffer, because the watch cannot go on without them.
                if sizes[ts] <= self._limit:
                    return ts
                self._check_fits(ts)
            return ts - 1
        return MAX_TIMESTAMP

    def _check_fits(self, ts: int) -> None:
        """Raise WatchBroken if the versions at `ts` are the next to deliver, and overflow the buffer."""
        versions = {version[2]: version for part in self.parts for version in part.versions if version[0] == ts}
        if ts == self.ts + 1 and size_of(versions.values()) > self._limit:
            raise self.spill.too_large(ts)

    def _rows(self, part: WatchedSpan) -> Iterator[tuple[int, int]]:
        """Yield the earliest possible commit timestamp and the size of each row that waits in a part."""
        for version in part.versions:
            yield version[0], version[6]
        if part.matcher is not None:
            for start_ts, size in part.matcher.waiting():
                yield max(start_ts, part.resolved) + 1, size

    def _remove_below(self, end: Position) -> list[Version]:
        """Remove the versions below a position from all parts, and return them."""
        removed: list[Version] = []
        for part in self.parts:
            if part.versions:
                removed += [version for version in part.versions if version < end]
                part.versions = [version for version in part.versions if version >= end]
        self.held -= size_of(removed)
        return removed

    def _drop_above(self, part: WatchedSpan, ts: int) -> None:
        self.held -= size_of(version for version in part.versions if version[0] > ts)
        part.versions = [version for version in part.versions if version[0] <= ts]
