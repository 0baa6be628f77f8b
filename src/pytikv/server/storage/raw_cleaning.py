"""When and where to remove garbage of raw data: replaced versions in API v2, and expired values.

The work depends on the number of writes: after every `CLEAN_EVERY` changes of the engine, a *round* is due. A round
cleans where the last write went and where recent rounds found garbage, then continues through the store where the last
round stopped. It checks a quarter as many entries as were changed, or a sixteenth if the last round found no garbage.
As long as a round finds garbage, it continues, up to twice as many entries. So garbage never exceeds live data by much,
frequently written keys stay fast to scan, and imports cost little. An idle store does nothing.

Raw reads use only the newest version, and a scan has its own snapshot, so every replaced version can be removed at
once.
"""

from typing import Final, NamedTuple

from pytikv.rt.locks import mutex
from pytikv.server.engine.interface import CF_DEFAULT
from pytikv.server.storage.raw_commands import RawStorage
from pytikv.types import MAX_TIMESTAMP

CLEAN_EVERY: Final = 1 << 15
_STEP_ENTRIES: Final = 1024
"""A step blocks writers, for about a millisecond."""
_GARBAGE_SHARE: Final = 8
"""A step found garbage if at least one in this many entries was removed."""
_MAX_PLACES: Final = 64


class _Walk(NamedTuple):
    end: bytes
    steps: int
    removed: int


class RawCleaning:
    """The cleaning of one store. Thread-safe."""

    def __init__(self, raw: RawStorage) -> None:
        self._raw = raw
        self._engine = raw.engine
        self._mutex = mutex()
        self._is_running = False
        self._position = b""
        self._places: dict[bytes, None] = {}
        self._has_garbage = True  # as far as the last round found
        self._counted_to = raw.engine.ticket
        self.due_at: float = float("inf")
        """A round is due when the engine's ticket reaches this number."""
        if raw.api_version.has_ttl:
            self.postpone()

    def postpone(self) -> None:
        """Make the next round due after `CLEAN_EVERY` further changes. Call this just before `clean`."""
        self.due_at = self._engine.ticket + CLEAN_EVERY

    def clean(self) -> None:
        """Run a round. No effect while another thread runs a round. Raises StorageError."""
        with self._mutex:
            if self._is_running:
                return
            self._is_running = True
        try:
            self.due_at = float("inf")
            self._run_round()
        finally:
            self.postpone()
            self._is_running = False

    def _run_round(self) -> None:
        ticket = self._engine.ticket
        changed_steps = (ticket - self._counted_to) // _STEP_ENTRIES + 1
        least, left, removed = changed_steps // (4 if self._has_garbage else 16) + 1, 2 * changed_steps, 0
        places = dict.fromkeys((self._raw.place_of_last_write(), *self._places))
        self._places = {}
        for place in places:
            if left > least:
                walk = self._walk(place, 1, left - least)
                left, removed = left - walk.steps, removed + walk.removed
            else:
                self._places[place] = None
        walk = self._walk(self._position, least, left)
        self._position = walk.end
        removed += walk.removed
        self._has_garbage = removed > 0
        # The removals also count as changes of the engine.
        self._counted_to = ticket + removed
        if removed >= CLEAN_EVERY // 4:
            self._engine.drop_deleted(CF_DEFAULT)

    def _walk(self, start: bytes, least: int, most: int) -> _Walk:
        """Clean from `start` on, for `least` steps and while there is garbage. Remember where the garbage started."""
        steps = removed = 0
        has_garbage = False
        while steps < most and (steps < least or has_garbage):
            done = self._raw.clean(start, _STEP_ENTRIES, MAX_TIMESTAMP)
            steps, removed = steps + 1, removed + done.removed
            had_garbage, has_garbage = has_garbage, done.removed * _GARBAGE_SHARE >= _STEP_ENTRIES
            if has_garbage and not had_garbage and len(self._places) < _MAX_PLACES:
                self._places[done.place] = None
            start = done.next_start or b""
            if done.next_start is None:
                break
        return _Walk(start, steps, removed)
