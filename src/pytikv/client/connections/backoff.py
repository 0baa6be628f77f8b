"""How long to wait before a retry, for each kind of problem, and which error a call raises when its time is over.

One table serves the whole client: each kind has a base, a cap, a jitter and an error. A `Backoffer` serves one call.
Each kind counts its own uses, and its n-th wait is `min(cap, base * 2**n)` before jitter. All kinds share the call's
deadline:

* A wait never exceeds the deadline. A wait that would do so takes half of the remaining time, which leaves time for
  another attempt. If less than the kind's base remains, the call ends.
* The call then raises the error of the kind that waited longest in sum, not of the last kind. For example, a busy store
  that was reached after two cache misses is `Overloaded`. If there was no time to wait at all, the call raises
  `DeadlineExceeded`. The text contains the last three causes, after the last one of the kind that waited longest.
* A store may say how long to wait (`at_least_s`). If the reason to wait has a known end, the caller passes that end
  (`at_most_s`).
* `backoff` always sleeps, so a retry loop cannot spin.

`RetryRules` (from the options `retry` and `retry_budget`) can change bases, caps and jitter by kind, limit the attempts
or the waiting of a call, and limit all retries of the client together. A call that reaches such a limit raises its
present error, which is still `retryable`, and the text names the limit. Waiting for other transactions (`_NOT_RETRIES`)
does not count.

Kinds, bases and caps are client-go's (config/retry/config.go), with two shorter bases for interactive use: a busy store
is asked again after 100 ms instead of 2 s, and PD after 50 ms instead of 500 ms. Unlike in client-go, waits for a busy
store count against the deadline like all others. `TXN_LOCK_BRIEF` is pytikv's own.

Errors name kinds of problems, never keys or values.
"""

import copy
import random
from collections.abc import Mapping
from typing import Final, Literal, NamedTuple

from pytikv.client.resilience.budgets import RetryBudget
from pytikv.errors import (
    ConnectionFailed,
    DeadlineExceeded,
    KeyLocked,
    Overloaded,
    RegionUnavailable,
    ServerError,
    TikvError,
)
from pytikv.observe.telemetry import as_step
from pytikv.rt.interface import Runtime
from pytikv.settings.policies import RetryPolicy

_MAX_CAUSES: Final = 3
_NO_WAITS: Final[Mapping[BackoffKind, int]] = {}


class BackoffKind(NamedTuple):
    """One row of the table. `error` and `text` are raised if the call's time is over because of this kind."""

    name: str
    base_ms: float
    cap_ms: float
    jitter: Literal["none", "equal", "full"]
    """How a wait varies: not at all, by its second half, or completely."""
    error: type[TikvError]
    text: str

    def sleep_ms(self, used: int, rng: random.Random) -> float:
        """Return the wait after `used` earlier waits of this kind."""
        planned = min(self.cap_ms, self.base_ms * 2.0 ** min(used, 32))
        if self.jitter == "equal":
            return planned / 2 + rng.random() * planned / 2
        return rng.random() * planned if self.jitter == "full" else planned


TIKV_RPC: Final = BackoffKind("tikvRPC", 100, 2000, "equal", ConnectionFailed, "the store could not be reached")
PD_RPC: Final = BackoffKind("pdRPC", 50, 3000, "equal", ConnectionFailed, "PD could not be reached")
PD_BUSY: Final = BackoffKind("pdServerBusy", 100, 3000, "equal", Overloaded, "PD refuses more requests")
PD_NOT_READY: Final = BackoffKind("pdNotReady", 50, 1000, "equal", RegionUnavailable, "PD is not ready")
REGION_MISS: Final = BackoffKind("regionMiss", 2, 500, "none", RegionUnavailable, "the region could not be found")
REGION_SCHEDULING: Final = BackoffKind(
    "regionScheduling", 2, 500, "none", RegionUnavailable, "the region has no leader"
)
SERVER_BUSY: Final = BackoffKind("tikvServerBusy", 100, 10_000, "equal", Overloaded, "the store is busy")
DISK_FULL: Final = BackoffKind("tikvDiskFull", 500, 5000, "none", Overloaded, "the store's disk is full")
RECOVERY_IN_PROGRESS: Final = BackoffKind(
    "regionRecoveryInProgress", 100, 10_000, "equal", RegionUnavailable, "the region is being recovered"
)
IS_WITNESS: Final = BackoffKind("isWitness", 1000, 10_000, "equal", RegionUnavailable, "the peer is a witness")
STALE_COMMAND: Final = BackoffKind("staleCommand", 2, 1000, "none", RegionUnavailable, "the command was stale")
MAX_TS_NOT_SYNCED: Final = BackoffKind(
    "maxTsNotSynced", 2, 500, "none", RegionUnavailable, "the region has not synced its max_ts"
)
REGION_NOT_INITIALIZED: Final = BackoffKind(
    "regionNotInitialized", 2, 1000, "none", RegionUnavailable, "the region is not initialised"
)
TXN_LOCK: Final = BackoffKind("txnLock", 100, 3000, "equal", KeyLocked, "a lock could not be resolved")
TXN_LOCK_BRIEF: Final = BackoffKind("txnLockBrief", 1, 100, "none", KeyLocked, "a lock could not be resolved")
"""For a write at a pessimistic lock, which is usually a retry's. These waits do not lengthen those of TXN_LOCK."""
TXN_LOCK_FAST: Final = BackoffKind("txnLockFast", 10, 3000, "equal", KeyLocked, "a lock could not be resolved")
TXN_NOT_FOUND: Final = BackoffKind("txnNotFound", 2, 500, "none", KeyLocked, "a lock's transaction was not found")
COMMIT_TS_LAG: Final = BackoffKind("commitTSLag", 2, 500, "none", ServerError, "PD's time is behind")


