"""Heartbeats, which extend the TTL of the primary's lock while its transaction runs.

One `Heartbeats` per connection serves all transactions of a client. A heartbeat is sent every `PERIOD_S`, so a shorter
transaction costs no request. A failed heartbeat is repeated after `_RETRY_S`, well before the TTL is over. The new TTL
is the transaction's age plus `MANAGED_TTL_MS`. The age is measured in PD's time, not by this machine's clock. A commit
that blocks readers changes to a shorter period (`Heartbeat.quicken`, `locks.decisions`).

No heartbeat waits for another heartbeat or for background jobs, so an unresponsive region does not make the locks of
other transactions expire. Heartbeats use the side channel, because on a slow link the pool's connections may have many
seconds of writes queued.

A heartbeat ends with its transaction (`end`), when the store no longer knows the lock, after `_MAX_FAILURES` failures
in a row, or after an hour (a day for a pipelined transaction). Then the locks expire, and `failure` says why. The
flushed locks of a pipelined transaction also have a min_commit_ts, which each heartbeat sets to the present, so that
readers need not wait.

Source: client-go txnkv/transaction/2pc.go (ttlManager). Thread-safe.
"""

import dataclasses
import logging
from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any, Final

from pytikv.calls.current import forget_ambient, on_behalf
from pytikv.client.connections.rpcs import KV_TXN_HEART_BEAT
from pytikv.client.txn.backend.interface import TxnBackend, recorded_work, shared_service
from pytikv.client.txn.backend.key_batches import send_to_key
from pytikv.client.txn.backend.key_errors import key_error
from pytikv.client.txn.locks.decisions import MANAGED_TTL_MS, QUICK_PERIOD_S
from pytikv.errors import TikvError, TransactionAborted
from pytikv.observe.telemetry import forget_record
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.rt.interface import Task
from pytikv.rt.locks import mutex
from pytikv.types import Timestamp

PERIOD_S: Final = MANAGED_TTL_MS / 2 / 1000
_RETRY_S: Final = 2.0
_CALL_S: Final = 5.0
_MAX_FAILURES: Final = 30
_MAX_S: Final = 3600.0
_MAX_PIPELINED_S: Final = 24 * 3600.0

logger: Final = logging.getLogger("pytikv")

_Send = Callable[[], Coroutine[Any, Any, None]]
"""Sends one heartbeat in the context of the transaction's caller."""


@dataclasses.dataclass(slots=True, eq=False)
class Heartbeat:
    """The heartbeat of one transaction. `failure`: why the heartbeat ended before its transaction, or None."""

    primary: bytes
    start_ts: int
    is_pipelined: bool = False
    begun_s: float = 0.0
    due_s: float = 0.0
    is_sending: bool = False
    failed: int = 0
    failure: TikvError | None = None
    period_s: float = PERIOD_S

    def quicken(self, ttl_set_s: float) -> None:
        """Change a running heartbeat to the short period. `ttl_set_s`: when the TTL of the locks was computed."""
        self.period_s = QUICK_PERIOD_S
        self.due_s = ttl_set_s + QUICK_PERIOD_S


