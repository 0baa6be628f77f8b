"""One resource group: its tokens, its consumption, and its requests to PD.

A request to PD reports what was consumed and estimates what will be needed. PD responds with a grant: tokens at once,
or, if the group has used up its share, spread over `trickle_ms`, so that clients take turns. PD is asked

* when the group is new, so that PD knows the client;
* when tokens run low, but not while a trickle runs, and not again within `_LOW_PAUSE_S`;
* every `REPORT_S` if at least `REPORT_RU` were consumed, and always every `4 * REPORT_S`.

The estimate is based on the moving average of the consumption. Without a response the group continues with its tokens
and its own fill rate.

Pure: callers pass the time.

Source: pd client/resource_group/controller/group_controller.go, config.go.
"""

import copy
import math
from typing import Final

from pytikv.client.resource_control.costs import Consumption
from pytikv.proto import resource_manager_pb2 as rmpb

REPORT_S: Final = 5.0
REPORT_RU: Final = 100.0
# This share of the first tokens is kept back, so that the first request asks for more.
_RESERVE: Final = 0.8
_NOTIFY: Final = 0.1
_MEMORY: Final = 0.5
_AMPLIFY: Final = 1.1
_TRICKLE_RESERVE_S: Final = 1.25
_CLOCK_S: Final = 1.0
_LOW_PAUSE_S: Final = 0.25


class Group:
    """The tokens and the consumption of one resource group in this client. Not thread-safe."""

    def __init__(self, meta: rmpb.ResourceGroup, now: float) -> None:
        self.meta = meta
        settings = meta.r_u_settings.r_u.settings
        first = float(settings.fill_rate)
        burst = -1 if settings.burst_limit < 0 else 0
        self.bucket = Bucket(now, first, burst=burst, notify_below=max(first * _RESERVE, 1.0))
        self.consumed = Consumption()
        self.penalties: dict[str, Consumption] = {}
        """By a store's address: what was consumed at other stores since the last request to that store."""
        self._reported = Consumption()
        self._is_known = False
        self._asked: Consumption | None = None  # what was reported before the running request, if there is one
        self._reported_at = now
        self._rate = 0.0
        self._rate_at, self._rate_ru = now, 0.0
        self._trickle: tuple[float, float] | None = None

    @property
    def is_unlimited(self) -> bool:
        """Whether the group has no limit."""
        return self.bucket.burst < 0

    def note_at_store(self, address: str, cost: Consumption) -> None:
        """Add a consumption to the penalty for each *other* store that the group has used."""
        self.penalties.setdefault(address, Consumption())
        for other, penalty in self.penalties.items():
            if other != address:
                penalty.add(cost)

    def wants_to_ask(self, now: float) -> bool:
        """Return whether to ask PD now. False while a request is running."""
        if self._asked is not None:
            return False
        if not self._is_known:
            return True
        since = now - self._reported_at
        # During a trickle PD has no more to give; further requests would only return its minimum.
        flows_on = self._trickle is not None and now < self._trickle[0] - _TRICKLE_RESERVE_S
        is_low = not flows_on and (self.bucket.is_low or (self._trickle is not None and self.bucket.tokens(now) < 1.0))
        if is_low and not self.is_unlimited and since >= _LOW_PAUSE_S:
            return True
        used = self.consumed.total - self._reported.total
        return since >= 4 * REPORT_S or (since >= REPORT_S and used >= REPORT_RU)

    def ask(self, now: float) -> rmpb.TokenBucketRequest:
        """Return the request to PD. Call `grant` or `unanswered` afterwards."""
        self._measure(now)
        self._reported_at = now
        delta, self._asked = self.consumed.minus(self._reported), self._reported
        self._reported = copy.copy(self.consumed)
        wanted = max(0.0, self._rate * REPORT_S * _AMPLIFY - self.bucket.tokens(now))
        request = rmpb.TokenBucketRequest(
            resource_group_name=self.meta.name, consumption_since_last_request=delta.message()
        )
        request.ru_items.request_r_u.add(type=rmpb.RU, value=wanted)
        if self.meta.HasField("keyspace_id"):
            request.keyspace_id.CopyFrom(self.meta.keyspace_id)
        return request

    def _measure(self, now: float) -> None:
        """Update the moving average of request units per second."""
        elapsed = now - self._rate_at
        if elapsed < _CLOCK_S and self._is_known:
            return
        if elapsed > 0:
            rate = (self.consumed.total - self._rate_ru) / elapsed
            self._rate = _MEMORY * self._rate + (1 - _MEMORY) * rate if self._is_known else rate
            self._rate_at, self._rate_ru = now, self.consumed.total

    def grant(self, answer: rmpb.TokenBucketResponse, now: float) -> None:
        """Apply PD's response."""
        self._asked = None
        self._is_known = True
        for granted in answer.granted_r_u_tokens:
            self._take(granted, now)

    def _take(self, granted: rmpb.GrantedRUTokenBucket, now: float) -> None:
        tokens = granted.granted_tokens.tokens
        settings = granted.granted_tokens.settings
        if self._trickle is not None and self._trickle[0] > now:
            # The tokens that the last trickle has not delivered yet are added.
            tokens += self._trickle[1] * (self._trickle[0] - now)
        if granted.trickle_time_ms <= 0:
            self._trickle = None
            below = min(tokens + self.bucket.tokens(now), self._rate * REPORT_S) * _NOTIFY
            self.bucket.configure(
                now, tokens, fill_rate=float(settings.fill_rate), burst=settings.burst_limit, notify_below=below
            )
            return
        over_s = granted.trickle_time_ms / 1000
        rate = settings.fill_rate + tokens / over_s
        self._trickle = (now + over_s, tokens / over_s)
        self.bucket.configure(now, 0.0, fill_rate=rate, burst=settings.burst_limit, notify_below=0.0)

    def unanswered(self, now: float) -> None:
        """Handle a missing response: report the consumption again next time, and continue at the group's own rate."""
        if self._asked is not None:
            self._reported, self._asked = self._asked, None
        rate = float(self.meta.r_u_settings.r_u.settings.fill_rate)
        if self.bucket.is_low and not self.is_unlimited:
            self.bucket.configure(now, 0.0, fill_rate=rate, burst=int(rate) or 1, notify_below=0.0)


# --- bucket -----------------------------------------------------------------------------------------------------------
# The tokens (request units) that this client has of one group.
#
# `fill_rate` tokens are added per second, and requests take them. The number can become negative: a request that got a
# response has its full cost, and the next request waits longer. The meaning of `burst` is PD's:
#
# * `burst` < 0: no limit, nothing is counted;
# * 0: any number of tokens can be saved;
# * > 0: at most so many can be saved.
#
# `reserve` takes tokens in advance and returns how long to wait for them, or takes nothing if that is too long. Below
# `notify_below` tokens the bucket `is_low`, and PD should be asked for more. Callers pass the time of a monotonic
# clock; a clock that stops or goes back adds nothing.
#
# Source: pd client/resource_group/controller/limiter.go.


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
