"""How long one attempt of a request may take. No I/O.

Most requests first get `rpc_timeout`, so that a call soon leaves a frozen store. The time of transfers is
added to that (`wire.progress`). These get the time of their call:

* A request whose work grows with a range of keys, because it is often slow on a healthy store. The sender ends the
  request earlier if the region gets another leader, and keepalive pings do so if the store is frozen.
* A request to a store that was already late in this call, because the store may need longer however often the request
  is repeated. The sender ends the request earlier if the store falls silent, or the region gets another leader.
* A compare-and-swap, because it is never repeated. The sender ends it earlier, as UNDETERMINED, if it has waited for
  `rpc_timeout` and the region has another leader.

Source: client-go gives scans 60 s (internal/client/client.go, ReadTimeoutMedium) and relies on keepalive too.
"""

from typing import Final

from pytikv.client.connections import rpcs
from pytikv.client.requests.call import Request

_OVER_A_RANGE: Final = frozenset(
    rpc.name
    for rpc in (
        rpcs.KV_DELETE_RANGE,
        rpcs.KV_RESOLVE_LOCK,
        rpcs.KV_SCAN,
        rpcs.KV_SCAN_LOCK,
        rpcs.MVCC_GET_BY_START_TS,
        rpcs.RAW_CHECKSUM,
        rpcs.RAW_COPROCESSOR,
        rpcs.RAW_DELETE_RANGE,
        rpcs.RAW_SCAN,
    )
)
_NEVER_CUT_SHORT: Final = _OVER_A_RANGE | {rpcs.RAW_COMPARE_AND_SWAP.name}
LONG_AND_REPEATABLE: Final = _OVER_A_RANGE - {rpcs.RAW_COPROCESSOR.name}
"""The RPCs whose first attempt may outlast `rpc_timeout`, and that another leader could take over."""
_SHARE_WHEN_LATE: Final = 0.9
"""The rest is kept for another attempt, in case the store has dropped the request."""


def attempt_deadline(request: Request, store_id: int, now: float, rpc_timeout_s: float) -> float:
    """Return when an attempt at a store that begins `now` counts as lost."""
    end = request.call.backoffer.deadline
    if request.rpc.name in _NEVER_CUT_SHORT:
        return end
    if store_id in request.call.late_stores:
        rpc_timeout_s = max(rpc_timeout_s, (end - now) * _SHARE_WHEN_LATE)
    until = now + rpc_timeout_s
    return until if until < end else end


def second_replica_delay_s(request: Request, now: float, rpc_timeout_s: float) -> float | None:
    """Return after how long a read that any replica may serve is also sent to a second replica. None: never.

    Only a read of a range needs this, because its first attempt may last as long as its call.
    """
    if request.rpc.name not in _OVER_A_RANGE or len(request.region.meta.peers) == 1:
        return None
    return max(rpc_timeout_s, (request.call.backoffer.deadline - now) / 2)
