"""Extends a turn to other clients, with a pessimistic lock on a key that is named after the turn.

Only the first call in a client's queue asks for the lock, and only if there are signs of rivals elsewhere. It passes
the lock on to the next few calls of its client, which saves round trips. The store serves the clients in their order.

The lock belongs to no real transaction, and is always rolled back. So it leaves no data, and no read waits for it. It
has no heartbeat: the lock of a client that is dead or stuck expires after `TTL_MS`.

Clients share a turn only if they agree on its key. The keys lie in the last region. That region may be down
while the transaction's own are healthy. So a request gets little time, and after a failure the client does
without these locks for a while.
"""

from __future__ import annotations

import contextlib
import functools
import logging
import math
import zlib
from collections.abc import Callable, Iterable
from typing import Final

from pytikv.calls.current import deadline
from pytikv.client.txn import engine
from pytikv.client.txn.backend.interface import TxnBackend
from pytikv.client.txn.options import TxnOptions
from pytikv.client.txn.retries.turns.needs import Turn
from pytikv.client.txn.state.buffer import WriteBuffer
from pytikv.errors import ClientClosed, KeyLocked, LockTimeout, TikvError, TransactionError
from pytikv.rt.locks import mutex

logger: Final = logging.getLogger("pytikv")

TURN_PREFIX: Final = b"\xff\xffpytikv/turn/"
TTL_MS: Final = 3000
MAX_LOCKS: Final = 4
COHORT: Final = 8
COHORT_S: Final = 0.5
"""A client gives the locks up after so many calls, or after this time."""
WARM_S: Final = 1.0
MAX_WARM: Final = 256
ANSWER_S: Final = 1.0
"""The time for a request, apart from its wait in the store's queue."""
OUTAGE_S: Final = 5.0
_LOOK_S: Final = 0.5
_SHORTEST_WAIT_S: Final = 0.05


@functools.lru_cache(2 * MAX_WARM)
def lock_key(turn: Turn) -> bytes:
    """Return the key whose lock stands for a turn. If two turns get the same key, that only costs time."""
    prefix = turn.prefix()
    name = prefix + _cell_of(turn, prefix)
    return TURN_PREFIX + b"%08x%04x" % (zlib.crc32(name), len(prefix))


def _cell_of(turn: Turn, prefix: bytes) -> bytes:
    """Return the rough position of a window inside a prefix. Windows at the same position share most of their keys."""
    if not turn.end or turn.start == prefix or not turn.end.startswith(prefix):
        return b""
    start, end = (int.from_bytes(key[len(prefix) :].ljust(16, b"\0")[:16]) for key in (turn.start, turn.end))
    # A cell has an eighth to a quarter of the window's width.
    cell_bits = max(0, (end - start).bit_length() - 3)
    return b"%d/%d" % (cell_bits, start >> cell_bits)


class Rivals:
    """The turns that other clients have wanted lately. Safe for threads."""

    def __init__(self) -> None:
        self._mutex = mutex()
        self.until: dict[Turn, float] = {}
        """The oldest entry comes first."""
        self._outage_ends = -math.inf

    def note(self, turns: Iterable[Turn], now: float) -> None:
        """Expect rivals at these turns for the next `WARM_S`."""
        with self._mutex:
            if now < self._outage_ends:
                return
            for turn in turns:
                self.until.pop(turn, None)
                self.until[turn] = now + WARM_S
            while len(self.until) > MAX_WARM:
                del self.until[next(iter(self.until))]

    def note_outage(self, now: float) -> None:
        """Ignore all rivals for the next `OUTAGE_S`, because the locks cannot be reached."""
        with self._mutex:
            self._outage_ends = now + OUTAGE_S
            self.until.clear()

    def forget(self, turns: Iterable[Turn]) -> None:
        """Expect no rivals at these turns."""
        with self._mutex:
            for turn in turns:
                for known in self._matching(turn):
                    del self.until[known]

    def among(self, turns: Iterable[Turn], now: float) -> list[Turn]:
        """Return those of some turns at which rivals are expected."""
        with self._mutex:
            while self.until and next(iter(self.until.values())) <= now:
                del self.until[next(iter(self.until))]
            return [turn for turn in turns if self._matching(turn)] if self.until else []

    def _matching(self, turn: Turn) -> list[Turn]:
        if turn.end is None:
            return [turn] if turn in self.until else []
        near = [known for known in self.until if known.end is not None and known.overlaps(turn)]
        return [known for known in near if known == turn or lock_key(known) == lock_key(turn)]


