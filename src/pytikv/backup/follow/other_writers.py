"""Notices the commits of other programs in the target of a copy, so that the final check need not read all pairs.

In the following cases the follower cannot rely on its watch of the target. The follower then warns, and compares
**all** pairs of the source and the target when the copy finishes. This comparison takes as long as `verify`.

* The target uses API v1, or runs a version of TiKV that a watch can crash.
* Garbage collection in the target has passed the position of the watch. This can happen while no follower runs.
* Other programs have written more than 1,000 keys in the target. If the target runs TiKV before 6.5, the follower's own
  writes count too, because the follower cannot tell them from the writes of other programs.
* A follower of pytikv before 0.2.0 has worked on this copy.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from typing import Final

from pytikv.backup.job import logger
from pytikv.backup.markers import MARKER_PREFIX, Unfinished
from pytikv.backup.store.stores import Store, patiently
from pytikv.client.bulk_access import next_changes, watch_log
from pytikv.client.watch.blocking import Watch
from pytikv.client.watch.changes import RESTORE_SOURCE, Change
from pytikv.errors import InvalidArgument, SnapshotTooOld, UnsupportedByServer, WatchBroken
from pytikv.rt.clock import monotonic
from pytikv.types import KeyRange

MAX_KEYS: Final = 1000
CATCH_UP_S: Final = 60.0
_WAIT_S: Final = 0.1


class OtherWriters:
    """Watches a store from the `untouched_until` of a marker. If that fails for good, any key may have been written."""

    def __init__(self, store: Store, buffer_bytes: int) -> None:
        self.untouched_until = 0
        """Up to this timestamp of the store, only the copy has written. 0 if no such moment is known."""
        self._store = store
        self._buffer_bytes = buffer_bytes
        self._watch: Watch[Change] | None = None
        self._keys: set[bytes] = set()
        self._has_warned = False

    def begin(self, marker: Unfinished) -> None:
        """Forget what was seen, and watch from the moment in `marker`."""
        self.close()
        self.untouched_until, self._keys = marker.untouched_until or 0, set()
        if not self.untouched_until:
            return self._give_up("pytikv before 0.2.0 has worked on this copy")
        [span] = marker.spans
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
        """Take the changes that have arrived."""
        with self._watching():
            while self._watch is not None and (changes := next_changes(self._watch, wait_s)):
                self._note([one.key for one in changes if one.source != RESTORE_SOURCE])
                wait_s = 0.0
        # The keys are not stored, so the next run must see their commits again.
        if self._watch is not None and not self._keys:
            self.untouched_until = int(self._watch.resume_ts)

    def _note(self, written: list[bytes]) -> None:
        keys = [key for key in written if not key.startswith(MARKER_PREFIX)]
        if keys and not self._keys:
            logger.warning("another program has written into %s", self._store)
        self._keys.update(keys)
        if len(self._keys) > MAX_KEYS:
            self._give_up("other programs have written many keys")

    def keys(self) -> list[bytes] | None:
        """Return the keys that others have written up to now, or None if they are unknown."""
        now, limit = patiently(self._store.txn.current_timestamp), monotonic() + CATCH_UP_S
        while self._watch is not None and self._watch.resume_ts < now:
            if monotonic() > limit:
                self._give_up("its watch does not catch up")
            self.look(_WAIT_S)
        return None if self._watch is None else sorted(self._keys)
