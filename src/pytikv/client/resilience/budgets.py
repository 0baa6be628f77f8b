"""The limits that adapt to responses: the concurrent requests of an address, and retries. Callers pass the time.

Responses are collected in windows. At the end of each window, with m its mean latency, f the shortest latency that was
measured under low load, and t the policy's tolerance:

    gradient = t * f / m, but at least 0.5 and at most 1
    limit   -> 0.8 * limit + 0.2 * (limit * gradient + sqrt(limit))

So the limit grows by a part of its square root while latency is near f, and stops growing when about that many requests
wait at the address. Signs of overload (busy, no response in time) reduce the limit by their share of all requests in
the window, at most by half. The limit does not grow while less than half of it is used.

f must be renewed, or a cluster that became slower for good would be limited for ever. But f must not include the queue
that this client causes. So f is replaced every `_CALM_EVERY_S` by a value from windows that used less than half of the
limit. If there were none, one window is limited to the square root of the limit, long enough for earlier requests to
end.

The policy sets `min` and `max`. Sources: Netflix, concurrency-limits (Gradient2Limit) for the gradient; TCP BBR's
probing of the round trip for the calm window.
"""

import math
from typing import Final

from pytikv.settings.policies import LimitPolicy, RetryBudgetPolicy

_WINDOW_S: Final = 0.1
_WINDOW_MAX_S: Final = 1.0
_WINDOW_OUTCOMES: Final = 10
_SMOOTHING: Final = 0.2
_AT_LEAST: Final = 0.5
_CALM_EVERY_S: Final = 30.0


class Limiter:
    """The limit of one address. A race between threads loses only a sample."""

    def __init__(self, policy: LimitPolicy) -> None:
        self.limit = policy.initial
        """Allowed number of concurrent requests."""
        self._policy = policy
        self._estimate = float(policy.initial)
        self._floor_s = math.inf
        self._calm_s = math.inf
        self._calm_since: float | None = None
        self._calmed = False  # this window measures under low load
        self._until = self._since = -math.inf
        self._samples = 0
        self._sum_s = 0.0
        self._best_s = math.inf
        self._used = 0
        self._overloads = 0

    def on_sample(self, now: float, took_s: float, in_flight: int) -> bool:
        """Add a request that got a response, and return whether `limit` has changed."""
        self._samples += 1
        self._sum_s += took_s
        if took_s < self._best_s:
            self._best_s = took_s
        if in_flight > self._used:
            self._used = in_flight
        return not self._since <= now < self._until and self._end_window(now)

    def restart(self) -> None:
        """Restart at the smallest limit."""
        self._estimate = float(self._policy.min)
        self.limit = self._policy.min

    def on_overload(self, now: float) -> bool:
        """Add a request that shows overload, and return whether `limit` has changed."""
        self._overloads += 1
        return not self._since <= now < self._until and self._end_window(now)

    def _end_window(self, now: float) -> bool:
        """End the window if it has enough responses or was long enough, and return whether `limit` has changed."""
        samples, overloads, before = self._samples, self._overloads, self.limit
        # The first call only begins a window.
        if self._until == -math.inf:
            self._since, self._until = now, now + _WINDOW_S
            return False
        if samples + overloads < _WINDOW_OUTCOMES and self._since <= now < self._since + _WINDOW_MAX_S:
            return False
        mean_s = self._sum_s / samples if samples else 0.0
        self._measure(now)
        self._estimate *= max(_AT_LEAST, 1 - overloads / max(samples + overloads, _WINDOW_OUTCOMES))
        if samples and self._floor_s < math.inf:
            gradient = self._policy.tolerance * self._floor_s / max(mean_s, 1e-9)
            gradient = max(_AT_LEAST, min(1.0, gradient))
            if gradient < 1.0 or self._used * 2 >= self.limit:
                target = self._estimate * gradient + math.sqrt(self._estimate)
                self._estimate += _SMOOTHING * (target - self._estimate)
        self._estimate = max(self._policy.min, min(self._policy.max, self._estimate))
        wanted = math.sqrt(self._estimate) if self._calmed else self._estimate
        self.limit = max(self._policy.min, int(wanted))
        self._since, self._until = now, now + max(_WINDOW_S, min(_WINDOW_MAX_S, 2 * mean_s))
        self._samples, self._overloads, self._sum_s, self._best_s, self._used = 0, 0, 0.0, math.inf, 0
        return self.limit != before

    def _measure(self, now: float) -> None:
        """Update the shortest latency, and replace it regularly by a value measured under low load."""
        best_s = self._best_s
        self._floor_s = min(self._floor_s, best_s)
        if self._calm_since is None or now < self._calm_since:
            self._calm_since = now
        if self._calmed or self._used * 2 < self.limit:
            self._calm_s = min(self._calm_s, best_s)
        is_over = now - self._calm_since >= _CALM_EVERY_S
        if is_over and self._calm_s < math.inf:
            self._floor_s = self._calm_s
            self._calm_s, self._calm_since = math.inf, now
            self._calmed = False
        else:
            self._calmed = is_over


# --- retry budget -----------------------------------------------------------------------------------------------------
# A budget for retries: a token bucket that is filled by responses. Pure: callers pass the time.
#
# If every call fails and every failure is retried, clients keep an overloaded store down. So a retry costs a token,
# each response adds `ratio` of a token, and `min_per_s` are added for clients with few requests. At most `burst` are
# saved. Together, a client's retries stay near that share of its requests. When a connection breaks, all its requests
# fail at once, so the first retry of each is free.
#
# Without a token the call ends with its present error, which is still retryable for the caller.
#
# Threads may share a budget; a race between them only miscounts a token.
#
# Source of the idea: Finagle's RetryBudget; gRPC's retry throttling (proposal A6).


class RetryBudget:
    """The budget of all calls of one client."""

    __slots__ = ("_burst", "_min_per_s", "_refilled_at", "ratio", "refused", "saved")

    def __init__(self, policy: RetryBudgetPolicy, now: float) -> None:
        self.ratio = policy.ratio
        self._min_per_s = policy.min_per_s
        self._burst = policy.burst
        self._refilled_at = now
        self.saved = policy.burst
        """Tokens, not yet limited to `burst` and without those of `min_per_s` since the last retry. For speed, `guard`
        itself adds `ratio` for each response."""
        self.refused = 0
        """Number of retries that were refused."""

    @property
    def tokens(self) -> float:
        """The number of retries available, without those of `min_per_s` since the last retry."""
        return min(self._burst, self.saved)

    def withdraw(self, now: float) -> bool:
        """Take a token for a retry, and return whether a token was available."""
        earned = max(0.0, now - self._refilled_at) * self._min_per_s
        self._refilled_at = now
        tokens = min(self._burst, self.saved + earned)
        if tokens < 1.0:
            self.saved = tokens
            self.refused += 1
            return False
        self.saved = tokens - 1.0
        return True