class StoreLocks:
    """The locks for some turns. One call at a time owns the object, and must `release` it or pass it on."""

    def __init__(self, backend: TxnBackend, turns: Iterable[Turn], key_of: Callable[[Turn], bytes] = lock_key) -> None:
        self._backend = backend
        self._locks: engine.PessimisticLocks | None = None
        self.turns = list(turns)[:MAX_LOCKS]
        # All clients lock in this order, so that none waits for another in a circle.
        self.keys = sorted(set(map(key_of, self.turns)))
        self.rivals_met = 0
        """How many holders in a row `take` has waited for."""
        self.is_unreachable = False
        self._taken_at = 0.0
        self.uses_left = 0

    async def take(self, until: float, patience_s: float, keeps_waiting: Callable[[], bool]) -> None:
        """Wait for the locks while their queues move, at most until `until`. Raises no TikvError.

        `keeps_waiting` is asked after each refusal.
        """
        backend = self._backend
        options = TxnOptions(pessimistic=True, fair_locking=True, lock_ttl_ms=TTL_MS)
        begun_s = backend.rt.now()
        try:
            start_ts = await backend.timestamp(until)
            buffer = WriteBuffer(options.max_entry_bytes, None)
            self._locks = locks = engine.PessimisticLocks(backend, options, start_ts, begun_s, buffer)
            for key in self.keys:
                await self._take_one(locks, key, until, patience_s, keeps_waiting)
                locks.end_beat()
        except TikvError as error:
            # A call that had hardly any time says nothing about the store.
            self.is_unreachable = not isinstance(error, TransactionError) and until - begun_s >= _LOOK_S / 2
            logger.debug("a transaction goes on without the lock of its turn: %s", error)
            return
        self._taken_at = backend.rt.now()
        self.uses_left = COHORT

    async def _take_one(
        self,
        locks: engine.PessimisticLocks,
        key: bytes,
        until: float,
        patience_s: float,
        keeps_waiting: Callable[[], bool],
    ) -> None:
        now = self._backend.rt.now
        # The first request does not wait, because only a refusal shows that there is a rival.
        wait_s, holder, held_since = 0.0, 0, now()
        while True:
            call = self._backend.call(min(now() + wait_s + ANSWER_S, until))
            try:
                await locks.lock([key], engine.LockWish(wait_s=wait_s), call)
                return
            except (KeyLocked, LockTimeout) as refusal:
                if refusal.lock_ts != holder:
                    holder, held_since = refusal.lock_ts, now()
                    self.rivals_met += 1
                wait_s = min(_LOOK_S, held_since + COHORT_S + patience_s - now(), (until - now()) / 2)
                if wait_s < _SHORTEST_WAIT_S or not keeps_waiting():
                    raise

    def serves(self, turns: Iterable[Turn], now: float) -> bool:
        """Return whether a call that needs these turns exclusively may reuse the inherited locks."""
        is_fresh = self.uses_left > 0 and now < self._taken_at + COHORT_S
        return is_fresh and not set(self.keys).isdisjoint(map(lock_key, turns))

    async def release(self) -> None:
        """Give the locks up now, or in the background if the store does not answer."""
        with deadline(ANSWER_S):
            await self._roll_back()

    async def _roll_back(self) -> None:
        if self._locks is not None:
            with contextlib.suppress(ClientClosed):
                await self._locks.roll_back(waits=True)

    def release_later(self) -> None:
        """Give the locks up in the background. If that is not possible, they expire."""
        if self._locks is None:
            return
        self._locks.end_beat()
        with contextlib.suppress(ClientClosed):
            engine.Background.of(self._backend).start((self._roll_back, "release of a turn"))
