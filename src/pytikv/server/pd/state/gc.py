"""The safe points of garbage collection, and the barriers that hold them back.

* The *txn safe point*: no transaction below it may start or continue. It never decreases.
* The *GC safe point*: data below it may be gone. It never decreases and never exceeds the txn safe point.
* A *barrier* keeps the txn safe point at or below a timestamp, for a service such as a backup, until it expires.

In the old interface, the service ``gc_worker`` is the txn safe point itself: its safe point advances up to the lowest
barrier. Every response names ``gc_worker``, or the barrier that held the safe point back. A barrier below the txn safe
point is silently ignored, and so is a GC safe point below the current value. Expired barriers are removed at every
access, so that they cannot return if the clock goes back.

The newer interface uses the same state. A barrier is what the old interface calls a service's safe point. The new
interface reports an error where the old interface silently ignores a request.

Source: PD pkg/gc/gc_state_manager.go, server/gc_service.go. `dump` returns the state to persist. Not thread-safe.
Limit: MAX_BARRIERS.
"""

import dataclasses
import json
from typing import Final

from pytikv.server.pd.errors import PdError

GC_WORKER: Final = "gc_worker"
MAX_BARRIERS: Final = 10_000
FOREVER_S: Final = (1 << 63) - 1


@dataclasses.dataclass(frozen=True, slots=True)
class Barrier:
    """Garbage collection must not pass `ts` before `expires_at_s` (Unix seconds)."""

    service_id: str
    ts: int
    expires_at_s: int


@dataclasses.dataclass(frozen=True, slots=True)
class ServiceSafePoint:
    """The result of `update_service`: the lowest safe point, who holds it, and for how long."""

    service_id: str
    safe_point: int
    ttl_s: int


@dataclasses.dataclass(frozen=True, slots=True)
class Advance:
    """How far a safe point moved. `blocker` is the barrier that kept the safe point below its target."""

    old: int
    new: int
    blocker: Barrier | None = None


