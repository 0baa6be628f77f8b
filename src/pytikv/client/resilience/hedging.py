"""Hedged reads: a read without a response in time is sent to another replica too, and the first response counts.

*When:* after a fixed time, or after the 90th, 95th or 99th percentile of such reads, from the last `_SAMPLES` reads of
each address and RPC. Nothing is hedged before `_LEARN_EVERY` of them. A read whose first attempt was cancelled counts
with the time until then. A percentile is limited to `_OUTLIER` times the smallest one of all addresses. So a store that
is slow for long does not raise its own limit, and the first reads from another replica are hedged too.

*How often:* each read adds `ratio` of a token, a second attempt costs a whole token, and at most `_MAX_TOKENS` are
saved. So the extra load is at most that share, even if a store stops. Hedging does not help there, but
late reads count against the store (`regions.slowness`), so that reads soon go to other replicas first.

*What:* reads only. The sender chooses the second replica, which must serve linearizable reads. `race` runs both
attempts and cancels the loser.

`Hedger` is pure, and `race` waits on the runtime. Threads may share a hedger; a race between them loses only a sample.
A hedger learns about at most `_MAX_KEYS` pairs of address and RPC.

Source of the idea: Dean and Barroso, The Tail at Scale (2013).
"""

import contextlib
import math
from collections import deque
from collections.abc import Callable, Coroutine
from typing import Any, Final

from pytikv.errors import TikvError
from pytikv.rt.interface import Runtime
from pytikv.settings.policies import HedgeAfter

_SAMPLES: Final = 256
_LEARN_EVERY: Final = 32
_MIN_DELAY_S: Final = 0.001
_MAX_KEYS: Final = 1024
_MAX_TOKENS: Final = 10.0
_OUTLIER: Final = 10.0


class Percentile:
    """A percentile of the last `_SAMPLES` values, updated after every `_LEARN_EVERY` values."""

    __slots__ = ("_count", "_samples", "_share", "value")

    def __init__(self, share: float) -> None:
        self.value: float | None = None
        """The percentile, or None while there are too few values."""
        self._share = share
        self._samples: deque[float] = deque(maxlen=_SAMPLES)
        self._count = 0

    def add(self, sample: float) -> None:
        """Add a value."""
        self._samples.append(sample)
        self._count += 1
        if self._count % _LEARN_EVERY == 0:
            ordered = sorted(self._samples)
            self.value = ordered[min(len(ordered) - 1, int(self._share * len(ordered)))]


class Hedger:
    """Decides when to send reads a second time, for a client and its views."""

    __slots__ = ("_fixed_s", "_learnt", "_least", "_ratio", "_share", "_tokens")

    def __init__(self, after: HedgeAfter, ratio: float) -> None:
        self._fixed_s = None if isinstance(after, str) else after / 1000
        self._share = int(after[1:]) / 100 if isinstance(after, str) else 1.0
        self._ratio = ratio
        self._tokens = 1.0
        self._learnt: dict[tuple[str, str], Percentile] = {}
        self._least: dict[str, float] = {}  # the smallest percentile of each RPC over all addresses

    def begin(self, address: str, name: str) -> float | None:
        """Count a new read, and return the seconds after which to hedge it, or None."""
        self._tokens = min(_MAX_TOKENS, self._tokens + self._ratio)
        if self._fixed_s is not None:
            return self._fixed_s
        learnt = self._learnt.get((address, name))
        usual = math.inf if learnt is None or learnt.value is None else learnt.value
        delay_s = min(usual, _OUTLIER * self._least.get(name, math.inf))
        return None if delay_s == math.inf else max(_MIN_DELAY_S, delay_s)

    def withdraw(self) -> bool:
        """Take a token for a second attempt, and return whether a token was available."""
        if self._tokens < 1.0:
            return False
        self._tokens -= 1.0
        return True

    def note(self, address: str, name: str, took_s: float) -> None:
        """Note how long a read took, or how long until the second attempt won."""
        if self._fixed_s is not None:
            return
        learnt = self._learnt.get((address, name))
        if learnt is None:
            if len(self._learnt) >= _MAX_KEYS:
                self._learnt.clear()
            learnt = self._learnt.setdefault((address, name), Percentile(self._share))
        before = learnt.value
        learnt.add(took_s)
        if learnt.value != before:
            known = (other.value for (_, rpc), other in self._learnt.items() if rpc == name)
            self._least[name] = min((value for value in known if value is not None), default=math.inf)


class _Decided(Exception):
    """Raised by one of the two attempts to cancel the other."""


async def race[T](
    rt: Runtime,
    first: Coroutine[Any, Any, T],
    second: Callable[[], Coroutine[Any, Any, T] | None],
    delay_s: float,
    is_good: Callable[[T], bool],
) -> tuple[T, bool]:
    """Run `first`, and after `delay_s` also the coroutine that `second` returns, if any. Cancel the loser.

    Returns the first good result, and whether that result is from `second`. If neither is good, returns that of
    `first`. Raises the errors of `first`; errors of `second` are ignored.
    """
    met: dict[bool, T] = {}
    is_hedged = False

    async def run_first() -> None:
        met[False] = await first
        if not is_hedged or is_good(met[False]):
            raise _Decided

    async def run_second() -> None:
        nonlocal is_hedged
        await rt.sleep(delay_s)
        attempt = second()
        if attempt is None:
            return
        is_hedged = True
        try:
            met[True] = await attempt
        except TikvError:
            return
        if is_good(met[True]):
            raise _Decided

    with contextlib.suppress(_Decided):
        await rt.gather(run_first(), run_second())
    is_second = True in met and is_good(met[True]) and not (False in met and is_good(met[False]))
    return met[is_second], is_second