_NOT_RETRIES: Final = frozenset((TXN_LOCK, TXN_LOCK_BRIEF, TXN_LOCK_FAST, TXN_NOT_FOUND, COMMIT_TS_LAG))


class RetryRules:
    """The table and limits of one client's retry policy. Thread-safe."""

    __slots__ = ("_policy", "budget")

    def __init__(self, policy: RetryPolicy, budget: RetryBudget | None = None) -> None:
        self.budget = budget
        self._policy = policy

    @classmethod
    def of(cls, policy: RetryPolicy | None, budget: RetryBudget | None) -> RetryRules | None:
        """Return the rules of a client, or None for the plain table."""
        return None if policy is None and budget is None else cls(policy or RetryPolicy(), budget)

    def row(self, kind: BackoffKind) -> BackoffKind:
        """Return the row for a kind, with the changes of the policy."""
        other = self._policy.kinds.get(kind.name)
        if other is None:
            return kind
        base_ms = kind.base_ms if other.base_ms is None else other.base_ms
        cap_ms = max(base_ms, kind.cap_ms) if other.cap_ms is None else other.cap_ms
        return kind._replace(base_ms=base_ms, cap_ms=cap_ms, jitter=other.jitter or kind.jitter)

    def refuses(self, kind: BackoffKind, tries: int, slept_ms: float, now: float, *, is_free: bool = False) -> str:
        """Return why a call may not be retried after `tries` retries, or an empty string.

        Takes from the budget, unless `is_free`.
        """
        if kind in _NOT_RETRIES:
            return ""
        if self._policy.max_attempts is not None and tries >= self._policy.max_attempts:
            return f"all {self._policy.max_attempts} attempts (retry.max_attempts) were made"
        if self._policy.total_ms is not None and slept_ms >= self._policy.total_ms:
            return f"the waits took {self._policy.total_ms:g} ms (retry.total_ms)"
        if self.budget is not None and not is_free and not self.budget.withdraw(now):
            return "the retry budget is empty"
        return ""

    def cut(self, kind: BackoffKind, seconds: float, slept_ms: float) -> float:
        """Limit a wait to what `total_ms` allows."""
        if self._policy.total_ms is None or kind in _NOT_RETRIES:
            return seconds
        return min(seconds, max(0.001, (self._policy.total_ms - slept_ms) / 1000))


