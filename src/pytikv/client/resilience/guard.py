"""Combines the circuit breaker, the slots and the adaptive limit of one address with the client's retry budget.

    admit -> a ticket           done(ticket, ...) | failed(ticket, ...) | broke(ticket): once for each ticket
          -> -1: queue()        run(send): all steps around one coroutine
          -> Refused: the breaker is open, or the queue is full or too slow

The breaker counts these as failures of an address:

* A request without a connection or a response, or with a status that describes the server's state.
* A store that reports that it is busy (ServerIsBusy).
* A request that timed out after a fair time: three times the shortest recent response, or 0.25 s if there was none, but
  at most `slow_s`. A deadline shorter than a round trip says nothing about the store.
* A request that was cancelled after `slow_s` or more counts as slow; an earlier cancellation says nothing.

A late response counts as slow only if the store may be the reason. The time of a request that waits for a lock is that
of another transaction (`done_untimed`). The further parts of a call queue behind its first, so the call is slow once.

Requests for locks have their own slots, which the adaptive limit does not lower. Otherwise those that wait would keep
out the transaction that they wait for. `txn.writes.lock_requests` keeps half of these slots free of waits.

Calls share requests to PD, for example those for timestamps, so a silent PD gets only one request every few seconds.
After `slow_s` without a response, a failure there counts for each call that waits (`Guard.waiting`).

If an old connection breaks, all requests on it fail at once (`broke`). This says nothing about the address: if the
server is down, the next connection fails too.

All other results are responses, even refusals by the server. The adaptive limit uses responses as samples. Busy stores
and timeouts (if there was time for the shortest response) count as overload. The limit needs less proof than the
breaker, because it only slows requests down, and because a client may know the store only while it is overloaded, when
the shortest response takes long. When the breaker opens, the limit restarts at its minimum, so that the load does not
return all at once.

`Refused` is an RpcError, so that it is handled like a request that was not processed. `Refused` contains the error for
the caller: `CircuitOpen`, or `Overloaded` with the limit.

A normal request (breaker closed, a free slot) needs no lock. Safe for threads and event loops. An opening breaker is
logged as a warning, a closing breaker as information.
"""

import logging
from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any, Final

from google.protobuf.message import DecodeError

from pytikv.client.resilience.admission import (
    Leftover,
    LockRequest,
    PrimaryPrewrite,
    SideRequest,
    StillQueued,
    admitted_at,
)
from pytikv.client.resilience.breaker import REFUSED, Breaker
from pytikv.client.resilience.budgets import Limiter, RetryBudget
from pytikv.client.resilience.bulkhead import Bulkhead, QueueFull, QueueTimeout
from pytikv.codec.envelope import EnvelopeError, read_varint
from pytikv.errors import CircuitOpen, ConnectionFailed, Overloaded
from pytikv.observe.state import GuardState
from pytikv.proto import errorpb_pb2 as errorpb
from pytikv.rt.interface import Runtime
from pytikv.rt.locks import mutex
from pytikv.settings.policies import BreakerPolicy, BulkheadPolicy, LimitPolicy, RetryBudgetPolicy
from pytikv.wire.errors import MessageTooLarge, RpcError, Status

logger: Final = logging.getLogger("pytikv")

_TROUBLE: Final = frozenset(
    (Status.UNKNOWN, Status.RESOURCE_EXHAUSTED, Status.ABORTED, Status.INTERNAL, Status.UNAVAILABLE, Status.DATA_LOSS)
)
_REGION_ERROR: Final = 0x0A
_FAIR_ROUND_TRIPS: Final = 3.0
_FAIR_MIN_S: Final = 0.001
_FAIR_UNHEARD_S: Final = 0.25
_FLOOR_KEPT_S: Final = 10.0
_LOOK_UP_EVERY_S: Final = 1.0
_LOOK_UPS_KEPT: Final = 65_536
_QUEUE: Final = -1
_SHORTEST_WAIT_S: Final = 0.01
_DEFAULT_SLOW_S: Final = BreakerPolicy().slow_s


class Refused(RpcError):
    """The client's own limits refused a request; nothing was sent. `error` is for the caller."""

    def __init__(self, error: Overloaded) -> None:
        super().__init__(Status.UNAVAILABLE, str(error), not_processed=True)
        self.error = error


