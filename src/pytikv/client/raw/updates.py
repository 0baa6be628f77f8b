"""`increment` and `expire`: read a key, swap it, and start again if another client changed it meanwhile.

Only a swap that the store refused is followed by another. Any error ends the call with that error's outcome, so a lost
response never leads to a second write.

The calls of one client for the same key take turns. If they competed, only one swap of each round would succeed, and n
calls would send requests in proportion to n squared.

A swap always replaces the expiry, so `increment` reads it and sets it again. The swap compares only the value, so
it undoes an `expire` that came in between. That is why `expire` refuses to give a counter its first expiry.
"""

import re
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Iterable
from typing import Final

from pytikv.calls.current import deadline, end_of_call
from pytikv.client.lifetime import Connection
from pytikv.client.raw.backend import RawBackend, Ttl, Write
from pytikv.errors import DeadlineExceeded, InvalidArgument, UnsupportedByServer, format_key
from pytikv.rt.interface import Runtime
from pytikv.rt.turns import Turn
from pytikv.settings.strictness import Hazard, report

MIN_INTEGER: Final = -(1 << 63)
MAX_INTEGER: Final = (1 << 63) - 1
_INTEGER: Final = re.compile(rb"0|-?[1-9][0-9]{0,18}")
_FIRST_WAIT_S: Final = 0.002
_LONGEST_WAIT_S: Final = 0.128


async def increment(connection: Connection, backend: RawBackend, key: bytes, by: int, ttl: int) -> int:
    """See `AsyncRawClient.increment`. `ttl` is 0 for no expiry."""

    async def add(tries: _Tries) -> int:
        while True:
            seen = await backend.get(key)
            total = _add(key, seen, by)
            left = 0 if seen is None else await ttl_to_keep(connection, backend, key)
            if left is None:
                seen, total = None, by
            elif not by and ttl and not left and seen is not None and key in connection.lasting_counters:
                # This swap leaves the value as it is, like that of `expire`.
                await _report_first_expiry(backend, key)
            if (await backend.compare_and_swap(key, seen, b"%d" % total, left or ttl)).swapped:
                _note_increment(connection.lasting_counters, key, has_expiry=bool(left or ttl))
                return total
            await tries.wait()

    return await _in_turn(connection, backend, key, add)


async def expire(connection: Connection, backend: RawBackend, key: bytes, ttl: int) -> bool:
    """See `AsyncRawClient.expire`. `ttl` is 0 for no expiry."""

    async def renew(tries: _Tries) -> bool:
        connection.expiries.pop(key, None)
        while (seen := await backend.get(key)) is not None:
            if ttl and key in connection.lasting_counters:
                await _report_first_expiry(backend, key)
            connection.lasting_counters.pop(key, None)
            if (await backend.compare_and_swap(key, seen, seen, ttl)).swapped:
                return True
            await tries.wait()
        return False

    return await _in_turn(connection, backend, key, renew)


def _note_increment(lasting: OrderedDict[bytes, None], key: bytes, *, has_expiry: bool) -> None:
    lasting.pop(key, None)
    if has_expiry:
        return
    if len(lasting) >= _REMEMBERED:
        lasting.popitem(last=False)
    lasting[key] = None


def forget_counters(connection: Connection, writes: Iterable[Write]) -> None:
    """Note that the last write of these keys is not an increment."""
    if lasting := connection.lasting_counters:
        for key, _, _ in writes:
            lasting.pop(key, None)


async def _report_first_expiry(backend: RawBackend, key: bytes) -> None:
    """Report an `expire` after an increment, unless another client has given the key an expiry since."""
    if await backend.get_ttl(key):
        return
    harm = "another client's increment can undo an expire that follows an increment, so the counter would never expire"
    remedy = "call increment(key, ttl=...) for every increment of the key"
    error = InvalidArgument(
        f"{harm}. {format_key(key)} was left without an expiry: {remedy}. With strict=False, this is a warning"
    )
    report(Hazard.EXPIRE_AFTER_INCREMENT, error, strict=backend.config.strict, text=f"{harm}: {remedy}")


