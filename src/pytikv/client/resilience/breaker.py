"""A circuit breaker with the states closed, open and half-open. Pure: callers pass the time, and nothing waits.

    closed --(too many failed or slow calls in the window)--> open --(a wait)--> half-open
    half-open --(`probes` good responses)--> closed        half-open --(one bad response)--> open, for longer

Rules:

* The window is a ring of `_BUCKETS` counters, which together cover `window_s`. The rates are checked when a call fails
  or is slow, if the window has at least `min_calls` calls. A failed call also counts as slow.
* Earlier successes must not hide a store that has stopped. So the breaker also opens if no request in the last fifth of
  the window (at least `_RECENT_S`) got a response, and there were at least a quarter of `min_calls` and `_MIN_RECENT`.
  Late responses prevent this: if the client itself was suspended, or its event loop blocked, all responses are late.
* The wait doubles if the breaker opens again within a window of its last closing, up to `open_cap_s`. The wait varies
  randomly by a fifth, so that many clients do not return at once.
* In the half-open state, `probes` calls are allowed at once. A slow probe is a failure.
* Every allowed call has a *ticket*. Results with an old ticket are ignored, so a response to a call from before the
  opening changes nothing. A probe that is never reported expires after `_PROBE_LOST_S`, and a cancelled probe reports
  `on_unknown`.
* A refusal may itself cancel the probes, as in a `TaskGroup`. So after a probe without a result, other calls wait for
  the next probes, for `slow_s`. That happens once in `open_cap_s`, so most calls to a silent store still fail at once.
* The clock may jump. A jump forward empties the window or ends a wait, a jump back of more than a window empties the
  window, and no wait takes longer than planned.

Not thread-safe. `guard` holds a lock for everything except counting good responses in the closed state, where a lost
count does no harm.

Sources of the idea: Nygard, Release It!; resilience4j's CircuitBreaker for counting slow calls.
"""

import math
import random
from typing import Final, Literal

from pytikv.settings.policies import BreakerPolicy

BreakerState = Literal["closed", "half_open", "open"]

REFUSED: Final = -1
"""Returned instead of a ticket: the call must not be sent."""

_BUCKETS: Final = 10
_RECENT_S: Final = 1.0
_MIN_RECENT: Final = 4
_SPREAD: Final = 0.2
_PROBE_LOST_S: Final = 30.0
_FIRST_PROBE: Final = 1 << 32  # tickets below are epochs
_DOUBLINGS: Final = 16


