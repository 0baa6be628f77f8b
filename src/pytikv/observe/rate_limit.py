"""A rate limit for log lines that an error may cause by the thousand, with a count of the suppressed lines."""

from __future__ import annotations

from pytikv.rt.locks import mutex


class RateLimit:
    """Allows `per_second` events per second. Thread-safe."""

    def __init__(self, per_second: int) -> None:
        self._per_second = per_second
        self._lock = mutex()
        self._began = float("-inf")
        self._passed = 0
        self._suppressed = 0

    def take(self, now: float) -> int | None:
        """Return None to suppress an event.

        Otherwise, return the number of lines that were suppressed since the last allowed line.
        `now`: monotonic seconds. If the clock goes back, a new second starts.
        """
        with self._lock:
            if not 0 <= now - self._began < 1.0:
                self._began, self._passed = now, 0
            if self._passed >= self._per_second:
                self._suppressed += 1
                return None
            self._passed += 1
            suppressed, self._suppressed = self._suppressed, 0
            return suppressed
