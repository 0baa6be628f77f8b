"""The tokens (request units) that this client has of one group.

`fill_rate` tokens are added per second, and requests take them. The number can become negative: a request that got a
response has its full cost, and the next request waits longer. The meaning of `burst` is PD's:

* `burst` < 0: no limit, nothing is counted;
* 0: any number of tokens can be saved;
* > 0: at most so many can be saved.

`reserve` takes tokens in advance and returns how long to wait for them, or takes nothing if that is too long. Below
`notify_below` tokens the bucket `is_low`, and PD should be asked for more. Callers pass the time of a monotonic clock;
a clock that stops or goes back adds nothing.

Source: pd client/resource_group/controller/limiter.go.
"""

from __future__ import annotations

import math


class Bucket:
    """This client's request units of one resource group. Not thread-safe."""

    __slots__ = ("_last", "_tokens", "burst", "fill_rate", "is_low", "notify_below")

    def __init__(self, now: float, tokens: float, *, fill_rate: float = 0.0, burst: int = 0, notify_below: float = 0.0):
        self._last = now
        self._tokens = tokens
        self.fill_rate = fill_rate
        self.burst = burst
        self.notify_below = notify_below
        self.is_low = False

    def tokens(self, now: float) -> float:
        """Return the number of tokens."""
        if self.burst < 0:
            return self._tokens
        tokens = self._tokens + self.fill_rate * max(0.0, now - self._last)
        return min(tokens, self.burst) if self.burst > 0 else tokens

    def reserve(self, now: float, amount: float, wait_at_most_s: float) -> float | None:
        """Take `amount`, and return the seconds until these tokens may be used.

        If that is too long, take nothing: None.
        """
        if self.burst < 0:
            return 0.0
        left = self.tokens(now) - amount
        wait_s = 0.0
        if left < 0:
            wait_s = -left / self.fill_rate if self.fill_rate > 0 else math.inf
        if wait_s > wait_at_most_s:
            self.is_low = True
            return None
        self._set(now, left)
        return wait_s

    def spend(self, now: float, amount: float) -> None:
        """Take `amount` even if there are fewer tokens. A negative amount is returned to the bucket."""
        if self.burst >= 0:
            self._set(now, self.tokens(now) - amount)

    def configure(self, now: float, more: float, *, fill_rate: float, burst: int, notify_below: float) -> None:
        """Apply PD's settings, and add `more` tokens."""
        tokens = more if burst < 0 else self.tokens(now) + more
        self.fill_rate, self.burst, self.notify_below = fill_rate, burst, notify_below
        self.is_low = False
        self._set(now, tokens)

    def _set(self, now: float, tokens: float) -> None:
        self._last = max(self._last, now)
        self._tokens = tokens
        if self.burst >= 0 and self.notify_below > 0 and tokens < self.notify_below:
            self.is_low = True
