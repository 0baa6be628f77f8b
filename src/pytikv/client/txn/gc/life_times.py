"""The GC barrier with which a regular collector keeps old versions for longer than the default GC life time.

The regular collectors are `maintain`, `gc --every` and a client with `gc_interval`. All keyspaces share one safe point,
so without the barrier, the shortest life time would apply to all of them. The barrier's name depends only on the life
time. So a restarted collector moves the barrier of its predecessor, a collector with a shorter life time cannot replace
it, and `doctor` can distinguish it from a forgotten barrier.
"""

import logging
import math
import re
from collections.abc import Iterable
from typing import Final

from pytikv.client.txn.backend.interface import GcBarrier, TxnBackend
from pytikv.errors import ClientClosed, InvalidArgument, TikvError
from pytikv.types import Timestamp

DEFAULT_LIFE_TIME_S: Final = 600.0
BARRIER_TTL_S: Final = 86_400
PROTECT_EVERY_S: Final = 300.0
_RETRY_S: Final = 10.0
_ATTEMPTS: Final = 5
_NAME: Final = re.compile(r"pytikv-life-time-([0-9]{1,12})s")

logger: Final = logging.getLogger("pytikv")


def barrier_name(life_time_s: float) -> str:
    """Return the name of the barrier for a life time."""
    return f"pytikv-life-time-{math.ceil(life_time_s)}s"


def protected_life_times(barriers: Iterable[GcBarrier]) -> list[float]:
    """Return the life times in seconds that are encoded in the names of the collectors' barriers."""
    return [float(found[1]) for one in barriers if (found := _NAME.fullmatch(one.name))]


def other_blocker(blocker: str, life_time_s: float) -> str:
    """Return the `blocker` of a report, or "" if it is the collector's own barrier, which always lags a little."""
    return "" if barrier_name(life_time_s) in blocker else blocker


async def protect_regularly(backend: TxnBackend, life_time_s: float) -> None:
    """Keep a long life time protected until the client is closed. Failures are logged."""
    while life_time_s > DEFAULT_LIFE_TIME_S:
        pause_s = PROTECT_EVERY_S
        try:
            await protect(backend, life_time_s)
        except ClientClosed:
            return
        except TikvError as error:
            logger.warning("the GC barrier %s could not be set: %s", barrier_name(life_time_s), error)
            pause_s = _RETRY_S
        await backend.rt.sleep(pause_s)


async def protect(backend: TxnBackend, life_time_s: float) -> None:
    """Move the barrier to the current time minus the life time, or to the safe point if that is later."""
    # A barrier would also hold back TiDB, whose own setting decides in its cluster.
    if await backend.has_tidb(backend.call().backoffer.deadline):
        return
    for attempts_left in reversed(range(_ATTEMPTS)):
        deadline = backend.call().backoffer.deadline
        now = await backend.timestamp(deadline)
        wanted = Timestamp.compose(max(0, now.physical_ms - int(life_time_s * 1000)))
        state = await backend.gc_state(deadline)
        ts = max(wanted, state.txn_safe_point, 1)
        try:
            await backend.set_gc_barrier(barrier_name(life_time_s), ts, BARRIER_TTL_S, deadline)
            return
        except InvalidArgument:
            # Another collection has raised the safe point in the meantime.
            if not attempts_left:
                raise