class Guard:
    """The circuit breaker, slots and adaptive limit of one address. Each part is optional."""

    def __init__(
        self,
        rt: Runtime,
        address: str,
        *,
        breaker: BreakerPolicy | None = None,
        bulkhead: BulkheadPolicy | None = None,
        limit: LimitPolicy | None = None,
        budget: RetryBudget | None = None,
    ) -> None:
        self.address = address
        self.waiting: Callable[[], int] | None = None
        """Returns how many calls wait for the address, if they share requests."""
        self._silent_since: float | None = None  # when the first failed request after the last response began
        self._failed_at = 0.0
        self._rt = rt
        self._lock = mutex()
        self._breaker = Breaker(breaker, rt.rng) if breaker is not None else None
        self._slow_s = breaker.slow_s if breaker is not None else _DEFAULT_SLOW_S
        self._limiter = Limiter(limit) if limit is not None else None
        self._budget = budget
        self._bulkhead: Bulkhead | None = None
        self._lock_slots: Bulkhead | None = None
        self._max_limit = bulkhead.max_in_flight if bulkhead is not None else 65_536
        if bulkhead is not None or limit is not None:
            queue = bulkhead or BulkheadPolicy()
            places = min(self._max_limit, self._limiter.limit if self._limiter is not None else self._max_limit)
            self._bulkhead = Bulkhead(rt, places, max_queue=queue.max_queue, max_queue_s=queue.max_queue_s)
            self._lock_slots = Bulkhead(rt, self._max_limit, max_queue=queue.max_queue, max_queue_s=queue.max_queue_s)
        self._rejected = {"open": 0, "queue_full": 0, "queue_timeout": 0}
        self._floor_s = self._next_floor_s = float("inf")
        self._floor_until = float("-inf")

    def mark_as_pd(self, waiting: Callable[[], int]) -> None:
        """Note that the address is a member of PD. `waiting`: see the attribute."""
        self.waiting = waiting
        # No other server can do PD's work, so a long wait only prolongs the outage.
        if self._breaker is not None:
            self._breaker.max_doublings = 1

    # --- before a request ---------------------------------------------------------------------------------------------

    @property
    def has_room(self) -> bool:
        """Whether an ordinary request would be admitted now, and not as a probe."""
        if self._breaker is not None and self._breaker.state != "closed":
            return False
        bulkhead = self._bulkhead
        return bulkhead is None or (not bulkhead.queued and bulkhead.in_flight < bulkhead.limit)

    def admit(self, holder: object, now: float) -> int:
        """Return a ticket for a request, or -1 if the request must `queue`. Raises Refused.

        `holder` is an object that stands for the request. It must `leave` in the end, whatever has happened.
        """
        breaker, bulkhead = self._breaker, self._slots_for(holder)
        if breaker is not None and breaker.state != "closed":
            return self._admit_probe(breaker, holder, now)
        if bulkhead is not None and not bulkhead.try_enter(holder):
            return _QUEUE
        return breaker.epoch if breaker is not None else 0

    def _slots_for(self, holder: object) -> Bulkhead | None:
        kind = type(holder)
        if kind is LockRequest:
            return self._lock_slots
        if kind is SideRequest or kind is PrimaryPrewrite:
            return None
        return self._bulkhead

    def _admit_probe(self, breaker: Breaker, holder: object, now: float) -> int:
        """Admit a request while the breaker is not closed. A probe does not wait for a slot."""
        is_further_part = self.address in (admitted_at() or ())
        with self._lock:
            ticket = breaker.admit(now)
            if ticket == REFUSED:
                if breaker.state == "half_open" and (is_further_part or breaker.is_patient(now)):
                    return _QUEUE
                self._rejected["open"] += 1
                raise self._refuse_open(breaker, now)
            bulkhead = self._slots_for(holder)
            if bulkhead is not None and not bulkhead.try_enter(holder):
                breaker.on_unknown(ticket)
                if is_further_part:
                    return _QUEUE
                raise self._refuse("queue_full", f"the limit of {bulkhead.limit} concurrent requests is reached")
        return ticket

    async def queue(self, holder: object, deadline: float, *, is_patient: bool = False) -> int:
        """Wait for a slot, or for the probes, after `admit` returned -1, and return the ticket. Raises Refused.

        `is_patient`: the request completes other work, as a commit does. It is not refused, and nor are the parts of an
        admitted call. Instead they get StillQueued after half of their attempt's time, and begin another attempt.
        """
        breaker, bulkhead = self._breaker, self._slots_for(holder)
        halfway = (self._rt.now() + deadline) / 2
        while True:
            if bulkhead is not None and not self.is_probing:
                await self._wait_for_slot(bulkhead, holder, deadline, is_patient)
                if not self.is_probing:
                    return breaker.epoch if breaker is not None else 0
                bulkhead.leave(holder)
            ticket = self.admit(holder, self._rt.now())
            if ticket != _QUEUE:
                return ticket
            # Probes are rare and take one round trip, so nothing reports their end.
            await self._rt.sleep(_SHORTEST_WAIT_S)
            if self._rt.now() >= halfway:
                raise StillQueued(f"{self.address}: the circuit breaker is still testing the address")

    async def _wait_for_slot(self, bulkhead: Bulkhead, holder: object, deadline: float, is_patient: bool) -> None:
        now = self._rt.now()
        addresses = admitted_at()
        if addresses is None:
            addresses = set()
        if bulkhead.has_only(Leftover):
            addresses.add(self.address)
        is_patient = is_patient or self.address in addresses
        if is_patient and deadline - now > _SHORTEST_WAIT_S:
            # A request that is sent just before its deadline would time out, and the store would get the blame.
            deadline = (now + deadline) / 2
        try:
            await bulkhead.enter(holder, deadline, is_patient=is_patient)
        except QueueFull:
            text = f"the limit of {bulkhead.limit} concurrent requests is reached, and the queue is full"
            raise self._refuse("queue_full", text) from None
        except QueueTimeout:
            text = f"the request waited too long, because the limit of {bulkhead.limit} concurrent requests is reached"
            # Another part of the call may have been admitted during the wait.
            if is_patient or self.address in addresses:
                raise StillQueued(f"{self.address}: {text}") from None
            raise self._refuse("queue_timeout", text) from None

    def _refuse(self, reason: str, text: str) -> Refused:
        self._rejected[reason] += 1
        return Refused(Overloaded(f"{self.address}: {text}"))

    def _refuse_open(self, breaker: Breaker, now: float) -> Refused:
        in_s = breaker.retry_in_s(now)
        when = f"retry in {in_s:.2g} s" if in_s else "it is testing the address"
        text = f"{self.address}: the circuit breaker is {breaker.state.replace('_', '-')} ({breaker.reason}); {when}"
        return Refused(CircuitOpen(text, address=self.address, retry_in_s=in_s))

    def is_refusing(self, now: float) -> bool:
        """Return whether the breaker would refuse a request, so that another replica is better."""
        return self._breaker is not None and self._breaker.state != "closed" and self._breaker.is_refusing(now)

    @property
    def is_probing(self) -> bool:
        """Whether the breaker is open or half-open, and so uses requests to test the address."""
        return self._breaker is not None and self._breaker.state != "closed"

    # --- after a request ----------------------------------------------------------------------------------------------

    def leave(self, holder: object) -> None:
        """Release the slot of a request, before its result is noted. May be called again."""
        bulkhead = self._slots_for(holder)
        if bulkhead is not None:
            bulkhead.leave(holder)

    def done(self, ticket: int, now: float, took_s: float, answer: bytes = b"", is_further_part: bool = False) -> None:
        """Note a response after `took_s`. `answer`: its bytes, if it is a store's.

        `is_further_part`: the address had admitted the request's call before.
        """
        bulkhead, breaker = self._bulkhead, self._breaker
        if answer and answer[0] == _REGION_ERROR and _is_busy(answer):
            self._on_trouble(ticket, now)
            return
        self._silent_since = None
        budget = self._budget
        if budget is not None:
            budget.saved += budget.ratio
        if took_s < self._next_floor_s or now >= self._floor_until:
            self._note_floor(now, took_s)
        if breaker is not None:
            is_usual = took_s < self._slow_s and ticket == breaker.epoch and breaker.state == "closed"
            if is_usual and breaker.since <= now < breaker.until:
                breaker.bucket[0] += 1
            elif is_further_part and took_s >= self._slow_s:
                self.broke(ticket)
            else:
                self._tell(now, Breaker.on_success, ticket, now, took_s)
        limiter = self._limiter
        if limiter is not None and bulkhead is not None:
            in_flight = min(bulkhead.limit, bulkhead.in_flight) + 1
            if limiter.on_sample(now, took_s, in_flight):
                self._resize(bulkhead, limiter)

    def done_untimed(self, ticket: int, now: float, answer: bytes) -> None:
        """Note a store's response whose time says nothing about the store."""
        if answer and answer[0] == _REGION_ERROR and _is_busy(answer):
            self._on_trouble(ticket, now)
            return
        if self._budget is not None:
            self._budget.saved += self._budget.ratio
        self._tell(now, Breaker.on_success, ticket, now, 0.0)

    def failed(self, ticket: int, now: float, took_s: float, given_s: float, error: BaseException) -> None:
        """Note a failure: `error` after `took_s` of the available `given_s`."""
        if isinstance(error, Exception):
            is_overload = self._is_overload(error, took_s, given_s)
            if is_overload is not None:
                self._on_trouble(ticket, now, is_overload=is_overload, calls=self._count_callers(now, took_s))
                return
            if _is_timeout(error) and given_s >= self._floor_s:
                self._note_overload(now)
            if isinstance(error, RpcError) and error.status not in (Status.DEADLINE_EXCEEDED, Status.CANCELLED):
                # The server has chosen this status itself, so it works.
                self._tell(now, Breaker.on_success, ticket, now, took_s)
                return
        elif took_s >= self._slow_s:
            self._tell(now, Breaker.on_slow, ticket, now)
            return
        self.broke(ticket)

    def _count_callers(self, now: float, took_s: float) -> int:
        """Return for how many calls a failure counts."""
        if self.waiting is None:
            return 1
        began = now - took_s
        if self._silent_since is None or began > self._failed_at + self._slow_s:
            self._silent_since = began
        self._failed_at = now
        return max(1, self.waiting()) if now - self._silent_since >= self._slow_s else 1

    def broke(self, ticket: int) -> None:
        """Note an end that says nothing about the address, as when an old connection broke during a request."""
        if self._breaker is not None:
            with self._lock:
                self._breaker.on_unknown(ticket)

    def restart(self) -> None:
        """Close the breaker, because requests now take another way to the address."""
        self._tell(self._rt.now(), Breaker.restart)

    def _is_overload(self, error: Exception, took_s: float, given_s: float) -> bool | None:
        """Return None if the failure is not the address's fault, True for overload, else False."""
        if isinstance(error, MessageTooLarge):
            # The server responded, and the exceeded limit is the client's.
            return None
        if isinstance(error, RpcError):
            if error.status == Status.DEADLINE_EXCEEDED:
                return True if self._is_fair(given_s) else None
            return error.status == Status.RESOURCE_EXHAUSTED if error.status in _TROUBLE else None
        if not isinstance(error, ConnectionFailed):
            # The error comes from the pool or from an interceptor.
            return None
        is_cut_short = took_s >= given_s * 0.9 and not self._is_fair(given_s)
        return None if is_cut_short else False

    def _is_fair(self, given_s: float) -> bool:
        floor_s = self._floor_s
        fair_s = _FAIR_UNHEARD_S if floor_s == float("inf") else max(_FAIR_MIN_S, _FAIR_ROUND_TRIPS * floor_s)
        return given_s >= min(fair_s, self._slow_s)

    def _note_floor(self, now: float, took_s: float) -> None:
        """Keep the shortest response time of the present and the previous ten seconds."""
        if now >= self._floor_until or now < self._floor_until - _FLOOR_KEPT_S:
            self._floor_s, self._next_floor_s = min(self._next_floor_s, took_s), took_s
            self._floor_until = now + _FLOOR_KEPT_S
        else:
            self._next_floor_s = took_s
            self._floor_s = min(self._floor_s, took_s)

    def _on_trouble(self, ticket: int, now: float, *, is_overload: bool = True, calls: int = 1) -> None:
        self._tell(now, Breaker.on_failure, ticket, now, calls)
        if is_overload:
            self._note_overload(now)

    def _note_overload(self, now: float) -> None:
        if self._limiter is not None and self._limiter.on_overload(now) and self._bulkhead is not None:
            self._resize(self._bulkhead, self._limiter)

    def _tell[*Args](self, now: float, method: Callable[[Breaker, *Args], None], *args: *Args) -> None:
        """Call a method of the breaker if there is one, and handle a change of its state."""
        if (breaker := self._breaker) is None:
            return
        with self._lock:
            before = breaker.state
            method(breaker, *args)
            after = breaker.state
        if after == "closed" and before != "closed":
            logger.info("the circuit breaker of %s closed", self.address)
        elif after == "open" and before != "open":
            logger.warning("the circuit breaker of %s opened: %s", self.address, breaker.reason)
            self._shed_load(breaker, now)

    def _shed_load(self, breaker: Breaker, now: float) -> None:
        """Lower the limit and refuse the waiting requests, because the breaker has opened."""
        if self._bulkhead is None:
            return
        if self._limiter is not None:
            self._limiter.restart()
            self._resize(self._bulkhead, self._limiter)
        self._rejected["open"] += self._bulkhead.queued
        self._bulkhead.refuse_waiters(self._refuse_open(breaker, now))

    def _resize(self, bulkhead: Bulkhead, limiter: Limiter) -> None:
        with self._lock:
            limit = min(self._max_limit, limiter.limit)
            if limit != bulkhead.limit:
                bulkhead.resize(limit)

    async def run[T](self, send: Callable[[], Coroutine[Any, Any, T]], deadline: float) -> T:
        """Run `send` within the limits, for requests that do not use the middleware. Also raises Refused."""
        began, holder = self._rt.now(), object()
        try:
            ticket = self.admit(holder, began)
            if ticket == _QUEUE:
                ticket = await self.queue(holder, deadline)
                began = self._rt.now()
            try:
                answer = await send()
            except BaseException as error:
                self.leave(holder)
                now = self._rt.now()
                self.failed(ticket, now, now - began, deadline - began, error)
                raise
            self.leave(holder)
        except BaseException:
            # Ctrl-C may have come at any point since `admit`.
            self.leave(holder)
            raise
        now = self._rt.now()
        self.done(ticket, now, now - began)
        return answer

    def snapshot(self) -> GuardState:
        """Return the current state."""
        breaker, bulkhead = self._breaker, self._bulkhead
        all_slots = [slots for slots in (bulkhead, self._lock_slots) if slots is not None]
        return GuardState(
            address=self.address,
            breaker=breaker.state if breaker is not None else "closed",
            in_flight=sum(slots.in_flight for slots in all_slots),
            queued=sum(slots.queued for slots in all_slots),
            limit=bulkhead.limit if bulkhead is not None else None,
            rejected=dict(self._rejected),
            transitions=dict(breaker.transitions) if breaker is not None else {},
            reason=breaker.reason if breaker is not None else "",
        )


