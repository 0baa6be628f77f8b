"""Reports a store's minimum resolved timestamp to PD: no transaction will commit at or below it in the led regions.

The value is the store's last timestamp from PD, or the start of the oldest transaction with a lock. A store that was
cut off may still believe that it leads, so its value can be too high. That does no harm, because each stale read checks
its region again. Source: TiKV components/raftstore/src/store/worker/pd.rs.

Clients ask for the safe timestamp instead, which also covers followers, and stops at a store that is cut off.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence
from typing import Final

from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.rt.interface import Runtime
from pytikv.server.pd_client import CALL_ERRORS, PdClient
from pytikv.server.raftstore.leaders import Leaders
from pytikv.server.raftstore.store import RaftStore
from pytikv.server.regions import overlaps
from pytikv.server.requests import decode, encode
from pytikv.server.storage.txn_storage import TxnStorage
from pytikv.types import KeyRange

_EVERY_S: Final = 1.0
_LONGEST_S: Final = 20.0
_REST: Final = 20
"""Reading many locks takes long. The pause before the next report is this many times as long, up to `_LONGEST_S`."""
_log = logging.getLogger("pytikv.server")


async def report_resolved_ts(rt: Runtime, pd: PdClient, raft: RaftStore, local: TxnStorage) -> None:
    """Report about once a second until the store stops. `local` reads the regions that have no `Serving`."""
    pause_s = _EVERY_S
    while True:
        await rt.sleep(pause_s)
        if raft.is_stopping:
            return
        # A `Serving` also knows the async commits that are not applied yet.
        led = [
            (
                local if peer.serving is None else peer.serving.service.store.txn,
                KeyRange(peer.region.start_key, peer.region.end_key),
            )
            for peer in raft.peers.values()
            if peer.is_leader
        ]
        try:
            if led:
                began = rt.now()
                resolved_ts = await rt.run_blocking(_lowest, led)
                pause_s = min(max(_EVERY_S, _REST * (rt.now() - began)), _LONGEST_S)
                if not raft.is_stopping:
                    await pd.report_min_resolved_ts(raft.store_id, resolved_ts)
        except CALL_ERRORS as error:
            _log.debug("could not report the resolved timestamp to PD: %s", error)


async def store_safe_ts(rt: Runtime, raft: RaftStore, leaders: Leaders, request: bytes) -> bytes:
    """GetStoreSafeTS: the lowest safe timestamp of the replicas in a range. As in TiKV, 0 counts only if all have 0."""
    within = decode(kvrpcpb.StoreSafeTSRequest, request).key_range
    peers = [peer for peer in raft.peers.values() if peer.region.peers and overlaps(peer.region, within)]
    found = await rt.gather(*map(leaders.advance_safe_ts, peers))
    return encode(kvrpcpb.StoreSafeTSResponse(safe_ts=min(filter(None, found), default=0)))


def _lowest(regions: Sequence[tuple[TxnStorage, KeyRange]]) -> int:
    return min(txn.ranges.safe_ts(bounds) for txn, bounds in regions)
