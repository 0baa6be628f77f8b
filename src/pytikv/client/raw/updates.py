"""`increment` and `expire`: read a key, swap it, and start again if another client changed it meanwhile.

Only a swap that the store refused is followed by another. Any error ends the call with that error's outcome, so a lost
response never leads to a second write.

The calls of one client for the same key take turns. If they competed, only one swap of each round would succeed, and n
calls would send requests in proportion to n squared.

A swap compares only the value, and always replaces the expiry (TiKV src/storage/txn/commands/compare_and_swap.rs). To
keep an expiry, `increment` reads it and sets it again.
"""

from __future__ import annotations

import contextlib
import re
from typing import Final, Self

from pytikv.calls.current import deadline, end_of_call
from pytikv.client.lifetime import Connection
from pytikv.client.raw.backend import RawBackend
from pytikv.errors import DeadlineExceeded, InvalidArgument, UnsupportedByServer, format_key
from pytikv.rt.interface import Runtime

__all__ = ["MAX_INTEGER", "MIN_INTEGER", "expire", "increment"]

MIN_INTEGER: Final = -(1 << 63)
MAX_INTEGER: Final = (1 << 63) - 1
_INTEGER: Final = re.compile(rb"0|-?[1-9][0-9]{0,18}")
_FIRST_WAIT_S: Final = 0.002
_LONGEST_WAIT_S: Final = 0.128


async def increment(connection: Connection, backend: RawBackend, key: bytes, by: int, ttl: int) -> int:
    """See `AsyncRawClient.increment`. `ttl` is 0 for no expiry."""
    with _Tries(connection, backend, key) as tries, tries.deadline:
        await tries.wait_for_turn()
        while True:
            seen = await backend.get(key)
            total = _add(key, seen, by)
            left = 0 if seen is None else await _ttl_to_keep(connection.rt, backend, key)
            if left is None:
                seen, total = None, by
            if (await backend.compare_and_swap(key, seen, b"%d" % total, left or ttl)).swapped:
                return total
            await tries.wait()


async def expire(connection: Connection, backend: RawBackend, key: bytes, ttl: int) -> bool:
    """See `AsyncRawClient.expire`. `ttl` is 0 for no expiry."""
    with _Tries(connection, backend, key) as tries, tries.deadline:
        await tries.wait_for_turn()
        while (seen := await backend.get(key)) is not None:
            if (await backend.compare_and_swap(key, seen, seen, ttl)).swapped:
                return True
            await tries.wait()
    return False


def _add(key: bytes, stored: bytes | None, by: int) -> int:
    if stored is None:
        return by
    if not _INTEGER.fullmatch(stored) or not MIN_INTEGER <= int(stored) <= MAX_INTEGER:
        raise InvalidArgument(
            f"cannot increment {format_key(key)}: its value is not a 64-bit integer in decimal digits, such as b'-12'"
        )
    if not MIN_INTEGER <= (total := int(stored) + by) <= MAX_INTEGER:
        raise InvalidArgument(f"cannot increment {format_key(key)}: the result does not fit a signed 64-bit integer")
    return total


async def _ttl_to_keep(rt: Runtime, backend: RawBackend, key: bytes) -> int | None:
    """Return the TTL with which a swap that is sent now keeps the key's expiry: 0 for none, None if the key is gone."""
    sent = rt.time()
    try:
        left = (await backend.batch_get_ttl([key])).get(key)
    except UnsupportedByServer:
        # The store has no TTL.
        return 0
    if not left:
        return left
    # Stores count whole seconds. If a new second begins between the read and the swap, the same TTL would move the
    # expiry by a second, and a key that is incremented all the time would never expire. If the store's clock differs
    # from ours, the second is subtracted at another moment, but just as often.
    now = rt.time()
    one_way_s = (now - sent) / 2
    return max(1, left - (int(now + one_way_s) - int(now - one_way_s)))


class _Tries:
    """A call's turn, the deadline that all its requests share, and the random, growing waits between its swaps."""

    def __init__(self, connection: Connection, backend: RawBackend, key: bytes) -> None:
        self._rt, self._turns, self._key = connection.rt, connection.turns, key
        self._began = self._rt.now()
        self._until = end_of_call(self._began, backend.config)
        self._longest_s = _FIRST_WAIT_S
        self._made = 0
        self.deadline = deadline(max(0.0, self._until - self._began))

    def __enter__(self) -> Self:
        self._turn = self._turns.join((self._key,))
        return self

    def __exit__(self, *error: object) -> None:
        self._turns.leave(self._turn)

    async def wait_for_turn(self) -> None:
        """Wait for earlier calls, for at most half of the time. The swap is correct without a turn too."""
        if self._turn.come is not None:
            with contextlib.suppress(TimeoutError):
                await self._rt.wait(self._turn.come, (self._began + self._until) / 2)
            self._began = self._rt.now()

    async def wait(self) -> None:
        """Wait after a refused swap. Raises DeadlineExceeded if the time is too short for another attempt.

        A swap that the deadline interrupts is UNDETERMINED, whereas stopping here is NOT_APPLIED.
        """
        now = self._rt.now()
        self._made += 1
        spare_s = self._until - now - 2 * (now - self._began)
        if spare_s <= 0:
            raise DeadlineExceeded(
                f"other clients changed {format_key(self._key)} during each of {self._made} attempts: nothing was "
                "written"
            )
        await self._rt.sleep(self._rt.rng.uniform(0, min(self._longest_s, spare_s)))
        self._longest_s = min(self._longest_s * 2, _LONGEST_WAIT_S)
        self._began = self._rt.now()