def _is_timeout(error: Exception) -> bool:
    return isinstance(error, RpcError) and error.status == Status.DEADLINE_EXCEEDED


def _is_busy(answer: bytes) -> bool:
    """Return whether a response is ServerIsBusy. Only its first field is read, because the others differ by RPC."""
    try:
        size, start = read_varint(answer, 1, len(answer))
        error = errorpb.Error.FromString(answer[start : start + size])
    except DecodeError, EnvelopeError, UnicodeDecodeError:
        return False
    return error.HasField("server_is_busy")


class Guards:
    """The guards of all addresses of a client, made on first use."""

    def __init__(
        self,
        rt: Runtime,
        *,
        breaker: BreakerPolicy | None = None,
        bulkhead: BulkheadPolicy | None = None,
        limit: LimitPolicy | None = None,
        retry_budget: RetryBudgetPolicy | None = None,
    ) -> None:
        self.budget = RetryBudget(retry_budget, rt.now()) if retry_budget is not None else None
        """The retry budget of all calls together, or None."""
        self._new_guard = partial(Guard, rt, breaker=breaker, bulkhead=bulkhead, limit=limit, budget=self.budget)
        self._guards: dict[str, Guard] = {}
        self._looked_up: dict[int, float] = {}

    def of(self, address: str) -> Guard:
        """Return the guard of an address."""
        guard = self._guards.get(address)
        if guard is None:
            guard = self._guards.setdefault(address, self._new_guard(address))
        return guard

    def is_refusing(self, address: str, now: float) -> bool:
        guard = self._guards.get(address)
        return guard is not None and guard.is_refusing(now)

    def is_probing(self, address: str) -> bool:
        guard = self._guards.get(address)
        return guard is not None and guard.is_probing

    def may_look_up(self, region_id: int, now: float) -> bool:
        """Return whether to ask PD again for a region's leader because of an open breaker: once a second."""
        if 0 <= now - self._looked_up.get(region_id, float("-inf")) < _LOOK_UP_EVERY_S:
            return False
        if len(self._looked_up) >= _LOOK_UPS_KEPT:
            self._looked_up.clear()
        self._looked_up[region_id] = now
        return True

    def snapshot(self) -> list[GuardState]:
        """Return the state of each address, in the order of first use."""
        return [guard.snapshot() for guard in list(self._guards.values())]
