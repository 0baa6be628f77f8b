"""A budget for retries: a token bucket that is filled by responses. Pure: callers pass the time.

If every call fails and every failure is retried, clients keep an overloaded store down. So a retry costs a token, each
response adds `ratio` of a token, and `min_per_s` are added for clients with few requests. At most `burst` are saved.
Together, a client's retries stay near that share of its requests. When a connection breaks, all its requests fail at
once, so the first retry of each is free.

Without a token the call ends with its present error, which is still retryable for the caller.

Threads may share a budget; a race between them only miscounts a token.

Source of the idea: Finagle's RetryBudget; gRPC's retry throttling (proposal A6).
"""

from __future__ import annotations

from pytikv.settings.policies import RetryBudgetPolicy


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