class Backoffer:
    """The waits of one call, up to its deadline (a value of `rt.now()`).

    For one coroutine. Each parallel part of a call uses a `fork()`, and the caller can `merge` the fork.
    """

    __slots__ = ("_main_cause", "_rt", "_slept_ms", "_used", "causes", "deadline", "rules", "total_slept_s")

    def __init__(self, rt: Runtime, deadline: float, rules: RetryRules | None = None) -> None:
        self._rt = rt
        self.rules = rules
        self.deadline = deadline
        self.total_slept_s = 0.0
        # These two are replaced, never changed, so that forks share them and most calls allocate none.
        self._used: Mapping[BackoffKind, int] = _NO_WAITS
        self._slept_ms: Mapping[BackoffKind, float] = _NO_WAITS
        self.causes: tuple[str, ...] = ()
        """The last three causes, oldest first."""
        self._main_cause = ""
        """The last cause of the kind that has waited longest."""

    def uses(self, kind: BackoffKind) -> int:
        """Return how often there was a wait of `kind`."""
        return self._used.get(kind, 0)

    def leave_budget(self) -> None:
        """Take no further retries from the client's budget. The limits of one call still apply."""
        if self.rules is not None:
            self.rules = copy.copy(self.rules)
            self.rules.budget = None

    def note(self, cause: object) -> None:
        """Add a cause for the message without waiting."""
        text = str(cause) or type(cause).__name__
        if not self.causes or self.causes[-1] != text:
            self.causes = (*self.causes, text)[-_MAX_CAUSES:]

    async def backoff(
        self,
        kind: BackoffKind,
        cause: object,
        *,
        at_least_s: float = 0.0,
        at_most_s: float | None = None,
        is_free: bool = False,
    ) -> None:
        """Wait as `kind` says. Raises `exhausted()` if the deadline leaves no time for another attempt.

        `at_most_s`: the time until the reason to wait ends, for example the TTL of a lock. `is_free`: the retry does
        not count in the client's budget.
        """
        self.note(cause)
        used = self.uses(kind)
        self._used = {**self._used, kind: used + 1}
        rt = self._rt
        row = kind if self.rules is None else self._allowed(self.rules, kind, is_free)
        seconds = max(row.sleep_ms(used, rt.rng) / 1000, at_least_s)
        if self.rules is not None:
            seconds = self.rules.cut(kind, seconds, self._retrying_ms())
        if at_most_s is not None:
            seconds = min(seconds, max(at_most_s, 0.001))
        # Reading must not add the kind, because `exhausted` names only kinds that had a wait.
        slept_ms = self._slept_ms.get(kind, 0.0)
        left = self.deadline - rt.now()
        if seconds >= left:
            if at_least_s >= left > 0:
                # The store asked for more time than is left, so the error should name this kind.
                self._slept_ms = {**self._slept_ms, kind: slept_ms}
                raise self.exhausted()
            if left * 1000 <= max(row.base_ms, 1.0):
                raise self.exhausted()
            seconds = left / 2
        self._slept_ms = {**self._slept_ms, kind: slept_ms + seconds * 1000}
        self.total_slept_s += seconds
        if kind is self._longest():
            self._main_cause = self.causes[-1]
        await as_step(rt.now, "backoff", kind.name, rt.sleep(seconds), detail=self.causes[-1])

    def _allowed(self, rules: RetryRules, kind: BackoffKind, is_free: bool) -> BackoffKind:
        """Return the row for a kind. Raises its error if the rules allow no further retry."""
        tries = sum(count for one, count in self._used.items() if one not in _NOT_RETRIES)
        why = rules.refuses(kind, tries, self._retrying_ms(), self._rt.now(), is_free=is_free)
        if why:
            raise kind.error(f"{kind.text}, and {why}; last causes: {'; '.join(self.causes)}", retryable=True)
        return rules.row(kind)

    def _longest(self) -> BackoffKind:
        return max(self._slept_ms, key=self._slept_ms.__getitem__)

    def _retrying_ms(self) -> float:
        return sum(slept_ms for kind, slept_ms in self._slept_ms.items() if kind not in _NOT_RETRIES)

    def exhausted(self, cause: object | None = None) -> TikvError:
        """Return the error that ends the call: that of the kind that waited longest, or DeadlineExceeded."""
        if cause is not None:
            self.note(cause)
        told = self.causes
        # The last attempt has little time, and its failures must not displace what the call has waited for.
        if self._main_cause and self._main_cause not in told:
            told = (self._main_cause, *told)
        causes = f"; last causes: {'; '.join(told)}" if told else ""
        if not self._slept_ms:
            return DeadlineExceeded(f"the call timed out{causes}")
        kind = self._longest()
        waits = ", ".join(f"{kind.name} {count}x" for kind, count in self._used.items())
        text = f"{kind.text}, and the call timed out (waited {self.total_slept_s:.3g} s: {waits}){causes}"
        error = kind.error(text)
        error.retryable = True
        return error

    def fork(self) -> Backoffer:
        """Return a copy for one parallel part of the call."""
        child = Backoffer(self._rt, self.deadline, self.rules)
        child.total_slept_s = self.total_slept_s
        child._used, child._slept_ms = self._used, self._slept_ms
        child.causes, child._main_cause = self.causes, self._main_cause
        return child

    def merge(self, child: Backoffer) -> None:
        """Use the counters of a parallel part if that part has waited longer."""
        if child.total_slept_s > self.total_slept_s:
            self.total_slept_s = child.total_slept_s
            self._used, self._slept_ms = child._used, child._slept_ms
            self.causes, self._main_cause = child.causes, child._main_cause