async def _in_turn[T](
    connection: Connection, backend: RawBackend, key: bytes, update: Callable[[_Tries], Awaitable[T]]
) -> T:
    """Run `update` when it is the call's turn. All its requests share one deadline."""
    rt, turns, turn = connection.rt, connection.turns, Turn(key)
    began = rt.now()
    until = end_of_call(began, backend.config)
    # A swap that starts at the last moment would end as UNDETERMINED.
    margin_s = (until - began) / 10
    try:
        try:
            with deadline(max(0.0, until - began)):
                turns.enter(turn)
                if turn.come is not None and not await turns.wait(turn, rt, until - margin_s):
                    raise DeadlineExceeded(
                        f"timed out while queued behind other calls for {format_key(key)}: nothing was written"
                    )
                return await update(_Tries(rt, key, until, margin_s))
        finally:
            turns.leave(turn)
    except BaseException:
        # Ctrl-C may have interrupted that `leave`.
        turns.leave(turn)
        raise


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


class _Tries:
    """The random, growing waits between the swaps of a call that ends at `until`."""

    def __init__(self, rt: Runtime, key: bytes, until: float, margin_s: float) -> None:
        self._rt, self._key, self._until = rt, key, until
        self._began = rt.now()
        self._margin_s = margin_s
        self._longest_s = _FIRST_WAIT_S
        self._made = 0

    async def wait(self) -> None:
        """Wait after a refused swap. Raises DeadlineExceeded if the time is too short for another attempt.

        A swap that the deadline interrupts is UNDETERMINED, whereas stopping here is NOT_APPLIED.
        """
        now = self._rt.now()
        self._made += 1
        # One slow attempt may have waited for an election, so the quicker of the last two predicts the next.
        margin_s = 2 * (now - self._began)
        spare_s = self._until - now - min(margin_s, self._margin_s)
        self._margin_s = margin_s
        if spare_s <= 0:
            raise DeadlineExceeded(
                f"other clients changed {format_key(self._key)} during each of {self._made} attempts: nothing was "
                "written"
            )
        await self._rt.sleep(self._rt.rng.uniform(0, min(self._longest_s, spare_s)))
        self._longest_s = min(self._longest_s * 2, _LONGEST_WAIT_S)
        self._began = self._rt.now()


# --- expiries ---------------------------------------------------------------------------------------------------------
# Keeps the expiry of a key across a compare-and-swap.
#
# A swap always replaces the expiry, and stores speak of it only in whole seconds from now (TiKV
# src/storage/txn/commands/compare_and_swap.rs, components/engine_traits/src/raw_ttl.rs). So the expiry is read as a
# TTL, turned into a time by our clock, and turned back for each attempt of the swap.
#
# Each conversion can be wrong by a second. On a busy counter these errors would add up, and the key might never expire.
# So a client remembers the expiries that it wrote, and writes the same one again if it reads one next to it.

_SLOW_S: Final = 1.0
"""After a slower read, it is unknown to which second the TTL refers."""
_REMEMBERED: Final = 4096


async def ttl_to_keep(connection: Connection, backend: RawBackend, key: bytes) -> Ttl | None:
    """Return the TTL with which a swap keeps the key's expiry: 0 for none, None if the key is gone."""
    rt = connection.rt
    try:
        left, took_s = await _read(rt.now, backend, key)
        if left and took_s > _SLOW_S:
            left, took_s = await _read(rt.now, backend, key)
    except UnsupportedByServer:
        # The store has no TTL.
        return 0
    if not left:
        return left
    one_way_s = min(took_s, _SLOW_S) / 2
    # From here on, only the monotonic clock counts.
    offset_s = rt.time() - rt.now()
    expiry = _steady(connection.expiries, key, int(rt.now() + offset_s - one_way_s) + left)
    return lambda: max(1, expiry - int(rt.now() + offset_s + one_way_s))


async def _read(now: Callable[[], float], backend: RawBackend, key: bytes) -> tuple[int | None, float]:
    """Return a key's TTL, and how long the read took."""
    began = now()
    return (await backend.batch_get_ttl([key])).get(key), now() - began


def _steady(remembered: dict[bytes, int], key: bytes, expiry: int) -> int:
    """Return the remembered expiry of a key if `expiry` is at most a second away. Otherwise remember `expiry`."""
    known = remembered.get(key)
    if known is not None and abs(known - expiry) <= 1:
        return known
    if len(remembered) >= _REMEMBERED:
        remembered.clear()
    remembered[key] = expiry
    return expiry