class Breaker:
    """The breaker of one address."""

    def __init__(self, policy: BreakerPolicy, rng: random.Random) -> None:
        self.state: BreakerState = "closed"
        self.epoch = 0
        """The number of openings and restarts, which is also the ticket of calls in the closed state."""
        self.reason = ""
        """Why the breaker last opened."""
        self.transitions: dict[str, int] = {"closed": 0, "half_open": 0, "open": 0}
        self.max_doublings = _DOUBLINGS
        """How often the wait may double."""
        self._policy = policy
        self._rng = rng
        self._width = policy.window_s / _BUCKETS
        self._recent = min(_BUCKETS, max(_BUCKETS // 5, math.ceil(_RECENT_S / self._width)))
        self._ring = [[0, 0, 0, 0] for _ in range(_BUCKETS)]  # calls, failed, slow, late responses
        self.bucket = self._ring[0]
        """The counts of the time from `since` to `until`. For speed, `guard` itself counts good
        responses of this epoch here while the breaker is closed."""
        self._index = 0
        self.since = self.until = 0.0
        self._trips = 0
        self._closed_at = float("-inf")
        self._opened_at = self._open_until = float("-inf")
        self._probes: dict[int, float] = {}
        self._probes_good = 0
        self._next_probe = _FIRST_PROBE
        self._has_wasted_probe = False
        self._patient_since = float("-inf")

    def admit(self, now: float) -> int:
        """Return a ticket for a call, or `REFUSED`."""
        if self.state == "closed":
            return self.epoch
        if self.state == "open":
            if not self.is_due(now):
                return REFUSED
            self._set_state("half_open")
            self._probes_good = 0
            self._has_wasted_probe = False
            self._patient_since = float("-inf")
        for ticket in [one for one, began in self._probes.items() if not 0 <= now - began < _PROBE_LOST_S]:
            del self._probes[ticket]
        if self.is_refusing(now):
            return REFUSED
        ticket, self._next_probe = self._next_probe, self._next_probe + 1
        self._probes[ticket] = now
        if self._has_wasted_probe and not 0 <= now - self._patient_since < self._policy.open_cap_s:
            self._patient_since = now
        return ticket

    def is_patient(self, now: float) -> bool:
        """Return whether a call that the half-open breaker has refused should wait for the probes."""
        return 0 <= now - self._patient_since < self._policy.slow_s

    def is_due(self, now: float) -> bool:
        """Return whether the wait of an open breaker is over."""
        # If the clock went back, the wait starts again.
        if now < self._opened_at:
            self._open_until += now - self._opened_at
            self._opened_at = now
        return now >= self._open_until

    def is_refusing(self, now: float) -> bool:
        """Return whether a call would be refused."""
        if self.state == "closed":
            return False
        if self.state == "open":
            return not self.is_due(now)
        return len(self._probes) + self._probes_good >= self._policy.probes

    def retry_in_s(self, now: float) -> float:
        """Return the seconds until probes are allowed."""
        return max(0.0, self._open_until - now) if self.state == "open" else 0.0

    def on_success(self, ticket: int, now: float, took_s: float) -> None:
        """Note a response after `took_s`."""
        if took_s >= self._policy.slow_s:
            self._on_bad(ticket, now, failed=0, late=1)
        elif ticket == self.epoch and self.state == "closed":
            self._roll(now)
            self.bucket[0] += 1
        elif self._probes.pop(ticket, None) is not None and self.state == "half_open":
            self._probes_good += 1
            if self._probes_good >= self._policy.probes:
                self._close(now)

    def on_failure(self, ticket: int, now: float, calls: int = 1) -> None:
        """Note a failure that is the address's fault, of a request that `calls` calls waited for."""
        self._on_bad(ticket, now, failed=calls)

    def on_slow(self, ticket: int, now: float) -> None:
        """Note a call that its caller gave up after `slow_s` or more."""
        self._on_bad(ticket, now, failed=0)

    def on_unknown(self, ticket: int) -> None:
        """Note a call whose end says nothing about the address."""
        if self._probes.pop(ticket, None) is not None:
            self._has_wasted_probe = True

    def restart(self) -> None:
        """Close, and forget all calls so far, including those that still run."""
        self.epoch += 1
        self._forget_calls()
        if self.state != "closed":
            self._set_state("closed")

    def _on_bad(self, ticket: int, now: float, failed: int, late: int = 0) -> None:
        if ticket == self.epoch and self.state == "closed":
            self._roll(now)
            bucket = self.bucket
            bucket[0] += max(failed, 1)
            bucket[1] += failed
            bucket[2] += max(failed, 1)
            bucket[3] += late
            self._check_rates(now)
        elif self._probes.pop(ticket, None) is not None and self.state == "half_open":
            self._open(now, "a probe failed" if failed else "a probe was slow", is_soon=True)

    def _check_rates(self, now: float) -> None:
        policy = self._policy
        calls, failed, slow, _ = map(sum, zip(*self._ring, strict=True))
        if calls < policy.min_calls:
            return
        if failed >= policy.error_rate * calls:
            why = f"{failed} of {calls} requests failed in {policy.window_s:g} s"
        elif slow >= policy.slow_rate * calls:
            why = f"{slow} of {calls} requests took {policy.slow_s:g} s or failed in {policy.window_s:g} s"
        elif self._has_stopped():
            why = f"no request of the last {self._recent * self._width:g} s was answered"
        else:
            return
        self._open(now, why, is_soon=0 <= now - self._closed_at < policy.window_s)

    def _has_stopped(self) -> bool:
        """Return whether there were no responses recently. `_roll` has set the current bucket."""
        recent = [self._ring[(self._index - back) % _BUCKETS] for back in range(self._recent)]
        calls, bad = sum(bucket[0] for bucket in recent), sum(bucket[2] - bucket[3] for bucket in recent)
        return calls == bad >= max(_MIN_RECENT, self._policy.min_calls // 4)

    def _open(self, now: float, why: str, *, is_soon: bool) -> None:
        policy = self._policy
        self._trips = self._trips + 1 if is_soon else 0
        wait_s = min(policy.open_cap_s, policy.open_s * 2.0 ** min(self._trips, self.max_doublings))
        self._opened_at = now
        self._open_until = now + wait_s * (1 + _SPREAD * (2 * self._rng.random() - 1))
        self._probes.clear()
        self.epoch += 1
        self.reason = why
        self._set_state("open")

    def _close(self, now: float) -> None:
        self._closed_at = now
        self._forget_calls()
        self._set_state("closed")

    def _forget_calls(self) -> None:
        self._probes.clear()
        for bucket in self._ring:
            bucket[:] = (0, 0, 0, 0)

    def _set_state(self, state: BreakerState) -> None:
        self.state = state
        self.transitions[state] += 1

    def _roll(self, now: float) -> None:
        """Move to the bucket of `now`. A time slightly in the past counts in the current bucket."""
        index = int(now // self._width)
        steps = index - self._index
        if -_BUCKETS < steps <= 0 and self.until:
            return
        for step in range(1, min(steps, _BUCKETS) + 1) if steps > 0 else range(_BUCKETS):
            self._ring[(self._index + step) % _BUCKETS][:] = (0, 0, 0, 0)
        self._index = index
        self.bucket = self._ring[index % _BUCKETS]
        self.since, self.until = index * self._width, (index + 1) * self._width