class Heartbeats:
    """Prolongs the primary locks of all running transactions of a client."""

    def __init__(self, backend: TxnBackend) -> None:
        self._backend = backend
        self._lock = mutex()
        self._beats: dict[Heartbeat, _Send] = {}
        self._keeper: Task[None] | None = None
        self._rounds: list[Task[None]] = []

    @classmethod
    def of(cls, backend: TxnBackend) -> Heartbeats:
        """Return the instance that all views of this connection share."""
        return shared_service(backend, cls, cls)

    def begin(self, beat: Heartbeat) -> None:
        """Start a heartbeat."""
        beat.begun_s = self._backend.rt.now()
        beat.due_s = beat.begun_s + PERIOD_S
        send = on_behalf(partial(self._one, beat))
        with self._lock:
            self._beats[beat] = send
            if self._keeper is None:
                self._keeper = self._backend.rt.spawn(self._keep(), name="heartbeats")

    def end(self, beat: Heartbeat) -> None:
        """Stop a heartbeat. May be called again. A request that was already sent does no harm."""
        with self._lock:
            self._beats.pop(beat, None)

    def close(self) -> None:
        """Stop all heartbeats because the client closes. Locks that remain will expire."""
        with self._lock:
            self._beats.clear()
            tasks = [self._keeper, *self._rounds]
            self._keeper, self._rounds = None, []
        for task in filter(None, tasks):
            task.cancel()

    async def _keep(self) -> None:
        forget_ambient()
        forget_record()
        try:
            while (due_s := self._first_due()) is not None:
                # Nothing wakes this task, so it sleeps briefly enough to notice a heartbeat that was quickened.
                await self._backend.rt.sleep(min(max(0.0, due_s - self._backend.rt.now()), QUICK_PERIOD_S))
                self._start_round()
        except BaseException:
            # After a cancellation or a failure, the next transaction starts a new task.
            with self._lock:
                self._keeper = None
            raise

    def _first_due(self) -> float | None:
        """Return when the next heartbeat is due. If there is none, the task ends: return None."""
        with self._lock:
            if not self._beats:
                self._keeper = None
                return None
            return min(beat.due_s for beat in self._beats)

    def _start_round(self) -> None:
        """Send the heartbeats that are due, in a task of their own. In a blocking client they share connections."""
        now_s = self._backend.rt.now()
        with self._lock:
            due = [beat for beat in self._beats if beat.due_s <= now_s]
            for beat in due:
                beat.due_s = now_s + beat.period_s
            sends = [self._beats[beat] for beat in due if not beat.is_sending]
            if sends:
                self._rounds = [task for task in self._rounds if not task.done()]
                self._rounds.append(self._backend.rt.spawn(self._round(sends), name="heartbeats"))

    async def _round(self, sends: list[_Send]) -> None:
        await self._backend.rt.gather(*(send() for send in sends))

    async def _one(self, beat: Heartbeat) -> None:
        """Send a heartbeat until a response arrives or the heartbeat has ended."""
        beat.is_sending = True
        try:
            while beat in self._beats and not await self._try(beat):
                await self._backend.rt.sleep(min(_RETRY_S, beat.period_s))
        finally:
            beat.is_sending = False

    async def _try(self, beat: Heartbeat) -> bool:
        try:
            await recorded_work(self._backend, "txn_heartbeat", self._send(beat))
        except TikvError as error:
            beat.failed += 1
            logger.info("heartbeat %d of transaction %d failed: %s", beat.failed, beat.start_ts, error)
            if beat.failed > _MAX_FAILURES:
                self._give_up(beat, error)
            return False
        return True

    def _give_up(self, beat: Heartbeat, error: TikvError) -> None:
        beat.failure = error
        self.end(beat)

    async def _send(self, beat: Heartbeat) -> None:
        backend = self._backend
        call = backend.call(backend.rt.now() + _CALL_S)
        call.uses_side_channel = True
        since_s = backend.rt.now() - beat.begun_s
        if since_s > (_MAX_PIPELINED_S if beat.is_pipelined else _MAX_S):
            text = (
                f"transaction {beat.start_ts} had locks for {since_s / 60:.0f} minutes: they are no longer kept alive"
            )
            self._give_up(beat, TransactionAborted(text))
            return
        now_ts = await backend.timestamp(call.backoffer.deadline)
        age_ms = now_ts.physical_ms - Timestamp(beat.start_ts).physical_ms
        request = kvrpcpb.TxnHeartBeatRequest(
            primary_lock=beat.primary,
            start_version=beat.start_ts,
            advise_lock_ttl=age_ms + MANAGED_TTL_MS,
            min_commit_ts=now_ts if beat.is_pipelined else 0,
        )
        response = await send_to_key(backend, KV_TXN_HEART_BEAT, beat.primary, request, call)
        if response.HasField("error"):
            self._give_up(beat, key_error(response.error, backend.codec, beat.start_ts))
        else:
            beat.failed = 0
