"""The GC barrier with which `maintain` keeps old versions for longer than the default GC life time.

All keyspaces share one safe point, so without the barrier, the shortest life time would apply to all of them. The
barrier's name depends only on the life time. So a restarted `maintain` moves the barrier of its predecessor, a
`maintain` with a shorter life time cannot replace it, and `doctor` can distinguish it from a forgotten barrier.
"""

from __future__ import annotations

import math
import re
from collections.abc import Iterable
from typing import Final

from pytikv.client.txn.backend.interface import GcBarrier, TxnBackend
from pytikv.errors import InvalidArgument
from pytikv.types import Timestamp

DEFAULT_LIFE_TIME_S: Final = 600.0
BARRIER_TTL_S: Final = 86_400
_ATTEMPTS: Final = 5
_NAME: Final = re.compile(r"pytikv-life-time-([0-9]{1,12})s")


def barrier_name(life_time_s: float) -> str:
    """Return the name of the barrier for a life time."""
    return f"pytikv-life-time-{math.ceil(life_time_s)}s"


def protected_life_times(barriers: Iterable[GcBarrier]) -> list[float]:
    """Return the life times in seconds that are encoded in the names of the barriers which `maintain` has set."""
    return [float(found[1]) for one in barriers if (found := _NAME.fullmatch(one.name))]


async def protect(backend: TxnBackend, life_time_s: float) -> None:
    """Move the barrier to the current time minus the life time, or to the safe point if that is later."""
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