class GcStates:
    """The safe points of the cluster, or of a keyspace that has its own."""

    def __init__(self) -> None:
        self.txn_safe_point = 0
        self.gc_safe_point = 0
        self._barriers: dict[str, Barrier] = {}

    def barriers(self, now_s: int) -> list[Barrier]:
        """Return the current barriers, lowest first. Removes expired barriers."""
        self._barriers = {name: b for name, b in self._barriers.items() if b.expires_at_s > now_s}
        return sorted(self._barriers.values(), key=lambda b: (b.ts, b.service_id))

    def update_service(self, service_id: str, ttl_s: int, safe_point: int, now_s: int) -> ServiceSafePoint:
        """Set a service's safe point, or remove it (TTL 0 or less). Raises PdError."""
        if service_id == GC_WORKER:
            return self._advance_txn_safe_point(ttl_s, safe_point, now_s)
        _check_barrier_id(service_id)
        if ttl_s <= 0:
            self._barriers.pop(service_id, None)
        elif safe_point >= self.txn_safe_point:
            self.set_barrier(service_id, safe_point, ttl_s, now_s)
        return ServiceSafePoint(GC_WORKER, self.txn_safe_point, FOREVER_S - now_s)

    def _advance_txn_safe_point(self, ttl_s: int, target: int, now_s: int) -> ServiceSafePoint:
        if ttl_s != FOREVER_S:
            raise PdError("TTL of gc_worker's service safe point must be infinity")
        advance = self.advance_txn_safe_point(target, now_s)
        holder = GC_WORKER if advance.blocker is None else advance.blocker.service_id
        return ServiceSafePoint(holder, advance.new, FOREVER_S - now_s)

    def advance_txn_safe_point(self, target: int, now_s: int) -> Advance:
        """Raise the txn safe point to `target`, or to the lowest barrier below `target`.

        Raises PdError if the safe point would fall.
        """
        old = self.txn_safe_point
        if target < old:
            raise PdError(
                "[PD:gc:ErrDecreasingTxnSafePoint]trying to update txn safe point to a smaller value, "
                f"current value: {old}, given: {target}"
            )
        lowest = next(iter(self.barriers(now_s)), None)
        blocker = lowest if lowest is not None and lowest.ts < target else None
        self.txn_safe_point = target if blocker is None else max(old, blocker.ts)
        return Advance(old, self.txn_safe_point, blocker)

    def advance_gc_safe_point(self, target: int) -> Advance:
        """Raise the GC safe point. Raises PdError if the target is lower, or above the txn safe point."""
        old = self.gc_safe_point
        if target < old:
            raise PdError(
                "[PD:gc:ErrDecreasingGCSafePoint]trying to update GC safe point to a smaller value, "
                f"current value: {old}, given: {target}"
            )
        return Advance(old, self.update_gc_safe_point(target))

    def set_barrier(self, barrier_id: str, ts: int, ttl_s: int, now_s: int) -> Barrier:
        """Set a barrier. Raises PdError for a reserved name, a missing TTL or a `ts` below the txn safe point."""
        if ttl_s <= 0:
            raise PdError(f"[PD:common:ErrInvalidArgument]invalid argument for ttl: {ttl_s}s")
        _check_barrier_id(barrier_id)
        if ts < self.txn_safe_point:
            raise PdError(
                f"[PD:gc:ErrGCBarrierTSBehindTxnSafePoint]trying to set a GC barrier on ts {ts} which is already "
                f"behind the txn safe point {self.txn_safe_point}"
            )
        if len(self.barriers(now_s)) >= MAX_BARRIERS and barrier_id not in self._barriers:
            raise PdError(f"more than {MAX_BARRIERS} service safe points")
        barrier = Barrier(barrier_id, ts, min(now_s + ttl_s, FOREVER_S))
        self._barriers[barrier_id] = barrier
        return barrier

    def delete_barrier(self, barrier_id: str, now_s: int) -> Barrier | None:
        """Remove a barrier and return it, or None if there is none. Raises PdError for a reserved name."""
        _check_barrier_id(barrier_id)
        self.barriers(now_s)
        return self._barriers.pop(barrier_id, None)

    def update_gc_safe_point(self, target: int) -> int:
        """Raise and return the GC safe point. Raises PdError if `target` is above the txn safe point."""
        if target > self.txn_safe_point:
            raise PdError(
                "[PD:gc:ErrGCSafePointExceedsTxnSafePoint]trying to update GC safe point to a too large value that "
                f"exceeds the txn safe point, current value: {self.gc_safe_point}, given: {target}, "
                f"current txn safe point: {self.txn_safe_point}"
            )
        self.gc_safe_point = max(self.gc_safe_point, target)
        return self.gc_safe_point

    def dump(self) -> bytes:
        """Serialize the whole state."""
        barriers = [dataclasses.asdict(barrier) for barrier in self._barriers.values()]
        state = {"txn_safe_point": self.txn_safe_point, "gc_safe_point": self.gc_safe_point, "barriers": barriers}
        return json.dumps(state).encode()

    @classmethod
    def load(cls, data: bytes | None) -> GcStates:
        """Restore the state from `dump`, or create a new one (None)."""
        states = cls()
        if data is not None:
            fields = json.loads(data)
            states.txn_safe_point = fields["txn_safe_point"]
            states.gc_safe_point = fields["gc_safe_point"]
            states._barriers = {b["service_id"]: Barrier(**b) for b in fields["barriers"]}
        return states


def _check_barrier_id(barrier_id: str) -> None:
    if barrier_id == GC_WORKER:
        raise PdError(
            f"[PD:gc:ErrReservedGCBarrierID]trying to set a GC barrier with a barrier ID that is reserved: {barrier_id}"
        )
    if not barrier_id:
        raise PdError("[PD:common:ErrInvalidArgument]invalid argument for barrierID: ")
